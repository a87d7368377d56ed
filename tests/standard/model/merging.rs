//! The model's unique keys that merge calls.

use dtq::types::event::EventKind;
use dtq::types::{ErrorKind, Status};

use super::answers::Why;
use super::operations::{Delay, End, KeyMode, New, Ticks};
use super::pure::{Model, Task};

pub(super) const SUPERSEDED: Why = (ErrorKind::Superseded, "");

impl Task {
    /// Takes another time to live if that ends later.
    pub(super) fn extend_ttl(&mut self, ttl: Option<Ticks>, expires: Ticks) {
        if expires >= self.expires {
            (self.new.ttl, self.expires) = (ttl, expires);
        }
    }
}

impl Model {
    /// The unfinished tasks with the key of a call, oldest first.
    pub(super) fn with_key_of(&self, call: &New) -> Vec<usize> {
        let has_key = |number: &usize| {
            self.tasks[*number]
                .as_ref()
                .is_some_and(|task| !task.status.is_terminal() && task.new.merge_key() == call.merge_key())
        };
        if call.merge_key().is_none() { Vec::new() } else { (0..self.tasks.len()).filter(has_key).collect() }
    }

    /// The last of them, if a call may change it.
    fn changeable(&mut self, call: &New) -> Option<usize> {
        self.with_key_of(call)
            .pop()
            .filter(|&last| self.task(last).status != Status::Running && !self.has_started(last))
    }

    pub(super) fn has_predecessor(&mut self, number: usize) -> bool {
        let new = self.task(number).new.clone();
        self.with_key_of(&new).first().is_some_and(|first| *first != number)
    }

    /// Merges a call that is due at a time, and returns its task.
    pub(super) fn merge(&mut self, payload: usize, call: &New, due: Ticks) -> Option<usize> {
        let number = self.changeable(call)?;
        let own_due = self.own_due(number);
        let latest = if let KeyMode::Debounce(max_wait) = call.unique?.mode {
            self.task(number).enqueued + max_wait
        } else {
            own_due
        };
        if self.task(number).status == Status::Retrying && self.task(number).payload != payload {
            let failed_at = self.task(number).failed_at;
            let limit = self.end_of_short_backoff(failed_at).max(due);
            let task = self.task(number);
            task.retry_at = task.retry_at.min(limit);
        }
        let is_fixed = matches!(call.delay, Delay::At(_)) && due > self.now;
        let due = if is_fixed { due } else { due.min(latest).max(self.now) };
        self.adopt_lifetime(number, call);
        self.set_latest_call(number, call);

        let task = self.task(number);
        let is_raised = call.priority > task.new.priority;
        let used = task.attempt - u32::from(task.status != Status::Retrying);
        task.payload = payload;
        task.new.dead_letter = call.dead_letter;
        task.new.priority = task.new.priority.max(call.priority);
        task.new.max_attempts = task.new.max_attempts.max(used + call.max_attempts);
        match task.status {
            _ if is_fixed => {
                self.reschedule(number, Status::Delayed, due);
                let task = self.task(number);
                (task.has_fixed_time, task.suspect, task.reclaimed) = (true, false, false);
            }
            Status::Retrying => task.due = task.retry_at.min(task.expires),
            _ if task.suspect => {}
            _ if due != own_due => self.reschedule(number, Status::Delayed, due),
            Status::Queued if is_raised => {
                (task.settled_by, task.reclaimed) = (None, false);
                self.becomes_ready(number);
            }
            Status::Waiting => {
                task.due = task.expires;
                self.start_successor(call);
            }
            _ => {}
        }
        Some(number)
    }

    /// When changed arguments may run after a failure.
    fn end_of_short_backoff(&mut self, failed_at: Ticks) -> Ticks {
        self.has_short_backoff |= failed_at == self.now;
        self.now.max(failed_at + 1)
    }

    /// Ends a running task if it has a successor. Returns whether it did.
    pub(super) fn supersede(&mut self, number: usize, end: End, failure: Option<Why>) -> bool {
        let old = self.task(number).clone();
        let Some(successor) = self.changeable(&old.new).filter(|_| old.flow.is_none()) else { return false };
        if self.is_overdue(successor) {
            self.finish(successor, Status::Expired, None);
            return false;
        }
        let own_due = self.own_due(successor);
        let keeps_time = own_due > self.now && self.task(successor).has_fixed_time;
        let new = self.task(successor);
        new.new.priority = new.new.priority.max(old.new.priority);
        new.attempts.extend(failure.map(|failure| (old.attempt, failure)));
        new.crashes = old.crashes;
        if !keeps_time {
            new.extend_ttl(old.new.ttl, old.expires);
        }
        if new.status == Status::Waiting {
            new.due = new.expires;
        }
        if keeps_time {
            // It inherits no backoff.
        } else if failure.is_some_and(|(kind, _)| kind == ErrorKind::WorkerLost) && old.crashes > 1 {
            self.make_suspect(successor);
        } else if let End::Retry(delay) = end {
            new.attempt = old.attempt;
            new.new.max_attempts += old.attempt;
            let limit = if new.payload == old.payload { Ticks::MAX } else { self.end_of_short_backoff(self.now) };
            self.task(successor).failed_at = self.now;
            self.reschedule(successor, Status::Retrying, limit.max(own_due).min(self.now + delay));
        } else {
            let due = self.now + if let End::Snooze(delay) = end { delay } else { 0 };
            if due < own_due {
                self.reschedule(successor, Status::Delayed, due);
            }
        }

        failure.into_iter().for_each(|failure| self.note(number, failure));
        self.finish(number, Status::Cancelled, Some(SUPERSEDED));
        true
    }

    pub(super) fn start_successor(&mut self, call: &New) {
        if let Some(&first) = self.with_key_of(call).first()
            && self.task(first).status == Status::Waiting
            && !self.has_started(first)
            && !self.is_overdue(first)
        {
            self.promote_task(first);
        }
    }

    pub(super) fn set_latest_call(&mut self, number: usize, call: &New) {
        if let Some(key) = call.merge_key() {
            self.latest_calls.insert(key, number);
        }
    }

    pub(super) fn later_call(&self, number: usize) -> Option<usize> {
        let latest = self.latest_calls.get(&self.tasks[number].as_ref()?.new.merge_key()?)?;
        Some(*latest).filter(|latest| *latest != number)
    }

    fn make_suspect(&mut self, number: usize) {
        self.change(number, Status::Queued);
        self.becomes_ready(number);
        self.event(number, EventKind::Queued);
        let task = self.task(number);
        (task.suspect, task.reclaimed) = (true, true);
    }

    fn own_due(&mut self, number: usize) -> Ticks {
        let now = self.now;
        match self.task(number) {
            task if task.status != Status::Delayed => now,
            task if task.due == task.expires => Ticks::MAX,
            task => task.due.max(now),
        }
    }

    pub(super) fn reschedule(&mut self, number: usize, status: Status, due: Ticks) {
        if self.task(number).status != status {
            self.change(number, status);
            self.event(number, EventKind::RetryScheduled);
        }
        let task = self.task(number);
        (task.retry_at, task.has_fixed_time) = (due, false);
        (task.due, task.place, task.settled_by) = (due.min(task.expires), None, None);
    }
}
