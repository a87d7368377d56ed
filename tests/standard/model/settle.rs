//! The model's `settle`.

use dtq::types::Status;
use dtq::types::event::EventKind;

use super::answers::{AGAIN, Answer, MOOT, NO, WITHDRAWN, Why};
use super::operations::{End, Ticks};
use super::pure::Model;

/// The contract for a settlement whose lease is not the current one.
enum Repeat {
    /// It was applied before, and the task has not changed since.
    Recognised(Status),
    /// It was applied before. A store may or may not recognise that.
    MayBeRecognised,
    /// It was not applied.
    Stale,
    /// There is no record to compare with.
    Forgotten,
}

fn keeps_attempt(end: End) -> bool {
    matches!(end, End::Suspend { .. } | End::Release | End::Snooze(_))
}

impl Model {
    pub(super) fn settle_all(&mut self, ends: &[(usize, End)], actual: Option<&Answer>) -> Answer {
        let wakes = ends.iter().map(|&(grant, _)| self.wakes(self.grants[grant].task)).collect::<Vec<_>>();
        let actual = |place: usize| match actual {
            Some(Answer::Settled(answers)) => answers.get(place).copied().flatten(),
            _ => None,
        };
        Answer::Settled(
            ends.iter().enumerate().map(|(at, &(grant, end))| self.settle(grant, end, wakes[at], actual(at))).collect(),
        )
    }

    /// `wakes`: the reasons to resume that an attempt of a workflow has read.
    fn settle(&mut self, grant: usize, end: End, wakes: usize, actual: Option<Status>) -> Option<Status> {
        if self.is_current(grant) {
            return Some(self.apply(grant, end, wakes));
        }
        let answer = match self.repeat(grant, end) {
            Repeat::Recognised(status) => Some(status),
            Repeat::MayBeRecognised => actual,
            Repeat::Forgotten => return None,
            Repeat::Stale => None,
        };
        if answer.is_none() {
            self.absorbed(self.grants[grant].task, self.grants[grant].attempt);
        }
        answer
    }

    fn repeat(&self, grant: usize, end: End) -> Repeat {
        let it = &self.grants[grant];
        let Some(task) = &self.tasks[it.task] else { return Repeat::Forgotten };
        match it.settled {
            Some((before, _)) if before.is_like(end) && task.settled_by == Some(grant) => {
                Repeat::Recognised(task.status)
            }
            Some((before, _)) if before.is_like(end) => Repeat::MayBeRecognised,
            // For a workflow, these lead to the same statuses. No worker settles one attempt in two ways.
            Some((before, _)) if task.flow.is_some() && keeps_attempt(before) && keeps_attempt(end) => {
                Repeat::MayBeRecognised
            }
            Some((End::Retry(_), _)) if task.has_started() && matches!(end, End::Suspend { .. }) => {
                Repeat::MayBeRecognised
            }
            // The task was cancelled instead, whatever the settlement was.
            Some((_, true)) if !matches!(end, End::Succeed { .. }) => Repeat::MayBeRecognised,
            _ => Repeat::Stale,
        }
    }

    fn apply(&mut self, grant: usize, end: End, wakes: usize) -> Status {
        let number = self.grants[grant].task;
        // A workflow cancels its steps first.
        let may_go_on = self.has_started(number) && end != End::Drop;
        let task = self.task(number);
        // Its cancellation was requested, so it is cancelled unless it succeeded.
        let obeys = task.cancel_requested && !matches!(end, End::Succeed { .. }) && !may_go_on;
        let is_abandoned = task.parent.is_some() && task.has_started() && task.cancel_requested;
        let dead_letter = task.new.dead_letter || is_abandoned;
        task.settled_by = Some(grant);
        task.result = matches!(end, End::Succeed { result: true });
        self.grants[grant].settled = Some((end, obeys));
        let failure = match end {
            End::Fail => Some(NO),
            End::Retry(_) => Some(AGAIN),
            _ => None,
        };
        if !obeys
            && matches!(end, End::Fail | End::Retry(_) | End::Snooze(_) | End::Release)
            && self.supersede(number, end, failure)
        {
            self.grants[grant].settled = Some((end, true));
            return Status::Cancelled;
        }
        match end {
            _ if obeys => self.ended(number, Status::Cancelled, Some(WITHDRAWN)),
            End::Succeed { .. } => self.ended(number, Status::Succeeded, None),
            End::Fail if dead_letter => self.ended(number, Status::DeadLettered, Some(NO)),
            End::Fail => self.ended(number, Status::Failed, Some(NO)),
            End::Drop => self.ended(number, Status::Cancelled, Some(MOOT)),
            End::Retry(delay) => {
                self.note(number, AGAIN);
                let delay = if self.task(number).interrupted == Some(grant) { 0 } else { delay };
                self.delay_task(number, Status::Retrying, delay)
            }
            End::Snooze(delay) => self.delay_task(number, Status::Delayed, delay),
            End::Suspend { until, misses_an_entry } => self.suspend(number, until, misses_an_entry, wakes),
            End::Release => {
                self.change(number, Status::Queued);
                self.becomes_ready(number);
                let is_suspect = self.grants[grant].suspect;
                let task = self.task(number);
                (task.suspect, task.reclaimed) = (is_suspect, is_suspect);
                self.event(number, EventKind::Released);
                Status::Queued
            }
        }
    }

    fn suspend(&mut self, number: usize, until: Option<Ticks>, misses_an_entry: bool, wakes: usize) -> Status {
        let is_awake = misses_an_entry || self.wakes(number) != wakes;
        let task = self.task(number);
        task.attempt = 1;
        task.suspended = !is_awake;
        let delay = if task.suspended { until } else { Some(0) };
        self.delay_task(number, Status::Waiting, delay.unwrap_or(Ticks::MAX))
    }

    fn ended(&mut self, number: usize, status: Status, failure: Option<Why>) -> Status {
        self.finish(number, status, failure);
        // A dropped task may have been revived.
        self.tasks[number].as_ref().map_or(status, |task| task.status)
    }

    fn delay_task(&mut self, number: usize, status: Status, delay: Ticks) -> Status {
        let due = self.now.saturating_add(delay);
        self.task(number).failed_at = self.now;
        self.change(number, status);
        let task = self.task(number);
        task.due = due.min(task.expires);
        task.retry_at = due;
        task.has_timer = delay > 0;
        self.event(number, if status == Status::Waiting { EventKind::Suspended } else { EventKind::RetryScheduled });
        status
    }
}
