//! The model's `claim`.

use std::cmp::Reverse;

use dtq::store::ClaimKind;
use dtq::types::Status;
use dtq::types::event::EventKind;

use super::answers::{Answer, Delivered, LOST, WITHDRAWN};
use super::operations::{ClaimRequest, End, Ticks};
use super::pure::{Grant, Model};

impl Model {
    /// Promotes, reclaims and delivers tasks, in the order of the store's reply if the contract allows it.
    pub(super) fn claim(&mut self, request: &ClaimRequest, actual: Option<&Answer>) -> Answer {
        let actual = match actual {
            Some(Answer::Claimed { delivered, .. }) => delivered.iter().map(|delivery| delivery.task).collect(),
            _ => vec![],
        };
        if request.kind == ClaimKind::Resumptions {
            return self.claim_resumptions(request, &actual);
        }
        if self.paused[request.queue] {
            return Answer::Claimed { delivered: vec![], more: false, later: false, paused: true };
        }
        self.expire_ready(request.queue);
        self.promote(request.queue);
        let mut lost = self.fail_exhausted(request.queue);
        lost.retain(|&number| !self.set_aside(number));
        let suspect = self.choose_suspect(request, &actual);
        let mut delivered = Vec::from_iter(suspect.map(|task| self.grant(task, request, true)));
        let actual = actual.get(delivered.len()..).unwrap_or_default();

        let taken = actual.get(..lost.len()).filter(|actual| same_set(actual, &lost)).map_or(lost, <[usize]>::to_vec);
        let ready = self.ready(request.queue);
        let room = request.max - delivered.len() - taken.len();
        let rest = actual.get(taken.len()..).unwrap_or_default();
        let fits = rest.len() == room.min(ready.len()) && self.is_fair(rest, &ready);
        let chosen = if fits { rest.to_vec() } else { ready.iter().copied().take(room).collect() };

        delivered.extend(taken.into_iter().map(|task| self.take_over(task, request)));
        delivered.extend(chosen.iter().map(|&task| self.grant(task, request, false)));
        let waiting = [Status::Delayed, Status::Retrying, Status::Waiting]
            .map(|status| self.of_status(request.queue, status))
            .concat();
        let later = waiting.into_iter().any(|number| self.task(number).due < Ticks::MAX)
            || !self.expiring(request.queue).is_empty();
        Answer::Claimed { delivered, more: ready.len() > chosen.len(), later, paused: false }
    }

    /// Returns the queued tasks to which a time to live applies.
    fn expiring(&mut self, queue: usize) -> Vec<usize> {
        let mut tasks = self.of_status(queue, Status::Queued);
        tasks.retain(|&number| {
            let task = self.task(number);
            task.expires < Ticks::MAX && !task.reclaimed && !task.has_started()
        });
        tasks
    }

    fn expire_ready(&mut self, queue: usize) {
        for number in self.expiring(queue) {
            if self.is_overdue(number) {
                self.task(number).settled_by = None;
                self.finish(number, Status::Expired, None);
            }
        }
    }

    fn promote(&mut self, queue: usize) {
        // A workflow that is resumed by a step that expires here is promoted by the next claim.
        for status in [Status::Waiting, Status::Delayed, Status::Retrying] {
            for number in self.of_status(queue, status) {
                if self.task(number).due <= self.now {
                    self.promote_task(number);
                }
            }
        }
    }

    /// Makes a task ready, unless it expires.
    pub(super) fn promote_task(&mut self, number: usize) {
        let task = self.task(number);
        let is_retry = task.status == Status::Retrying;
        task.settled_by = None;
        if self.is_overdue(number) {
            return self.finish(number, Status::Expired, None);
        }
        if self.has_predecessor(number) {
            let task = self.task(number);
            task.due = task.expires;
            return self.change(number, Status::Waiting);
        }

        self.change(number, Status::Queued);
        self.becomes_ready(number);
        let task = self.task(number);
        task.attempt += u32::from(is_retry);
        task.suspended = false;
        self.event(number, if is_retry { EventKind::Retried } else { EventKind::Queued });
    }

    /// Ends the lost tasks without attempts left, and returns the others.
    fn fail_exhausted(&mut self, queue: usize) -> Vec<usize> {
        let mut lost = self.lapsed(queue);
        lost.retain(|&number| {
            // A workflow cancels its steps first.
            let may_go_on = self.has_started(number);
            let task = self.task(number);
            task.crashes += 1;
            let asked = task.cancel_requested && !may_go_on;
            let last = !task.has_started() && task.attempt >= task.new.max_attempts;
            let dead_letter = task.new.dead_letter;
            if asked {
                self.finish(number, Status::Cancelled, Some(WITHDRAWN));
            } else if self.supersede(number, End::Fail, Some(LOST)) {
                return false;
            } else if last {
                let status = if dead_letter { Status::DeadLettered } else { Status::Failed };
                self.finish(number, status, Some(LOST));
            }
            !asked && !last
        });
        lost
    }

