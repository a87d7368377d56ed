//! The loop of an attempt: stores the progress, runs inline steps, and continues the function with their results.

use std::time::Duration;

use dtq_core::store::{AdvanceRequest, Suspension, SuspensionKind};
use dtq_core::types::Timestamp;
use tokio::time::Instant;

use super::{Abort, Attempt, suspend};
use crate::client::Client;
use crate::handler::inline::InlineCall;
use crate::task::outcome::AttemptOutcome;
use crate::workflow::entries::{Entry, Progress};
use crate::workflow::execution::{Execution, Next};
use crate::workflow::journal::Journal;

/// How often an attempt with running inline steps reads the history, while anything else can resume the function.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest time between two such reads.
const MIN_PAUSE: Duration = Duration::from_millis(10);
/// How long an attempt starts inline steps without reading the history, and without checking for a paused queue.
const MAX_UNCHECKED: Duration = Duration::from_secs(1);
/// How long a workflow that has lost its place in the queue keeps its new one, at least.
const MIN_SLOT_WAIT: Duration = Duration::from_secs(1);
/// How often an inline step that may have crashed its worker checks whether another suspect still runs.
const SUSPECT_PAUSE: Duration = Duration::from_secs(1);
/// The store regards a retry as failing until it is suspended, so one with inline steps is suspended after this time.
const MAX_RETRY_TIME: Duration = Duration::from_secs(60);

