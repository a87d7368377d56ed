//! Gives other workers the first chance at a task that this one could not run.
//!
//! During a deployment, another version may be able to run it. Without a head start, the worker that has returned the
//! task tends to win it each time, because it claims at the end of the same delay after which the task is due.

use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::Transition;
use dtq_core::types::ErrorKind;
use tokio::time::Instant;

/// For how long an idle worker delays a claim.
const HEAD_START: Duration = Duration::from_millis(50);
/// It does so until this long after the task is due, which covers the time that the settlement takes.
const WINDOW: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct HeadStart {
    /// When the first of the returned tasks is due. The others get their head start with a later offer.
    due: Mutex<Option<Instant>>,
}

impl HeadStart {
    /// Records a transition, if it returns a task that is blocked or postponed.
    pub(crate) fn record(&self, transition: &Transition) {
        let delay = match transition {
            Transition::Postpone { delay, .. } => delay,
            Transition::Retry { delay, failure } if failure.kind == ErrorKind::Blocked => delay,
            _ => return,
        };
        let now = Instant::now();
        let mut due = lock(&self.due);
        *due = due.filter(|due| *due > now).into_iter().chain(now.checked_add(*delay)).min();
    }

    /// Waits for the other workers if a returned task is about due. An idle worker calls this before it claims.
    pub(crate) async fn give(&self) {
        let now = Instant::now();
        if lock(&self.due).is_some_and(|due| due <= now + HEAD_START && now.duration_since(due) < WINDOW) {
            tokio::time::sleep(HEAD_START).await;
        }
    }
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn a_claim_is_delayed_only_while_the_first_returned_task_is_about_due() {
    use dtq_core::types::Failure;

    let head_start = HeadStart::default();
    let second = Duration::from_secs(1);
    head_start.record(&Transition::Retry { delay: Duration::ZERO, failure: Failure::new(ErrorKind::Error, "") });
    for delay in [300 * second, second, 2 * second] {
        head_start.record(&Transition::Postpone { delay, failure: Failure::new(ErrorKind::Undecodable, "") });
    }
    for (pause, expected) in [(Duration::ZERO, Duration::ZERO), (second, HEAD_START), (WINDOW, Duration::ZERO)] {
        tokio::time::sleep(pause).await;
        let began = Instant::now();
        head_start.give().await;
        assert_eq!(began.elapsed(), expected);
    }
}
