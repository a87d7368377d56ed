//! The model of a store as plain data, without I/O. Where the contract allows several results, the model follows the
//! store's reply if it is allowed.

use std::collections::BTreeMap;

use dtq::types::event::EventKind;
use dtq::types::{Attempt, ErrorKind, QueueStats, Status};

use super::answers::{Answer, Cancelled, RESULT, Renewed, Reply, Seen, SeenTask, Step, WITHDRAWN, Why};
use super::keys::Held;
use super::operations::{Delay, End, New, QUEUES, Ticks};

/// How long dead letters are kept: 30 days.
const DEAD_LETTER_RETENTION: Ticks = 30 * 24 * 3600 / 50;

#[derive(Debug, Clone)]
pub(super) struct Task {
    pub(super) new: New,
    pub(super) status: Status,
    pub(super) attempt: u32,
    attempts: Vec<(u32, Why)>,
    pub(super) due: Ticks,
    pub(super) expires: Ticks,
    /// When its time to live began.
    pub(super) ttl_start: Ticks,
    pub(super) forgotten: Ticks,
    /// The latest lease, and its end.
    pub(super) grant: Option<usize>,
    pub(super) lease_end: Ticks,
    /// True while it runs after it was reclaimed.
    pub(super) reclaimed: bool,
    /// True while it waits as a suspect.
    pub(super) suspect: bool,
    pub(super) cancel_requested: bool,
    pub(super) result: bool,
    /// The number in its arguments.
    pub(super) payload: usize,
    /// Its place among the tasks that were ready when they were enqueued. The order of others is not defined.
    pub(super) place: Option<u64>,
    /// The lease whose settlement was the latest change of the task.
    pub(super) settled_by: Option<usize>,
    /// The number of requeues, and of the attempts before them.
    pub(super) lives: (u32, u32),
    pub(super) discarded: bool,
    /// Its priority since it became ready.
    pub(super) level: u8,
    /// Its history, once it has called something or has a message.
    pub(super) flow: Option<Flow>,
    /// True for a workflow that waits for a message.
    pub(super) suspended: bool,
    /// Its workflow, and the number of the call there.
    pub(super) step: Option<(usize, usize)>,
    /// It was enqueued as a step.
    pub(super) is_step: bool,
}

/// The history of a workflow.
#[derive(Debug, Clone, Default)]
pub(super) struct Flow {
    /// The number of unfinished tasks of each call.
    calls: Vec<usize>,
    messages: usize,
    /// The number of messages that resume it.
    wakes: usize,
}

/// A lease that was issued at some time.
#[derive(Debug, Clone)]
pub(super) struct Grant {
    pub(super) suspect: bool,
    pub(super) task: usize,
    pub(super) attempt: u32,
    pub(super) worker: usize,
    /// How it was settled, and whether the task was cancelled instead.
    pub(super) settled: Option<(End, bool)>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Model {
    pub(super) now: Ticks,
    /// By number; `None` once the record has expired.
    pub(super) tasks: Vec<Option<Task>>,
    pub(super) grants: Vec<Grant>,
    pub(super) paused: [bool; QUEUES.len()],
    pub(super) stats: [QueueStats; QUEUES.len()],
    pub(super) dead_letters: [Vec<(usize, u32, ErrorKind, Ticks)>; QUEUES.len()],
    events: BTreeMap<usize, Vec<(EventKind, u32)>>,
    made: u64,
    pub(super) idempotency: Vec<Held>,
    pub(super) unique: Vec<Held>,
}

impl Model {
    /// Runs an operation. `actual` is the store's reply: the model follows its choices where they are allowed.
    pub(super) fn call(&mut self, step: &Step, actual: Option<&Answer>) -> Answer {
        self.events.clear();
        match step {
            Step::Enqueue(tasks) => {
                Answer::Enqueued(tasks.iter().map(|(task, new)| self.enqueue(*task, new, false)).collect())
            }
            Step::Claim(request) => self.claim(request, actual),
            Step::Settle(ends) => self.settle_all(ends, actual),
            Step::Call(grant, steps) => Answer::Called(self.call_steps(*grant, steps)),
            Step::Signal(number) => Answer::Signalled(self.signal(*number)),
            Step::Renew { worker, leases, lease } => {
                Answer::Renewed(leases.iter().map(|&grant| self.renew(grant, *worker, *lease)).collect())
            }
            Step::Cancel(task) => Answer::Cancelled(self.cancel(*task)),
            Step::Pause { queue, pause } => {
                let before = std::mem::replace(&mut self.paused[*queue], *pause);
                Answer::Paused(before != *pause)
            }
            Step::Purge(queue) => Answer::Purged(self.purge(*queue)),
            Step::TaskAction(task, action) => self.act(*task, *action),
            Step::Advance(ticks) => {
                self.now += ticks;
                self.forget();
                Answer::Nothing
            }
            Step::Reopen => Answer::Nothing,
        }
    }

