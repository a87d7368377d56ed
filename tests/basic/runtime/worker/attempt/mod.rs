//! How a worker runs and ends an attempt.

mod batches;
mod blocking;
mod cancel;
mod retry;
mod timeout;
