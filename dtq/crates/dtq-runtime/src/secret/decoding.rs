//! Reports what happened to the secrets in a value while it was decoded. Serde cannot pass this on: its errors are only
//! text, and an untagged enum discards them.

use std::cell::RefCell;

use dtq_core::types::task_error::{ClassifiedError, TaskError};
use dtq_core::types::{ErrorKind, Failure};

use super::key_ring::OpenError;

thread_local! {
    static REPORT: RefCell<Report> = const { RefCell::new(Report::EMPTY) };
}

/// What happened to the secrets that were decoded.
#[derive(Debug)]
pub(crate) struct Report {
    /// The first secret that could not be read.
    pub(crate) error: Option<OpenError>,
    /// True if a secret was decoded from a plain value instead of its stored form.
    pub(crate) has_plain_value: bool,
}

impl Report {
    const EMPTY: Self = Self { error: None, has_plain_value: false };
}

/// Observes the secrets that this thread decodes. Observers can be nested.
pub(crate) struct Observer {
    outer: Report,
}

impl Observer {
    pub(crate) fn start() -> Self {
        Self { outer: REPORT.replace(Report::EMPTY) }
    }

    pub(crate) fn finish(self) -> Report {
        let report = REPORT.replace(self.outer);
        // The outer observer learns of the error too.
        if let Some(error) = &report.error {
            record_error(error);
        }
        report
    }
}

pub(super) fn record_error(error: &OpenError) {
    REPORT.with_borrow_mut(|report| {
        report.error.get_or_insert_with(|| error.clone());
    });
}

pub(super) fn record_plain_value() {
    REPORT.with_borrow_mut(|report| report.has_plain_value = true);
}

/// Decodes a value, and returns a secret that cannot be read as its error. No outer [`Observer`] learns of it.
pub(crate) fn isolated<T>(decode: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let outer = REPORT.replace(Report::EMPTY);
    let decoded = decode();
    match REPORT.replace(outer).error {
        Some(error) => Err(error.to_string()),
        None => decoded,
    }
}

/// Decodes a value that an earlier attempt has stored. `describe` formats the error if the value has another type.
pub(crate) fn decode_in_handler<T>(
    decode: impl FnOnce() -> Result<T, String>,
    describe: impl FnOnce(String) -> String,
) -> Result<T, ClassifiedError> {
    let observer = Observer::start();
    let decoded = decode();
    let error = match observer.finish().error {
        Some(error @ OpenError::MissingKey(_)) => TaskError::missing_key(error.to_string()),
        Some(error @ OpenError::Damaged) => TaskError::permanent(error),
        // A retry may reach a worker of the version that has stored it.
        None => return decoded.map_err(|error| TaskError::new(describe(error)).into()),
    };
    Err(error.into())
}

impl From<OpenError> for Failure {
    fn from(error: OpenError) -> Self {
        let kind = match error {
            OpenError::MissingKey(_) => ErrorKind::MissingKey,
            OpenError::Damaged => ErrorKind::Undecodable,
        };
        Self::new(kind, error.to_string())
    }
}
