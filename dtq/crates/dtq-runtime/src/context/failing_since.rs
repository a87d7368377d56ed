//! How long a repeated store call has been failing, which decides whether its worker gives way to others.

use std::sync::Mutex;

use dtq_core::internal::lock;
use dtq_core::store::StoreError;
use tokio::time::Instant;

/// The start of a series of failed calls that another worker might have completed.
#[derive(Debug, Default)]
pub(crate) struct FailingSince(Mutex<Option<Instant>>);

impl FailingSince {
    /// Records a failed call, and returns when its series began. A refusal ends the series, so it returns `None`.
    pub(crate) fn record(&self, error: &StoreError) -> Option<Instant> {
        if is_refusal(error) {
            self.reset();
            return None;
        }
        Some(*lock(&self.0).get_or_insert_with(Instant::now))
    }

    pub(crate) fn reset(&self) {
        *lock(&self.0) = None;
    }
}

/// Returns true if the store has replied, and would refuse the call of another worker too.
fn is_refusal(error: &StoreError) -> bool {
    match error {
        StoreError::PartiallyApplied(error) => is_refusal(error),
        error => error.is_call_specific() || matches!(error, StoreError::Refused { .. }),
    }
}
