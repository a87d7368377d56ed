//! The decisions of an attempt between two activations: whether inline steps start, how long it waits, when it reads
//! the history, and how it is suspended. Nothing here waits, calls the store or reads a clock.

use std::time::Duration;

use dtq_core::store::{Suspension, SuspensionKind};
use dtq_core::types::Timestamp;

use crate::workflow::execution::Execution;
use crate::workflow::inline::InlineSteps;

/// How often an attempt with running inline steps reads the history, while anything else can resume the function.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest time between two such reads.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// How long an attempt trusts what it has seen: the history, that its queue is not paused, that it gets no slot, or
/// that another suspect runs.
pub(super) const RECHECK: Duration = Duration::from_secs(1);
/// The store regards a retry as failing until it is suspended, so one with inline steps is suspended after this time.
const MAX_RETRY_TIME: Duration = Duration::from_secs(60);

/// What an attempt knows at one moment.
pub(super) struct Situation<'a> {
    pub(super) execution: &'a Execution,
    pub(super) steps: &'a InlineSteps,
    /// An estimate of the store's time.
    pub(super) now: Timestamp,
    /// When this attempt began, unless it is the first since the workflow made progress.
    pub(super) retry_began_at: Option<Timestamp>,
    pub(super) is_cancelled: bool,
    /// When the workflow's own timeout passes.
    pub(super) deadline: Option<Timestamp>,
    /// That time, or the earlier one of an ancestor.
    pub(super) step_deadline: Option<Timestamp>,
}

impl Situation<'_> {
    /// Returns false if further inline steps are left to the next attempt.
    pub(super) fn may_start_steps(&self) -> bool {
        let is_long_retry = self.retry_began_at.is_some_and(|began| self.now.since(began) >= MAX_RETRY_TIME);
        !(is_long_retry && self.steps.has_begun && self.steps.is_idle() || self.is_past_step_deadline())
    }

    /// Returns true if the deadline for steps has passed since the history was read. The next attempt then decides.
    pub(super) fn is_past_step_deadline(&self) -> bool {
        self.step_deadline.is_some_and(|deadline| deadline <= self.now)
    }

    /// Returns how long the attempt waits for its inline steps before it reads the history, or `None` if the workflow
    /// is suspended instead. `timer` is the function's first one.
    pub(super) fn pause(&self, timer: Option<Timestamp>) -> Option<Duration> {
        let journal = &self.execution.journal;
        // Only a read can fire such a timer, and that costs less than a suspension.
        let has_due_timer = journal.is_stale && timer.is_some_and(|timer| timer <= journal.now);
        if self.steps.is_idle() && !has_due_timer {
            return None;
        }
        // A step that is due but has not started is waiting for a slot.
        let needs_slot = self.execution.waiting_inline(journal.now).next().is_some();
        let polls = self.execution.awaits_store() || self.is_cancelled || needs_slot;

        let times = [self.execution.next_inline_retry(), timer, self.deadline].into_iter().flatten();
        let pauses = times.map(|time| time.since(self.now)).chain(polls.then_some(POLL_INTERVAL));
        // A time that has passed only by the estimate must not cause a busy loop.
        let least = if journal.is_stale { Duration::ZERO } else { MIN_PAUSE };
        Some(pauses.min().unwrap_or(Duration::MAX).max(least))
    }

    /// Returns true if the function may receive the outcomes of inline steps without a read of the history.
    pub(super) fn may_skip_read(&self, timer: Option<Timestamp>) -> bool {
        // The due time of a retry is computed from the store's clock.
        self.steps.has_only_results()
            && !self.execution.awaits_store()
            && !self.is_cancelled
            && !self.is_past_step_deadline()
            && timer.is_none_or(|timer| timer > self.now)
            && self.now.since(self.execution.journal.read_time()) < RECHECK
    }

    /// Returns how the workflow waits in the store. `starts_steps` is false if the attempt no longer tries to start
    /// inline steps.
    pub(super) fn suspension(&self, timer: Option<Timestamp>, waits_for: String, starts_steps: bool) -> Suspension {
        let Self { execution, steps, .. } = *self;
        let (journal, now) = (&execution.journal, execution.journal.now);
        let due_now = execution.waiting_inline(now).next().map(|_| journal.read_time());
        let step_due = due_now.or_else(|| execution.next_inline_retry());
        let (kind, time) = if !starts_steps || step_due.is_none_or(|due| due > now) {
            (steps.backoff(execution), timer.into_iter().chain(step_due).min())
        } else if steps.awaits_other_suspect {
            (SuspensionKind::Idle, timer.into_iter().chain([now.plus(RECHECK)]).min())
        } else if let Some((_, since)) = journal.yielded_for.filter(|_| !steps.has_yielded) {
            // An earlier attempt has yielded for this step, and each resumption costs the workflow its place in the
            // queue. The pauses between them double, so it gets its turn.
            let pause_ends = now.plus(now.since(since).max(RECHECK));
            let next_event = if execution.awaits_store() { Some(now) } else { timer };
            (SuspensionKind::Yield { wakes_on_entries: false }, next_event.map(|time| time.max(pause_ends)))
        } else {
            (SuspensionKind::Yield { wakes_on_entries: true }, timer)
        };
        let until = time.into_iter().chain(self.deadline).min();
        Suspension { until, wakes: journal.wakes, writes: journal.writes, waits_for, kind }
    }
}