    fn enqueue(&mut self, number: usize, new: &New, is_step: bool) -> Reply {
        self.tasks.push(None);
        let now = self.now;
        let due = match new.delay {
            Delay::Now => now,
            Delay::After(delay) => now + delay,
            Delay::At(distance) => now.saturating_add_signed(distance),
        };
        if let Some(reply) = self.task_of_key(number, new, due, is_step) {
            return reply;
        }
        self.made += 1;
        let ready = due <= now;
        let expires = new.ttl.map_or(Ticks::MAX, |ttl| now + ttl);
        let status = if ready { Status::Queued } else { Status::Delayed };
        self.tasks[number] = Some(Task {
            new: new.clone(),
            status,
            attempt: 1,
            attempts: vec![],
            due: due.min(expires),
            expires,
            ttl_start: now,
            forgotten: Ticks::MAX,
            grant: None,
            lease_end: 0,
            reclaimed: false,
            suspect: false,
            cancel_requested: false,
            result: false,
            payload: number,
            place: ready.then_some(self.made),
            settled_by: None,
            lives: (0, 0),
            discarded: false,
            level: new.priority,
            flow: None,
            suspended: false,
            step: None,
            is_step: false,
        });
        *count(&mut self.stats[new.queue], status) += 1;
        self.event(number, EventKind::Queued);
        self.take_keys(number, new);
        Reply::New(number)
    }

    /// Renews the lease if it is the current one and belongs to this worker, even if it has ended.
    fn renew(&mut self, grant: usize, worker: usize, lease: Ticks) -> Renewed {
        if !self.is_current(grant) || self.grants[grant].worker != worker {
            return Renewed::Lost;
        }
        let end = self.now + lease;
        let task = self.task(self.grants[grant].task);
        task.lease_end = end;
        if task.cancel_requested { Renewed::AskedToStop } else { Renewed::Held }
    }

    fn purge(&mut self, queue: usize) -> u64 {
        let waiting = Status::BACKLOG.map(|status| self.of_status(queue, status));
        waiting.concat().into_iter().filter(|&number| self.cancel(number) == Cancelled::Now).count() as u64
    }

    /// The attempt of a workflow calls tasks as one step. Returns those that are new.
    fn call_steps(&mut self, grant: usize, steps: &[(usize, New)]) -> Option<Vec<usize>> {
        if !self.is_current(grant) {
            self.tasks.extend(steps.iter().map(|_| None));
            return None;
        }
        let workflow = self.grants[grant].task;
        let flow = self.task(workflow).flow.get_or_insert_default();
        let call = flow.calls.len();
        flow.calls.push(steps.len());
        let mut new = Vec::new();
        for (number, step) in steps {
            let performed = match self.enqueue(*number, step, true) {
                Reply::New(task) => {
                    new.push(task);
                    Some(task)
                }
                Reply::Existing { task, .. } | Reply::InProgress { task, .. } | Reply::Unique(task) => {
                    self.run_again(task, *number, step)
                }
            };
            match performed {
                Some(task) => {
                    let task = self.task(task);
                    task.step = Some((workflow, call));
                    task.is_step = true;
                }
                None => self.end_step(workflow, call),
            }
        }
        Some(new)
    }

    /// Runs a failed task again with the arguments of a step that has all its keys.
    fn run_again(&mut self, number: usize, payload: usize, step: &New) -> Option<usize> {
        let task = self.tasks[number].as_ref()?;
        let has_failed = task.status.is_terminal() && task.status != Status::Succeeded;
        let keys = |new: &New| (new.key, new.unique.map(|unique| unique.key));
        if !has_failed || keys(&task.new) != keys(step) || self.has_steps(number) || self.other_holder(number).is_some()
        {
            return None;
        }
        let queue = self.task(number).new.queue;
        self.dead_letters[queue].retain(|&(dead, ..)| dead != number);
        self.task(number).payload = payload;
        self.requeue(number);
        Some(number)
    }

    fn signal(&mut self, number: usize) -> bool {
        let is_open = self.tasks[number].as_ref().is_some_and(|task| !task.status.is_terminal());
        if is_open {
            self.task(number).flow.get_or_insert_default();
            self.send(number, true);
        }
        is_open
    }

    /// One of the tasks of a call has ended. The last one resumes the workflow.
    fn end_step(&mut self, workflow: usize, call: usize) {
        let Some(flow) = self.tasks[workflow].as_mut().and_then(|task| task.flow.as_mut()) else { return };
        flow.calls[call] -= 1;
        let is_last = flow.calls[call] == 0;
        self.send(workflow, is_last);
    }

