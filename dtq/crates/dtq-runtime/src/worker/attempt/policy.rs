//! Turns the outcome of a handler into a settlement. Pure functions.

use dtq_core::internal::backoff::delay;
use dtq_core::store::Transition;
use dtq_core::types::{Backoff, Policy};

use crate::handler::batch;
use crate::secret::POSTPONE_DELAY;
use crate::task::outcome::AttemptOutcome;

/// Returns how to settle a task after attempt number `attempt`. `roll` (0.0 to 1.0) is the random part of the
/// retry delay.
pub(crate) fn decide(ended: AttemptOutcome, attempt: u32, policy: &Policy, backoff: &Backoff, roll: f64) -> Transition {
    match ended {
        AttemptOutcome::Succeeded(result) => Transition::Succeeded { result },
        AttemptOutcome::Snooze(delay) => Transition::Snooze { delay },
        AttemptOutcome::RateLimited { delay, failure } => Transition::RateLimited { delay, failure },
        AttemptOutcome::Suspend(suspended) => Transition::Suspend(*suspended.0),
        AttemptOutcome::Drop(reason) => Transition::Cancelled { reason },
        AttemptOutcome::Failed(failure) => Transition::Failed { failure },
        each @ AttemptOutcome::Batch(_) => decide(batch::only(each), attempt, policy, backoff, roll),
        AttemptOutcome::Retry { after, failure } if failure.kind.postpones() => {
            Transition::Postpone { delay: after.unwrap_or(POSTPONE_DELAY), failure }
        }
        AttemptOutcome::Retry { failure, .. } if policy.is_last_attempt(attempt) => Transition::Failed { failure },
        AttemptOutcome::Retry { after, failure } => {
            Transition::Retry { delay: after.unwrap_or_else(|| delay(backoff, attempt, roll)), failure }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dtq_core::build;
    use dtq_core::types::{ErrorKind, Failure};

    use super::*;

    fn again() -> AttemptOutcome {
        AttemptOutcome::Retry { after: None, failure: Failure::new(ErrorKind::Error, "no") }
    }

    fn delay_of(transition: Transition) -> Duration {
        match transition {
            Transition::Retry { delay, .. } => delay,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_last_attempt_fails_for_good() {
        let policy = build!(Policy { max_attempts: Some(2), ..Policy::DEFAULT });
        assert_eq!(delay_of(decide(again(), 1, &policy, &Backoff::DEFAULT, 0.5)), Duration::from_secs(1));
        assert!(matches!(decide(again(), 2, &policy, &Backoff::DEFAULT, 0.5), Transition::Failed { .. }));
    }

    #[test]
    fn a_requested_delay_replaces_the_backoff_but_adds_no_attempts() {
        let decided = |attempt| {
            let failure = Failure::new(ErrorKind::Retry, "later");
            let ended = AttemptOutcome::Retry { after: Some(Duration::from_secs(7200)), failure };
            decide(ended, attempt, &Policy::DEFAULT, &Backoff::DEFAULT, 0.5)
        };
        assert_eq!(delay_of(decided(1)), Duration::from_secs(7200));
        assert!(matches!(decided(30), Transition::Failed { .. }));
    }

    #[test]
    fn a_snooze_uses_no_attempt() {
        let transition =
            decide(AttemptOutcome::Snooze(Duration::from_secs(9)), 5, &Policy::DEFAULT, &Backoff::DEFAULT, 0.5);
        assert_eq!(transition, Transition::Snooze { delay: Duration::from_secs(9) });
    }
}