    /// Makes a lost task a suspect if it was reclaimed before or has one attempt left, and any other started workflow a
    /// resumption. Returns whether it did.
    fn set_aside(&mut self, number: usize) -> bool {
        let task = self.task(number);
        let is_suspect = task.reclaimed || !task.has_started() && task.attempt + 1 == task.new.max_attempts;
        if !is_suspect && !task.has_started() {
            return false;
        }
        self.lose_attempt(number);
        self.change(number, Status::Queued);
        self.becomes_ready(number);
        let task = self.task(number);
        task.suspect = is_suspect;
        task.reclaimed = true;
        true
    }

    /// Returns the suspect that a claim delivers. The order of suspects is not defined.
    fn choose_suspect(&mut self, request: &ClaimRequest, actual: &[usize]) -> Option<usize> {
        let mut suspects = self.of_status(request.queue, Status::Queued);
        suspects.retain(|&number| request.accepts_suspect() && self.task(number).suspect);
        actual.first().filter(|first| suspects.contains(first)).or(suspects.first()).copied()
    }

    /// The ready tasks in order, without suspects and resumptions. Expires those past their time to live.
    fn ready(&mut self, queue: usize) -> Vec<usize> {
        let mut ready = self.of_status(queue, Status::Queued);
        ready.retain(|&number| !self.task(number).suspect && !self.has_started(number));
        ready.retain(|&number| {
            let overdue = self.is_overdue(number);
            if overdue {
                self.task(number).settled_by = None;
                self.finish(number, Status::Expired, None);
            }
            !overdue
        });
        ready.sort_by_key(|&number| self.rank(number));
        ready
    }

    /// True when these tasks are ready and ordered by priority. The steps of one priority that were ready when they
    /// were enqueued must be in that order, and so must its other tasks.
    fn is_fair(&self, chosen: &[usize], ready: &[usize]) -> bool {
        let mut distinct = chosen.to_vec();
        distinct.sort_unstable();
        distinct.dedup();
        if distinct.len() != chosen.len() || chosen.iter().any(|number| !ready.contains(number)) {
            return false;
        }
        // Tasks that were skipped come after all delivered ones.
        let mut order = chosen.to_vec();
        order.extend(ready.iter().filter(|number| !chosen.contains(number)));
        let in_bands = order.is_sorted_by_key(|&number| self.rank(number).0);
        order.retain(|&number| self.rank(number).1.is_some());
        let is_step = |&number: &usize| self.tasks[number].as_ref().is_some_and(|task| task.parent.is_some());
        let (steps, others): (Vec<_>, Vec<_>) = order.into_iter().partition(is_step);
        in_bands && [steps, others].iter().all(|kind| kind.is_sorted_by_key(|&number| self.rank(number)))
    }

    /// Its priority, and its place there if the order is defined.
    fn rank(&self, number: usize) -> (Reverse<u8>, Option<u64>) {
        let task = self.tasks[number].as_ref().expect("a task that is not forgotten");
        (Reverse(task.new.priority), task.place)
    }

    fn lose_attempt(&mut self, number: usize) {
        self.note(number, LOST);
        self.event(number, EventKind::Reclaimed);
        self.task(number).attempt += 1;
    }

    fn take_over(&mut self, number: usize, request: &ClaimRequest) -> Delivered {
        self.lose_attempt(number);
        self.grant(number, request, true)
    }

    pub(super) fn grant(&mut self, number: usize, request: &ClaimRequest, reclaimed: bool) -> Delivered {
        let suspect = self.task(number).suspect;
        self.change(number, Status::Running);
        self.event(number, EventKind::Started);
        let grant = self.grants.len();
        let end = self.now + request.lease;
        let task = self.task(number);
        task.grant = Some(grant);
        task.lease_end = end;
        task.reclaimed = reclaimed;
        task.settled_by = None;
        let attempt = task.attempt;
        self.grants.push(Grant { task: number, attempt, worker: request.worker, suspect, settled: None });
        Delivered { task: number, attempt, reclaimed }
    }
}

fn same_set(one: &[usize], other: &[usize]) -> bool {
    let sorted = |numbers: &[usize]| {
        let mut numbers = numbers.to_vec();
        numbers.sort_unstable();
        numbers
    };
    sorted(one) == sorted(other)
}
