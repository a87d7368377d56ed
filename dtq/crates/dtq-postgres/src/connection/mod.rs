//! Reaches the server. The public parts also serve the Postgres engine of `dtq-sql`.

pub mod errors;
pub(crate) mod options;
mod parameters;
pub(crate) mod pool;
pub mod tls;
pub mod url;
