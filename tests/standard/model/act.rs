//! The model's manual actions.

use dtq::store::{ActionOutcome, ChangeRefusal, RequeueFrom};
use dtq::types::Status;
use dtq::types::event::EventKind;

use super::answers::{Answer, Entry};
use super::operations::{Action, Changes, Ticks};
use super::pure::{Model, Task};

impl Model {
    pub(super) fn act(&mut self, number: usize, action: Action) -> Answer {
        let Some(task) = &self.tasks[number] else { return Answer::ActionOutcome(ActionOutcome::NotFound) };
        if let Some(refusal) = refusal(task, action) {
            return Answer::ActionOutcome(refusal);
        }
        if let (Action::Requeue(_), Some(later)) = (action, self.later_call(number)) {
            let discards = task.status == Status::DeadLettered && !task.discarded && !task.has_started();
            if discards {
                self.act(number, Action::Discard);
            }
            return Answer::Superseded(later, discards);
        }
        if matches!(action, Action::Requeue(_)) && self.has_steps(number) {
            return Answer::ActionOutcome(ActionOutcome::HasSteps);
        }
        if let (Action::Requeue(_), Some(owner)) = (action, self.other_owner(number)) {
            return Answer::KeyConflict(owner);
        }
        self.unlist(number);
        match action {
            Action::Requeue(_) => self.requeue(number),
            Action::RunNow if self.is_overdue(number) => {
                return Answer::ActionOutcome(ActionOutcome::InvalidStatus(Status::Expired));
            }
            Action::RunNow => {
                if self.has_started(number) {
                    self.append(number, Entry::RunNow, false);
                }
                self.promote_task(number);
            }
            Action::Change(changes) => return Answer::ActionOutcome(self.change_task(number, changes)),
            Action::Discard => self.task(number).discarded = true,
            Action::Purge => self.tasks[number] = None,
        }
        Answer::ActionOutcome(ActionOutcome::Done)
    }

    fn change_task(&mut self, number: usize, changes: Changes) -> ActionOutcome {
        let now = self.now;
        let task = self.task(number);
        if let Some(refusal) = refusal_of_change(task, changes, now) {
            return refusal;
        }
        let old = task.new.clone();
        task.new.priority = changes.priority.unwrap_or(old.priority);
        task.new.max_attempts = changes.max_attempts.unwrap_or(old.max_attempts);
        match (changes.delay, task.status) {
            (Some(delay @ 1..), Status::Retrying) => {
                task.failed_at = now;
                self.reschedule(number, Status::Retrying, now + delay);
            }
            (Some(delay @ 1..), _) => self.reschedule(number, Status::Delayed, now + delay),
            (Some(0), Status::Delayed | Status::Retrying) => self.promote_task(number),
            (_, Status::Queued) if task.new != old => self.becomes_ready(number),
            _ => {}
        }
        ActionOutcome::Done
    }

    fn unlist(&mut self, number: usize) {
        let queue = self.task(number).new.queue;
        self.dead_letters[queue].retain(|&(dead, ..)| dead != number);
    }

    pub(super) fn requeue(&mut self, number: usize) {
        self.unlist(number);
        let task = self.task(number);
        let restart = task.status == Status::Succeeded;
        task.lives = (task.lives.0 + 1, task.lives.1 + task.attempt);
        (task.attempt, task.crashes) = (1, 0);
        task.status = Status::Queued;
        (task.new.ttl, task.expires) = (None, Ticks::MAX);
        task.forgotten = Ticks::MAX;
        task.result = false;
        task.cancel_requested = false;
        task.only_for_steps = false;
        task.discarded = false;
        task.place = None;
        task.settled_by = None;
        let queue = task.new.queue;
        self.stats[queue].queued += 1;
        self.own_again(number);
        self.becomes_ready(number);
        if self.has_started(number) {
            self.append(number, Entry::Requeue { restart }, false);
        }
        self.event(number, EventKind::Requeued);
    }
}

/// Why an action skips a task.
fn refusal(task: &Task, action: Action) -> Option<ActionOutcome> {
    let fits = match action {
        Action::RunNow => matches!(task.status, Status::Delayed | Status::Retrying),
        Action::Change(_) => Status::BACKLOG.contains(&task.status),
        Action::Requeue(RequeueFrom::Finished) => task.status.is_terminal(),
        Action::Requeue(RequeueFrom::Unsuccessful) => task.status.is_terminal() && task.status != Status::Succeeded,
        Action::Requeue(RequeueFrom::DeadLetters) | Action::Discard | Action::Purge => {
            task.status == Status::DeadLettered
        }
    };
    let undone_by_id = matches!(action, Action::Requeue(RequeueFrom::Finished | RequeueFrom::Unsuccessful));
    if !fits {
        Some(ActionOutcome::InvalidStatus(task.status))
    } else {
        (task.discarded && !undone_by_id).then_some(ActionOutcome::Discarded)
    }
}

fn refusal_of_change(task: &Task, changes: Changes, now: Ticks) -> Option<ActionOutcome> {
    let next_attempt = task.attempt + u32::from(task.status == Status::Retrying);
    let reason = if task.has_started() {
        ChangeRefusal::StartedWorkflow
    } else if task.reclaimed {
        ChangeRefusal::Reclaimed
    } else if task.expires <= now {
        return Some(ActionOutcome::InvalidStatus(Status::Expired));
    } else if changes.max_attempts.is_some_and(|limit| limit < next_attempt) {
        ChangeRefusal::NoAttemptLeft
    } else if changes.delay.is_some_and(|delay| now + delay >= task.expires) {
        ChangeRefusal::WouldExpire
    } else {
        return None;
    };
    Some(ActionOutcome::Unchangeable(reason))
}
