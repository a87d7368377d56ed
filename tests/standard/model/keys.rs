//! The model's keys: idempotency keys and unique keys.

use dtq::types::Status;

use super::answers::Reply;
use super::operations::{Hold, New, Ticks, UniqueKey};
use super::pure::Model;

/// How long an idempotency key is kept: sometimes shorter and sometimes longer than the record.
pub(super) const KEEP: Ticks = 5;

/// A key and its task.
#[derive(Debug, Clone)]
pub(super) struct Held {
    queue: usize,
    key: usize,
    task: usize,
    hold: Hold,
    /// When it expires.
    ends: Ticks,
}

impl Model {
    /// The reply to a task with a key that already has a task.
    pub(super) fn task_of_key(&mut self, number: usize, new: &New, due: Ticks, is_step: bool) -> Option<Reply> {
        let payload = new.payload(number);
        if let Some(held) = new.key.and_then(|key| self.holder(false, new.queue, key)) {
            // A key whose task has no record is free.
            if let Some(status) = self.status_of(&held) {
                let task = held.task;
                let other_arguments = self.payload_differs(held.task, payload);
                return Some(if status.is_terminal() {
                    Reply::Existing { task, other_arguments }
                } else {
                    self.join(task, new, is_step);
                    Reply::InProgress { task, other_arguments }
                });
            }
        }
        if new.merge_key().is_some() {
            return self.merge(payload, new, due).map(|task| Reply::Existing { task, other_arguments: false });
        }
        let held = self.holder(true, new.queue, new.unique?.key)?;
        if self.status_of(&held).is_some_and(|status| !status.is_terminal()) {
            self.join(held.task, new, is_step);
        }
        Some(Reply::Existing { task: held.task, other_arguments: self.payload_differs(held.task, payload) })
    }

    /// A call relies on the unfinished holder of its key.
    fn join(&mut self, holder: usize, call: &New, is_step: bool) {
        let task = self.task(holder);
        if !is_step && task.parent.is_some() {
            task.only_for_steps = false;
            task.new.dead_letter |= call.dead_letter;
        }
    }

    /// Whether another task has the idempotency key of a call in the queue of this one.
    pub(super) fn has_lost_key(&self, number: usize, queue: usize, call: &New) -> bool {
        let held = call.key.and_then(|key| self.holder(false, queue, key));
        held.is_some_and(|held| held.task != number && self.status_of(&held).is_some())
    }

    /// Whether the task with this number has other arguments; false when it has no record.
    fn payload_differs(&self, task: usize, payload: usize) -> bool {
        self.tasks[task].as_ref().is_some_and(|task| task.payload != payload)
    }

    /// Gives a task the time to live, the retention and the idempotency key of a call that is merged into it.
    pub(super) fn adopt_lifetime(&mut self, number: usize, call: &New) {
        let now = self.now;
        let task = self.task(number);
        task.new.retention = task.new.retention.max(call.retention);
        task.extend_ttl(call.ttl, call.ttl.map_or(Ticks::MAX, |ttl| now + ttl));
        if let Some(key) = call.key {
            self.idempotency.retain(|held| (held.queue, held.key) != (call.queue, key));
            let hold = Hold::Period(KEEP);
            self.idempotency.push(Held { queue: call.queue, key, task: number, hold, ends: now + KEEP });
        }
    }

    /// Stores the keys of a new task.
    pub(super) fn take_keys(&mut self, number: usize, new: &New) {
        let now = self.now;
        let held = |key, hold, ends| Held { queue: new.queue, key, task: number, hold, ends };
        if let Some(key) = new.key {
            self.idempotency.retain(|held| (held.queue, held.key) != (new.queue, key));
            self.idempotency.push(held(key, Hold::Finished, Ticks::MAX));
        }
        if let Some(UniqueKey { key, hold }) = new.unique
            && new.merge_key().is_none()
        {
            let ends = if let Hold::Period(period) = hold { now + period } else { Ticks::MAX };
            self.unique.retain(|held| (held.queue, held.key) != (new.queue, key));
            self.unique.push(held(key, hold, ends));
        }
    }

    pub(super) fn release_idempotency(&mut self, number: usize) {
        self.idempotency.retain(|held| held.task != number);
    }

    /// A task ends.
    pub(super) fn free_at_end(&mut self, number: usize, status: Status) {
        let now = self.now;
        for held in self.idempotency.iter_mut().filter(|held| held.task == number && held.hold == Hold::Finished) {
            held.ends = now + KEEP;
        }
        let stays = |held: &Held| matches!(held.hold, Hold::Period(_)) && status == Status::Succeeded;
        self.unique.retain(|held| held.task != number || stays(held));
    }

    /// The other task that holds a key of this one.
    pub(super) fn other_holder(&self, number: usize) -> Option<usize> {
        let task = self.tasks[number].as_ref()?;
        if self.has_lost_key(number, task.new.queue, &task.new) {
            return Some(self.holder(false, task.new.queue, task.new.key?)?.task);
        }
        if task.new.merge_key().is_some() {
            return self.with_key_of(&task.new).pop();
        }
        let held = self.holder(true, task.new.queue, task.new.unique?.key)?;
        (held.task != number).then_some(held.task)
    }

    /// A task is requeued: it takes its keys again.
    pub(super) fn hold_again(&mut self, number: usize) {
        let new = self.task(number).new.clone();
        self.take_keys(number, &new);
    }

    fn holder(&self, unique: bool, queue: usize, key: usize) -> Option<Held> {
        let all = if unique { &self.unique } else { &self.idempotency };
        all.iter().find(|held| (held.queue, held.key) == (queue, key) && held.ends > self.now).cloned()
    }

    /// The status of a key's task; `None` without a record.
    fn status_of(&self, held: &Held) -> Option<Status> {
        self.tasks[held.task].as_ref().map(|task| task.status)
    }
}
