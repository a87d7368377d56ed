//! The model's manual actions.

use dtq::store::{ActionOutcome, RequeueFrom};
use dtq::types::Status;
use dtq::types::event::EventKind;

use super::answers::Answer;
use super::pure::{Model, Task};
use super::verbs::{Hand, Ticks};

impl Model {
    pub(super) fn act(&mut self, number: usize, hand: Hand) -> Answer {
        let Some(task) = &self.tasks[number] else { return Answer::ActionOutcome(ActionOutcome::NotFound) };
        if let Some(refusal) = refusal(task, hand) {
            return Answer::ActionOutcome(refusal);
        }
        if matches!(hand, Hand::Requeue(_)) && self.has_steps(number) {
            return Answer::ActionOutcome(ActionOutcome::HasSteps);
        }
        if let (Hand::Requeue(_), Some(holder)) = (hand, self.other_holder(number)) {
            return Answer::KeyConflict(holder);
        }
        let queue = task.new.queue;
        self.dead_letters[queue].retain(|&(dead, ..)| dead != number);
        match hand {
            Hand::Requeue(_) => self.requeue(number),
            Hand::RunNow if !self.promote_task(number) => {
                return Answer::ActionOutcome(ActionOutcome::InvalidStatus(Status::Expired));
            }
            Hand::RunNow => {}
            Hand::Discard => self.task(number).discarded = true,
            Hand::Purge => self.tasks[number] = None,
        }
        Answer::ActionOutcome(ActionOutcome::Done)
    }

    pub(super) fn requeue(&mut self, number: usize) {
        let now = self.now;
        let task = self.task(number);
        task.lives = (task.lives.0 + 1, task.lives.1 + task.attempt);
        task.attempt = 1;
        task.status = Status::Queued;
        task.expires = task.new.ttl.map_or(Ticks::MAX, |ttl| now + ttl);
        task.ttl_start = now;
        task.forgotten = Ticks::MAX;
        (task.result, task.cancel_requested, task.discarded) = (false, false, false);
        (task.place, task.settled_by, task.step) = (None, None, None);
        let queue = task.new.queue;
        self.stats[queue].queued += 1;
        self.hold_again(number);
        self.becomes_ready(number);
        if self.has_called(number) {
            self.send(number, false);
        }
        self.event(number, EventKind::Requeued);
    }
}

/// Why an action skips a task.
fn refusal(task: &Task, hand: Hand) -> Option<ActionOutcome> {
    let fits = match hand {
        Hand::RunNow => matches!(task.status, Status::Delayed | Status::Retrying),
        Hand::Requeue(RequeueFrom::Finished) => task.status.is_terminal(),
        Hand::Requeue(RequeueFrom::Unsuccessful) => task.status.is_terminal() && task.status != Status::Succeeded,
        Hand::Requeue(RequeueFrom::DeadLetters) | Hand::Discard | Hand::Purge => task.status == Status::DeadLettered,
    };
    let undone_by_id = matches!(hand, Hand::Requeue(RequeueFrom::Finished | RequeueFrom::Unsuccessful));
    match fits {
        false => Some(ActionOutcome::InvalidStatus(task.status)),
        true => (task.discarded && !undone_by_id).then_some(ActionOutcome::Discarded),
    }
}