    /// Sends a message to a workflow.
    pub(super) fn send(&mut self, workflow: usize, resumes: bool) {
        let now = self.now;
        let task = self.task(workflow);
        let Some(flow) = &mut task.flow else { return };
        flow.messages += 1;
        flow.wakes += usize::from(resumes);
        if resumes && std::mem::take(&mut task.suspended) {
            task.due = now;
        }
    }

    pub(super) fn wakes(&self, number: usize) -> usize {
        self.tasks[number].as_ref().and_then(|task| task.flow.as_ref()).map_or(0, |flow| flow.wakes)
    }

    /// True for a workflow with unfinished steps.
    pub(super) fn has_steps(&self, workflow: usize) -> bool {
        self.tasks.iter().flatten().any(|task| task.step.is_some_and(|(of, _)| of == workflow))
    }

    /// True for a workflow that may have steps.
    pub(super) fn has_called(&self, number: usize) -> bool {
        let has_called = |task: &Task| task.flow.as_ref().is_some_and(|flow| !flow.calls.is_empty());
        self.tasks[number].as_ref().is_some_and(has_called)
    }

    /// A task becomes ready again. Workflows that have begun start before others.
    pub(super) fn becomes_ready(&mut self, number: usize) {
        let task = self.task(number);
        task.place = None;
        task.level = (task.new.priority + u8::from(task.flow.is_some())).min(9);
    }

    fn cancel(&mut self, number: usize) -> Cancelled {
        let has_called = self.has_called(number);
        let now = self.now;
        let Some(task) = &mut self.tasks[number] else { return Cancelled::NotFound };
        match task.status {
            status if status.is_terminal() => Cancelled::Finished(status),
            status if status == Status::Running || has_called => {
                if !task.cancel_requested && matches!(status, Status::Delayed | Status::Retrying | Status::Waiting) {
                    task.suspended = false;
                    task.due = now;
                }
                task.cancel_requested = true;
                Cancelled::Asked
            }
            _ => {
                task.settled_by = None;
                self.finish(number, Status::Cancelled, Some(WITHDRAWN));
                Cancelled::Now
            }
        }
    }

    /// The task with this number, which must have a record.
    pub(super) fn task(&mut self, number: usize) -> &mut Task {
        self.tasks[number].as_mut().expect("a task that is not forgotten")
    }

    pub(super) fn is_current(&self, grant: usize) -> bool {
        let Grant { task, .. } = self.grants[grant];
        let held = |task: &Task| task.status == Status::Running && task.grant == Some(grant);
        self.tasks[task].as_ref().is_some_and(held)
    }

    /// The numbers of a queue's tasks in one status, in the order of enqueueing.
    pub(super) fn of_status(&self, queue: usize, status: Status) -> Vec<usize> {
        let fits = |task: &Task| task.new.queue == queue && task.status == status;
        (0..self.tasks.len()).filter(|&number| self.tasks[number].as_ref().is_some_and(fits)).collect()
    }

    /// The numbers of all unfinished tasks.
    pub(super) fn unfinished(&self) -> Vec<usize> {
        let open = |task: &Task| !task.status.is_terminal();
        (0..self.tasks.len()).filter(|&number| self.tasks[number].as_ref().is_some_and(open)).collect()
    }

    /// Tasks whose lease has ended and that were not reclaimed yet.
    pub(super) fn lapsed(&self, queue: usize) -> Vec<usize> {
        let mut lapsed = self.of_status(queue, Status::Running);
        lapsed.retain(|&number| self.tasks[number].as_ref().is_some_and(|task| task.lease_end <= self.now));
        lapsed
    }

    pub(super) fn is_overdue(&self, number: usize) -> bool {
        self.tasks[number].as_ref().is_some_and(|task| task.expires <= self.now)
    }

    /// Changes the status of a task, if the table of statuses allows it.
    pub(super) fn change(&mut self, number: usize, to: Status) {
        let is_kept = self.has_called(number) && !to.is_terminal();
        let task = self.task(number);
        let from = task.status;
        let queue = task.new.queue;
        assert!(dtq_tests::TRANSITIONS.contains(&(from, to)), "the model moves a task from {from} to {to}");
        task.status = to;
        task.suspect = false;
        if to != Status::Running && !is_kept {
            task.cancel_requested = false;
        }
        let stats = &mut self.stats[queue];
        *count(stats, from) -= 1;
        *count(stats, to) += 1;
        stats.retries += u64::from(to == Status::Retrying);
    }

