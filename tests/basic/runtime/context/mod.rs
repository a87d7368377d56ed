//! What a handler can do with its `Context`.

mod budget;
mod once;
mod progress;
