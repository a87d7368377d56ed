//! The model's keys: idempotency keys and unique keys.

use dtq::store::KeyConflict;
use dtq::types::Status;

use super::answers::Reply;
use super::operations::{KeyMode, New, Ticks, UniqueKey};
use super::pure::Model;

/// How long an idempotency key is kept: sometimes shorter and sometimes longer than the record.
pub(super) const KEEP: Ticks = 5;

/// A key and its task.
#[derive(Debug, Clone)]
pub(super) struct OwnedKey {
    queue: usize,
    key: usize,
    task: usize,
    mode: KeyMode,
    /// When it expires.
    ends: Ticks,
}

impl Model {
    /// The reply to a task with a key that already has a task.
    pub(super) fn task_of_key(&mut self, number: usize, new: &New, due: Ticks, is_step: bool) -> Option<Reply> {
        let payload = new.payload(number);
        if let Some(owned) = new.key.and_then(|key| self.owner(false, new.queue, key)) {
            // A key whose task has no record is free.
            if let Some(status) = self.status_of(&owned) {
                let task = owned.task;
                let other_arguments = self.payload_differs(owned.task, payload);
                let is_cancelled = self.task(task).cancel_requested && self.task(task).dropped_by.is_none();
                let conflict = match status {
                    _ if new.merge_key().is_some() => None,
                    _ if status.is_terminal() && status != Status::Succeeded => Some(KeyConflict::Ended(status)),
                    _ if other_arguments => Some(KeyConflict::OtherArguments),
                    _ => (is_cancelled && !status.is_terminal()).then_some(KeyConflict::BeingCancelled),
                };
                if !status.is_terminal() && conflict.is_none() {
                    self.join(task, new, is_step);
                }
                return Some(match conflict {
                    Some(conflict) => Reply::Conflict { task, other_arguments, conflict },
                    None if status.is_terminal() => Reply::Existing { task, other_arguments },
                    None => Reply::InProgress { task, other_arguments },
                });
            }
        }
        if new.merge_key().is_some() {
            return self.merge(payload, new, due).map(|task| Reply::Existing { task, other_arguments: false });
        }
        let owned = self.owner(true, new.queue, new.unique?.key)?;
        let (task, other_arguments) = (owned.task, self.payload_differs(owned.task, payload));
        if self.status_of(&owned).is_some_and(|status| !status.is_terminal()) {
            let is_cancelled = self.task(task).cancel_requested && self.task(task).dropped_by.is_none();
            if is_cancelled && !self.has_started(task) {
                return None;
            }
            self.join(task, new, is_step);
            if is_cancelled {
                return Some(Reply::Conflict { task, other_arguments, conflict: KeyConflict::BeingCancelled });
            }
        }
        Some(Reply::Existing { task, other_arguments })
    }

    /// A call relies on the unfinished owner of its key.
    fn join(&mut self, owner: usize, call: &New, is_step: bool) {
        let task = self.task(owner);
        if !is_step && task.parent.is_some() {
            task.only_for_steps = false;
            task.new.dead_letter |= call.dead_letter;
        }
    }

    /// Whether another task has the idempotency key of a call in the queue of this one.
    pub(super) fn has_lost_key(&self, number: usize, queue: usize, call: &New) -> bool {
        let owned = call.key.and_then(|key| self.owner(false, queue, key));
        owned.is_some_and(|owned| owned.task != number && self.status_of(&owned).is_some())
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
            self.idempotency.retain(|owned| (owned.queue, owned.key) != (call.queue, key));
            let mode = KeyMode::Period(KEEP);
            self.idempotency.push(OwnedKey { queue: call.queue, key, task: number, mode, ends: now + KEEP });
        }
    }

    /// Stores the keys of a new task.
    pub(super) fn take_keys(&mut self, number: usize, new: &New) {
        let now = self.now;
        let owned = |key, mode, ends| OwnedKey { queue: new.queue, key, task: number, mode, ends };
        if let Some(key) = new.key {
            self.idempotency.retain(|owned| (owned.queue, owned.key) != (new.queue, key));
            self.idempotency.push(owned(key, KeyMode::Finished, Ticks::MAX));
        }
        if let Some(UniqueKey { key, mode }) = new.unique
            && new.merge_key().is_none()
        {
            let ends = if let KeyMode::Period(period) = mode { now + period } else { Ticks::MAX };
            self.unique.retain(|owned| (owned.queue, owned.key) != (new.queue, key));
            self.unique.push(owned(key, mode, ends));
        }
    }

    pub(super) fn release_idempotency(&mut self, number: usize) {
        self.idempotency.retain(|owned| owned.task != number);
    }

    /// A task ends.
    pub(super) fn free_at_end(&mut self, number: usize, status: Status) {
        let now = self.now;
        for owned in self.idempotency.iter_mut().filter(|owned| owned.task == number && owned.mode == KeyMode::Finished)
        {
            owned.ends = if status == Status::DeadLettered { Ticks::MAX } else { now + KEEP };
        }
        let stays = |owned: &OwnedKey| matches!(owned.mode, KeyMode::Period(_)) && status == Status::Succeeded;
        self.unique.retain(|owned| owned.task != number || stays(owned));
    }

    /// The other task that owns a key of this one.
    pub(super) fn other_owner(&self, number: usize) -> Option<usize> {
        let task = self.tasks[number].as_ref()?;
        if self.has_lost_key(number, task.new.queue, &task.new) {
            return Some(self.owner(false, task.new.queue, task.new.key?)?.task);
        }
        if task.new.merge_key().is_some() {
            return self.with_key_of(&task.new).pop();
        }
        let owned = self.owner(true, task.new.queue, task.new.unique?.key)?;
        (owned.task != number).then_some(owned.task)
    }

    /// A task is requeued: it takes its keys again.
    pub(super) fn own_again(&mut self, number: usize) {
        let new = self.task(number).new.clone();
        self.take_keys(number, &new);
    }

    fn owner(&self, unique: bool, queue: usize, key: usize) -> Option<OwnedKey> {
        let all = if unique { &self.unique } else { &self.idempotency };
        all.iter().find(|owned| (owned.queue, owned.key) == (queue, key) && owned.ends > self.now).cloned()
    }

    /// The status of a key's task; `None` without a record.
    fn status_of(&self, owned: &OwnedKey) -> Option<Status> {
        self.tasks[owned.task].as_ref().map(|task| task.status)
    }
}
