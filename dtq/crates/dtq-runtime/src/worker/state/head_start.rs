//! Gives other workers the first chance at a task that this one could not run.
//!
//! During a deployment, another version may be able to run it. Without a head start, the worker that has returned the
//! task tends to win it each time, because it claims at the end of the same delay after which the task is due.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use dtq_core::internal::{boxed, lock};
use dtq_core::store::Transition;
use dtq_core::types::ErrorKind;
use tokio::time::Instant;

/// For how long an idle worker delays a claim.
const HEAD_START: Duration = Duration::from_millis(50);
/// It does so until this long after the task is due, which covers the time that the settlement takes.
const WINDOW: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct HeadStart {
    /// When the returned tasks are due. One time stands for all that follow it within half a [`WINDOW`].
    due: Mutex<BTreeSet<Instant>>,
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
        let Some(time) = now.checked_add(*delay) else { return };
        let mut due = lock(&self.due);
        while due.first().is_some_and(|first| now.duration_since(*first) >= WINDOW) {
            due.pop_first();
        }
        if due.range(..=time).next_back().is_none_or(|earlier| time - *earlier > WINDOW / 2) {
            due.insert(time);
        }
    }

    /// Waits for the other workers if a returned task is about due. An idle worker calls this before it claims.
    /// `wake_others` runs first, because a store may tell only one idle worker the due time.
    pub(crate) async fn give(&self, wake_others: impl Future<Output = ()> + Send) {
        let now = Instant::now();
        let latest = lock(&self.due).range(..=now + HEAD_START).next_back().copied();
        if let Some(due) = latest.filter(|due| now.duration_since(*due) < WINDOW) {
            tokio::time::sleep_until(due).await;
            boxed(wake_others).await;
            tokio::time::sleep(HEAD_START).await;
        }
    }
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn a_claim_is_delayed_only_while_a_returned_task_is_about_due() {
    use dtq_core::types::Failure;

    let millis = Duration::from_millis;
    let head_start = HeadStart::default();
    let start = Instant::now();
    head_start.record(&Transition::Retry { delay: Duration::ZERO, failure: Failure::new(ErrorKind::Error, "") });
    for delay in [3000, 1000, 1200].map(millis) {
        head_start.record(&Transition::Postpone { delay, failure: Failure::new(ErrorKind::Undecodable, "") });
    }
    for (wake_up, claim) in [(0, 0), (960, 1050), (1200, 1250), (2000, 2000), (3000, 3050)] {
        tokio::time::sleep_until(start + millis(wake_up)).await;
        let mut woken_at = None;
        head_start.give(async { woken_at = Some(start.elapsed()) }).await;
        assert_eq!(start.elapsed(), millis(claim));
        assert_eq!(woken_at, (claim > wake_up).then(|| millis(claim) - HEAD_START));
    }
}