impl Attempt<'_> {
    /// Stores the progress of an execution, and continues it for as long as inline steps run. Returns how the attempt
    /// ends.
    pub(super) async fn drive(
        &mut self,
        mut execution: Box<Execution>,
        mut next: Next,
    ) -> Result<AttemptOutcome, Abort> {
        let began = Instant::now();
        let (mut is_permitted, mut checked_at) = (true, began);
        let yielded_for = execution.journal.yielded_for;
        loop {
            while let Some((command, reason)) = self.prepare_calls(&mut execution).await? {
                execution.reject(command, reason)?;
                // The workflow resumes at once, to continue with its cleanups.
                next = Next::Wait { until: Some(execution.journal.now), waits_for: String::new() };
            }
            let runs_inline = is_permitted && self.may_start_inline(&execution.journal, began);
            let mut calls = if runs_inline { self.inline.prepare(&mut execution).await? } else { Vec::new() };
            for call in &mut calls {
                Client::current()?.complete_metadata(std::slice::from_mut(&mut call.task));
            }
            let stored = self.store_progress(&mut execution, &next).await;
            self.start_inline(calls, stored.is_ok(), &execution.journal);
            stored?;

            let (timer, waits_for) = match next {
                Next::Wait { until, waits_for } => (until, waits_for),
                Next::Continue(payload) => return self.continue_as_new(&mut execution.journal, payload).await,
                Next::End(outcome) => return Ok(self.end(&execution.journal, outcome)),
            };
            let journal = &execution.journal;
            // Only a read can fire such a timer, and that costs less than a suspension.
            let has_due_timer = journal.is_stale && timer.is_some_and(|timer| timer <= journal.now);
            if self.inline.is_idle() && !has_due_timer {
                let waits_again = yielded_for == journal.yielded_for && !self.inline.has_begun;
                let suspension = self.suspension(&execution, timer, waits_for, runs_inline, waits_again);
                self.runtime.put(execution);
                return Ok(suspend(suspension));
            }

            let must_read = self.wait_for_event(&mut execution, timer).await;
            if is_permitted && self.inline.has_outcomes() && checked_at.elapsed() >= MAX_UNCHECKED {
                checked_at = Instant::now();
                // The store would also refuse because of a cancellation, even one that came too late.
                is_permitted = self.inline.host.may_start().await || execution.journal.cancellation.is_some();
            }
            self.catch_up(&mut execution, must_read).await?;
            (execution, next) = self.execute(execution).await?;
        }
    }

    /// Returns false if further inline steps are left to the next attempt.
    fn may_start_inline(&self, journal: &Journal, began: Instant) -> bool {
        let is_long_retry = self.ctx.attempt() > 1 && began.elapsed() >= MAX_RETRY_TIME;
        // In a test, each step is followed by a replay, which finds code that is not deterministic.
        let must_suspend = (self.runtime.is_check() || is_long_retry) && self.inline.has_begun && self.inline.is_idle();
        !must_suspend && !self.inline.host.is_stopping() && !self.is_past_step_deadline(journal)
    }

    /// Returns true if the deadline for steps has passed since the history was read. The next attempt then decides.
    fn is_past_step_deadline(&self, journal: &Journal) -> bool {
        let now = if self.runtime.is_check() { journal.now } else { journal.estimate_now() };
        self.step_deadline(journal).is_some_and(|deadline| deadline <= now)
    }

    /// Starts inline steps if their start is stored, unless that has taken until after the deadline.
    fn start_inline(&mut self, calls: Vec<InlineCall>, is_stored: bool, journal: &Journal) {
        if is_stored {
            self.inline.confirm();
        }
        if is_stored && !self.is_past_step_deadline(journal) {
            self.inline.start(calls);
        } else {
            self.inline.withdraw(calls);
        }
    }

    /// Waits until an inline step has ended, or something else may need the attempt. Returns true if the history must
    /// be read before the function continues.
    async fn wait_for_event(&mut self, execution: &mut Execution, timer: Option<Timestamp>) -> bool {
        let journal = &execution.journal;
        let is_cancelled = self.ctx.is_cancelled();
        let expects_entries = execution.awaits_store();
        // A step that is due but has not started is waiting for a slot.
        let needs_slot = execution.waiting_inline(journal.now).next().is_some();
        let polls = expects_entries || is_cancelled || needs_slot || self.runtime.is_check();

        let times = [execution.next_inline_retry(), timer, journal.deadline(self.ctx.policy().timeout)];
        let times = times.into_iter().flatten();
        let pauses = times.map(|time| time.since(journal.estimate_now())).chain(polls.then_some(POLL_INTERVAL));
        // A time that has passed only by the estimate must not cause a busy loop.
        let least = if journal.is_stale { Duration::ZERO } else { MIN_PAUSE };
        let pause = pauses.min().unwrap_or(Duration::MAX).max(least);
        tokio::select! {
            biased;
            () = self.inline.wait() => {
                let has_due_timer = timer.is_some_and(|timer| timer <= journal.estimate_now());
                // The due time of a retry is computed from the store's clock.
                let needs_clock = has_due_timer || !self.inline.has_only_results();
                expects_entries || needs_clock || self.runtime.is_check()
            }
            () = self.ctx.cancelled(), if !is_cancelled => true,
            () = tokio::time::sleep(pause) => true,
        }
    }

    /// Brings the journal up to date, and adds the outcomes of inline steps.
    async fn catch_up(&mut self, execution: &mut Execution, must_read: bool) -> Result<(), Abort> {
        let journal = &mut execution.journal;
        let is_cancelled = self.ctx.is_cancelled();
        if must_read || is_cancelled || journal.age() >= MAX_UNCHECKED || self.is_past_step_deadline(journal) {
            let history = self.read_after(&journal.cursor).await?;
            // If nobody has cancelled the workflow, the worker has lost its lease.
            if !self.continues_with(journal, history) || is_cancelled && journal.cancellation.is_none() {
                return Err(Abort::Outdated);
            }
        } else {
            journal.now = journal.estimate_now();
            journal.is_stale = true;
        }
        for entry in self.inline.take_ended(execution.journal.now).await {
            execution.record_inline(entry);
        }
        Ok(())
    }

    /// Stops the inline steps of an attempt that ends early, and stores their outcomes, so that none is repeated.
    pub(super) async fn save_inline_steps(&mut self) -> Result<(), Abort> {
        self.inline.interrupt().await;
        let mut journal = Journal::new(self.read_history().await?)?;
        let progress = Progress { inline: self.inline.unstored(&journal).await, ..Progress::default() };
        if progress.is_empty() {
            return Ok(());
        }
        let request = self.request(&mut journal, &Entry::Progress(progress))?;
        self.advance(AdvanceRequest { unless_cancelled: false, ..request }).await
    }

    /// Returns how a workflow waits in the store. `runs_inline` is false if the attempt no longer tries to start inline
    /// steps. `waits_again` is true if it has not changed [`Journal::yielded_for`].
    fn suspension(
        &self,
        execution: &Execution,
        timer: Option<Timestamp>,
        waits_for: String,
        runs_inline: bool,
        waits_again: bool,
    ) -> Suspension {
        let journal @ &Journal { now, wakes, writes, .. } = &execution.journal;
        let timer = timer.into_iter().chain(self.next_offer(journal)).min();
        let due_now = execution.waiting_inline(now).next().map(|_| journal.read_time());
        let step_due = due_now.or_else(|| execution.next_inline_retry());
        let (kind, time) = if !runs_inline || step_due.is_none_or(|due| due > now) {
            (self.inline.backoff(execution), timer.into_iter().chain(step_due).min())
        } else if self.inline.awaits_other_suspect {
            (SuspensionKind::Idle, timer.into_iter().chain([now.plus(SUSPECT_PAUSE)]).min())
        } else if let Some((_, since)) = journal.yielded_for.filter(|_| waits_again) {
            // Each resumption costs it its place in the queue. The pauses between them double, so it gets its turn.
            let pause_ends = now.plus(now.since(since).max(MIN_SLOT_WAIT));
            let next_event = if execution.awaits_store() { Some(now) } else { timer };
            (SuspensionKind::Yield { wakes_on_entries: false }, next_event.map(|time| time.max(pause_ends)))
        } else {
            (SuspensionKind::Yield { wakes_on_entries: true }, timer)
        };
        let until = time.into_iter().chain(journal.deadline(self.ctx.policy().timeout)).min();
        Suspension { until, wakes, writes, waits_for, kind }
    }
}
