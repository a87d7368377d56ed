//! What workers store about themselves.

mod heartbeats;
mod manifest;
