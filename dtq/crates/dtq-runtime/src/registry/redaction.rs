//! The program's functions that redact error messages.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crate::handler::panics;
use crate::task::outcome::AttemptOutcome;

type Function = dyn Fn(&str) -> String + Send + Sync;

/// The functions of [`App::redact_errors`](crate::App::redact_errors), in the order in which they were added.
#[derive(Clone, Default)]
pub(crate) struct ErrorRedaction(Vec<Arc<Function>>);

impl ErrorRedaction {
    pub(crate) fn add(&mut self, function: impl Fn(&str) -> String + Send + Sync + 'static) {
        self.0.push(Arc::new(function));
    }

    /// Redacts the error messages of an attempt.
    pub(crate) fn apply(&self, outcome: &mut AttemptOutcome) {
        for function in &self.0 {
            outcome.map_errors(&|message| redact(&**function, message));
        }
    }

    /// Redacts another message.
    #[cfg(feature = "outbox")]
    pub(crate) fn apply_to(&self, message: String) -> String {
        self.0.iter().fold(message, |message, function| redact(&**function, &message))
    }

    /// Returns true if the program redacts errors.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.0.is_empty()
    }
}

fn redact(function: &Function, message: &str) -> String {
    let redacted = panics::silently(|| catch_unwind(AssertUnwindSafe(|| function(message))));
    redacted.unwrap_or_else(|_| "[redacted: the `App::redact_errors` function panicked]".to_owned())
}

dtq_core::impl_debug!(ErrorRedaction(self.0.len()));
