//! The loop of an attempt: stores the progress, runs inline steps, and continues the function with their results.
//!
//! This file waits and calls the store. `pace.rs` makes its decisions.

use std::time::Duration;

use dtq_core::store::AdvanceRequest;

use super::pace::{RECHECK, Situation};
use super::{Abort, Attempt, suspend};
use crate::client::Client;
use crate::task::outcome::AttemptOutcome;
use crate::workflow::entries::{Entry, Progress};
use crate::workflow::execution::{Execution, Next};
use crate::workflow::journal::Journal;

impl Attempt<'_> {
    /// Stores the progress of an execution, and continues it for as long as inline steps run. Returns how the attempt
    /// ends.
    pub(super) async fn drive(
        &mut self,
        mut execution: Box<Execution>,
        mut next: Next,
    ) -> Result<AttemptOutcome, Abort> {
        let (mut is_permitted, mut checked_at) = (true, execution.journal.now);
        self.retry_began_at = (self.ctx.attempt() > 1).then_some(checked_at);
        loop {
            while let Some((command, reason)) = self.prepare_calls(&mut execution).await? {
                execution.reject(command, reason)?;
                // The workflow resumes at once, to continue with its cleanups.
                next = Next::Wait { until: Some(execution.journal.now), waits_for: String::new() };
            }
            let starts_steps =
                is_permitted && !self.inline.host.is_stopping() && self.situation(&execution).may_start_steps();
            self.store_and_start(&mut execution, &next, starts_steps).await?;

            let (timer, waits_for) = match next {
                Next::Wait { until, waits_for } => (until, waits_for),
                Next::Continue(payload) => return self.continue_as_new(&mut execution.journal, payload).await,
                Next::End(outcome) => return self.end(&mut execution, outcome).await,
            };
            let clock_is_set = self.runtime.clock().next_change();
            let Some(pause) = self.situation(&execution).pause(timer) else {
                let timer = timer.into_iter().chain(self.next_offer(&execution.journal)).min();
                let suspension = self.situation(&execution).suspension(timer, waits_for, starts_steps);
                self.runtime.put(execution);
                return Ok(suspend(suspension));
            };

            let has_outcomes = self.wait_for_steps(pause, clock_is_set).await;
            let now = execution.journal.estimate_now(self.runtime.clock());
            // The store's clock may have been set back.
            checked_at = checked_at.min(now);
            self.retry_began_at = self.retry_began_at.map(|at| at.min(now));
            if is_permitted && has_outcomes && now.since(checked_at) >= RECHECK {
                checked_at = now;
                // The store would also refuse because of a cancellation, even one that came too late.
                is_permitted = self.inline.host.may_start().await || execution.journal.cancellation.is_some();
            }
            let may_skip_read = has_outcomes && self.situation(&execution).may_skip_read(timer);
            self.catch_up(&mut execution, may_skip_read).await?;
            (execution, next) = self.execute(execution).await?;
        }
    }

    fn situation<'s>(&'s self, execution: &'s Execution) -> Situation<'s> {
        let journal = &execution.journal;
        Situation {
            execution,
            steps: &self.inline,
            now: journal.estimate_now(self.runtime.clock()),
            retry_began_at: self.retry_began_at,
            is_cancelled: self.ctx.is_cancelled(),
            deadline: journal.deadline(self.ctx.policy().timeout),
            step_deadline: self.step_deadline(journal),
        }
    }

    /// Stores the progress with the start of the due inline steps, and then calls their functions, unless the write has
    /// taken until after the deadline.
    async fn store_and_start(
        &mut self,
        execution: &mut Execution,
        next: &Next,
        starts_steps: bool,
    ) -> Result<(), Abort> {
        let mut calls = if starts_steps { self.inline.prepare(execution).await? } else { Vec::new() };
        for call in &mut calls {
            Client::current()?.complete_metadata(std::slice::from_mut(&mut call.task));
        }
        let stored = self.store_progress(execution, next).await;
        if stored.is_ok() {
            self.inline.confirm();
        }
        if stored.is_ok() && !self.situation(execution).is_past_step_deadline() {
            self.inline.start(calls);
        } else {
            self.inline.withdraw(calls);
        }
        stored
    }

    /// Waits until an inline step has ended, and returns true. Returns false if anything else needs the attempt first.
    async fn wait_for_steps(&mut self, pause: Duration, clock_is_set: impl Future) -> bool {
        let is_cancelled = self.ctx.is_cancelled();
        tokio::select! {
            biased;
            () = self.inline.wait() => true,
            () = self.ctx.cancelled(), if !is_cancelled => false,
            () = tokio::time::sleep(pause) => false,
            _ = clock_is_set => false,
        }
    }

    /// Brings the journal up to date, and adds the outcomes of inline steps.
    async fn catch_up(&mut self, execution: &mut Execution, may_skip_read: bool) -> Result<(), Abort> {
        let journal = &mut execution.journal;
        if may_skip_read {
            journal.now = journal.estimate_now(self.runtime.clock());
            journal.is_stale = true;
        } else {
            let is_cancelled = self.ctx.is_cancelled();
            let history = self.read_after(&journal.cursor).await?;
            // If nobody has cancelled the workflow, the worker has lost its lease.
            if !self.continues_with(journal, history) || is_cancelled && journal.cancellation.is_none() {
                return Err(Abort::Outdated);
            }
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
}
