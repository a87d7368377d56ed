//! Task functions: definition, arguments, keys, outcome and errors.

pub(crate) mod arguments;
pub(crate) mod batch;
pub(crate) mod definition;
pub(crate) mod definition_json;
pub(crate) mod errors;
pub(crate) mod handler;
pub(crate) mod keys;
pub(crate) mod linked;
pub(crate) mod middleware;
pub(crate) mod outcome;
pub(crate) mod panics;
pub(crate) mod payload_check;
pub(crate) mod registration;
pub mod registry;
pub(crate) mod threads;