    /// Ends a task: attempt, record, dead letter, event.
    pub(super) fn finish(&mut self, number: usize, status: Status, failure: Option<Why>) {
        if let Some(failure) = failure {
            self.note(number, failure);
        }
        self.change(number, status);
        self.event(number, event_of(status));
        self.free_at_end(number, status);
        let now = self.now;
        let task = self.task(number);
        // A requeue of its workflow may need it.
        let is_needed = task.lives.0 > 0 || status != Status::Succeeded && task.flow.is_some();
        let is_kept = status == Status::DeadLettered || task.is_step && is_needed;
        let kept = if is_kept { DEAD_LETTER_RETENTION } else { task.new.retention };
        task.forgotten = now + kept;
        if let (Status::DeadLettered, Some((kind, _))) = (status, failure) {
            let queue = task.new.queue;
            let letter = (number, task.attempt, kind, task.forgotten);
            self.dead_letters[queue].push(letter);
        }
        if let Some((workflow, call)) = self.task(number).step.take() {
            self.end_step(workflow, call);
        }
        self.forget();
    }

    pub(super) fn note(&mut self, number: usize, failure: Why) {
        let task = self.task(number);
        task.attempts.push((task.attempt, failure));
        let surplus = task.attempts.len().saturating_sub(Attempt::MAX_KEPT);
        task.attempts.drain(..surplus);
    }

    pub(super) fn event(&mut self, number: usize, kind: EventKind) {
        let attempt = self.task(number).attempt;
        self.events.entry(number).or_default().push((kind, attempt));
    }

    /// Adds an event for a settlement that did not change the task.
    pub(super) fn absorbed(&mut self, number: usize, attempt: u32) {
        self.events.entry(number).or_default().push((EventKind::DuplicateAbsorbed, attempt));
    }

    fn forget(&mut self) {
        let now = self.now;
        for task in &mut self.tasks {
            task.take_if(|task| task.forgotten <= now);
        }
        for letters in &mut self.dead_letters {
            letters.retain(|&(.., forgotten)| forgotten > now);
        }
    }

    /// The visible state of these tasks and queues after the latest operation.
    pub(super) fn seen(&self, tasks: &[usize]) -> Seen {
        let letters = self.dead_letters.iter().map(|letters| {
            let mut letters: Vec<_> = letters.iter().map(|&(task, attempt, kind, _)| (task, attempt, kind)).collect();
            letters.sort_by_key(|&(task, attempt, _)| (task, attempt));
            letters
        });
        let dead_letters: Vec<_> = letters.collect();
        let mut stats = self.stats.to_vec();
        stats.iter_mut().zip(&dead_letters).for_each(|(stats, listed)| stats.dead_letters = listed.len() as u64);
        Seen {
            tasks: tasks.iter().map(|&number| (number, self.tasks[number].as_ref().map(SeenTask::of))).collect(),
            stats,
            dead_letters,
            events: self.events.clone(),
        }
    }
}

impl SeenTask {
    fn of(task: &Task) -> Self {
        Self {
            status: task.status,
            attempt: task.attempt,
            attempts: task.attempts.iter().map(|&(attempt, (kind, words))| (attempt, kind, words.to_owned())).collect(),
            due: matches!(task.status, Status::Delayed | Status::Retrying | Status::Waiting) && task.due < Ticks::MAX,
            finished: task.status.is_terminal(),
            result: task.result.then(|| RESULT.to_owned()),
            cancel_requested: task.cancel_requested && !task.status.is_terminal(),
            priority: task.new.priority,
            payload: task.payload.to_string(),
            lives: task.lives,
            discarded: task.discarded,
            waits: task.suspended,
            history: task.flow.as_ref().map_or((0, 0), |flow| (flow.calls.len(), flow.messages)),
        }
    }
}

fn event_of(status: Status) -> EventKind {
    match status {
        Status::Succeeded => EventKind::Succeeded,
        Status::DeadLettered => EventKind::DeadLettered,
        Status::Cancelled => EventKind::Cancelled,
        Status::Expired => EventKind::Expired,
        _ => EventKind::Failed,
    }
}

fn count(stats: &mut QueueStats, status: Status) -> &mut u64 {
    match status {
        Status::Delayed => &mut stats.delayed,
        Status::Queued => &mut stats.queued,
        Status::Running => &mut stats.running,
        Status::Retrying => &mut stats.retrying,
        Status::Waiting => &mut stats.waiting,
        Status::Succeeded => &mut stats.succeeded,
        Status::Failed => &mut stats.failed,
        Status::DeadLettered => &mut stats.dead_lettered,
        Status::Cancelled => &mut stats.cancelled,
        Status::Expired => &mut stats.expired,
        other => panic!("the model does not count {other}"),
    }
}
