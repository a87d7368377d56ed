//! Chooses the tasks of a claim, in the order that `TaskStore::claim` states. It reads a window of candidates at a
//! time.
//!
//! The [kinds](Kind) of task at a priority share its slots. Tasks with a group come from the round-robin. Tasks without
//! one come from the lanes of their names and from the unparked tasks, merged in the order of their places.
//!
//! A *skip* is a candidate that the claim parks or ends instead of starting it. Skips are bounded, so that a claim
//! never holds the write lock for long.

use std::ops::RangeInclusive;

use dtq_core::store::BATCH;
use dtq_core::types::Priority;

use super::deliveries::{Deliveries, first_queued};
use super::transitions::TaskEnd;
use crate::database::job::MAX_BYTES;
use crate::errors::JobResult;
use crate::limits::eligible::{Round, TaskLimits};
use crate::limits::parked::Candidate;
use crate::task_format::{BEGUN, PARKED, SEQUENCE_MASK, place, priority_of};
use crate::transaction::QueueTxn;

/// Starts ready tasks until the claim is full. Parks or ends a bounded number of tasks on the way.
pub(super) fn run(txn: &mut QueueTxn<'_>, claimed: &mut Deliveries<'_>) -> JobResult<()> {
    let mut limits = limits_of(txn)?;
    if limits.catch_up(txn)? {
        limits = limits_of(txn)?;
    }
    let mut shared: Vec<_> = limits.group_priorities().into_iter().map(|priority| (priority, Kind::Grouped)).collect();
    let begun = txn.queue.first_of_each_kind(txn.conn)?.into_iter().filter(|(key, _)| key & BEGUN != 0);
    shared.extend(begun.map(|(key, _)| (priority_of(key & !PARKED), Kind::Begun)));
    shared.sort_by_key(|&(priority, kind)| (place(priority, 0), kind));
    shared.dedup();

    let mut selection = Selection { limits, claimed, skips_left: BATCH, unparked: Unparked::default() };
    for of_priority in shared.chunk_by(|one, other| one.0 == other.0) {
        let priority = of_priority[0].0;
        selection.start_ungrouped(txn, 0..=place(priority, 0) - 1)?;
        if selection.skips_left == 0 || selection.claimed.free_slots() == 0 {
            break;
        }
        let kinds: Vec<_> = of_priority.iter().map(|&(_, kind)| kind).chain([Kind::Other]).collect();
        selection.share_slots(txn, priority, &kinds)?;
    }
    let is_drained = selection.start_ungrouped(txn, 0..=PARKED - 1)?;
    selection.claimed.more |= !is_drained;
    selection.report_parked(txn)
}

/// The tasks of a priority that have their own order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Grouped,
    Begun,
    Other,
}

/// A buffer of the first ready tasks in a range of places that are in no lane.
#[derive(Default)]
struct Unparked {
    tasks: Vec<Candidate>,
    /// True if the buffer contains all such tasks.
    is_complete: bool,
}

impl Unparked {
    /// Takes at least `count` tasks, or all.
    fn take(&mut self, txn: &QueueTxn<'_>, places: RangeInclusive<i64>, count: usize) -> JobResult<Vec<Candidate>> {
        if self.tasks.len() < count && !self.is_complete {
            self.tasks = first_queued(txn, places, count)?;
            self.is_complete = self.tasks.len() < count;
        }
        Ok(std::mem::take(&mut self.tasks))
    }

    /// Takes back tasks that were not used.
    fn restore(&mut self, tasks: impl Iterator<Item = Candidate>) {
        self.tasks.splice(..0, tasks.filter(|task| !task.head.is_parked()));
    }
}

fn limits_of(txn: &QueueTxn<'_>) -> JobResult<TaskLimits> {
    if txn.queue.state.by_name {
        TaskLimits::load(txn.conn, txn.now, txn.queue)
    } else {
        Ok(TaskLimits::without_names(txn.now, txn.queue))
    }
}

struct Selection<'a, 'b> {
    claimed: &'a mut Deliveries<'b>,
    limits: TaskLimits,
    /// How many more tasks the claim may park or end.
    skips_left: usize,
    unparked: Unparked,
}

impl Selection<'_, '_> {
    /// Splits the slots of a priority between two *sides*: the first of `kinds`, and the rest of them, which split
    /// their share in the same way. One side gets its share, then the other side takes what it can, and the first gets
    /// the rest.
    fn share_slots(&mut self, txn: &mut QueueTxn<'_>, priority: Priority, kinds: &[Kind]) -> JobResult<()> {
        let at = |sequence| place(priority, sequence);
        let (cycle, shift) = match kinds {
            [Kind::Grouped] => return self.start_grouped(txn, priority),
            [Kind::Begun] => return self.start_ungrouped(txn, at(BEGUN)..=at(SEQUENCE_MASK)).map(drop),
            [Kind::Other] => return self.start_ungrouped(txn, 0..=at(BEGUN - 1)).map(drop),
            [Kind::Begun, ..] => (8, 10 + 3 * priority.level()),
            _ => (2, priority.level()),
        };
        let turn = usize::from((txn.queue.state.turns >> shift).to_le_bytes()[0]) % cycle;
        let slots = self.claimed.free_slots();
        let share_of_rest = (slots + turn) / cycle;
        let (own, rest) = kinds.split_at(1);
        let (first, second, reserved, change) = if turn + 1 < cycle {
            (own, rest, share_of_rest, 1)
        } else {
            (rest, own, slots - share_of_rest, -(turn as i64))
        };
        let has_ungrouped = self.limits.has_parked_without_group() || txn.queue.has_queued(txn.conn, 0..=PARKED - 1)?;
        let reserved = if has_ungrouped { reserved } else { 0 };
        self.claimed.max -= reserved;
        self.share_slots(txn, priority, first)?;
        self.claimed.max += reserved;
        if self.claimed.free_slots() < slots {
            txn.queue.state.turns += change << shift;
        }

        // Many tasks to park or to end on one side must not delay the other.
        let skips_left = std::mem::replace(&mut self.skips_left, BATCH);
        self.share_slots(txn, priority, second)?;
        self.skips_left = self.skips_left.min(skips_left);
        self.share_slots(txn, priority, first)
    }

    fn start_grouped(&mut self, txn: &mut QueueTxn<'_>, priority: Priority) -> JobResult<()> {
        while self.claimed.free_slots() > 0 && self.skips_left > 0 {
            let claimed = &*self.claimed;
            let is_skipped = |name: &str| claimed.skips(name);
            let Round { tasks, deferred } =
                self.limits.next_round(txn, priority, claimed.free_slots(), &claimed.claim.worker, &is_skipped)?;
            let has_no_groups = tasks.is_empty() && deferred == 0;
            if has_no_groups || !self.start_each(txn, tasks)? {
                break;
            }
            self.skips_left = self.skips_left.saturating_sub(deferred);
        }
        Ok(())
    }

    /// Starts the tasks without a group in a range of places. Returns false if the claim is full before that is done.
    fn start_ungrouped(&mut self, txn: &mut QueueTxn<'_>, places: RangeInclusive<i64>) -> JobResult<bool> {
        self.unparked = Unparked::default();
        loop {
            // One more than fits, to find out whether more tasks are ready. After skipping some, more are likely to
            // follow.
            let expected_skips = self.skips_left.min(BATCH - self.skips_left);
            let wanted = self.claimed.free_slots() + 1 + expected_skips;
            let mut window = self.limits.first_parked(txn.conn, &places, wanted, &|name| self.claimed.skips(name))?;
            window.extend(self.unparked.take(txn, places.clone(), wanted)?);
            window.sort_by_key(|task| task.head.place());
            self.unparked.restore(window.drain(wanted.min(window.len())..));

            let is_last = window.len() < wanted;
            let skips_before = self.skips_left;
            if !self.start_each(txn, window)? {
                return Ok(false);
            }
            if is_last && self.skips_left == skips_before {
                return Ok(true);
            }
        }
    }

    /// Starts, ends or parks the tasks of a window. Returns false if the claim is full before that is done.
    fn start_each(&mut self, txn: &mut QueueTxn<'_>, window: Vec<Candidate>) -> JobResult<bool> {
        let mut window = window.into_iter();
        let mut unused = None;
        let mut has_ended = false;
        for task in window.by_ref() {
            let Candidate { head, body } = &task;
            let end = TaskEnd::before_start(head, body, txn.now);
            let is_skipped = self.claimed.skips(&body.name);
            let may_start = !is_skipped && self.limits.may_start(txn.conn, &task)?;
            let stays_parked = !may_start && head.is_parked();
            let lacks_slot = end.is_none() && !stays_parked && self.claimed.free_slots() == 0;
            if self.skips_left == 0 || lacks_slot {
                unused = Some(task);
                break;
            }

            // A large task counts as several skips, which limits their bytes too.
            let skip_cost = (head.size() / (MAX_BYTES / BATCH)).clamp(1, self.skips_left);
            match end {
                Some(end) => {
                    has_ended = true;
                    self.skips_left -= skip_cost;
                    txn.finish(head, &end)?;
                    // An ended task does not use the turn of its group, unless so many have ended that others would
                    // wait.
                    if self.skips_left == 0 {
                        self.limits.end_turn(txn, &task)?;
                    }
                }
                None if stays_parked => {}
                None if may_start => self.start(txn, task)?,
                None => {
                    self.skips_left -= skip_cost;
                    txn.park(&task)?;
                    if is_skipped {
                        txn.add_name(&body.name)?;
                    }
                }
            }
        }

        let is_done = unused.is_none();
        self.unparked.restore(unused.into_iter().chain(window));
        if has_ended {
            // The end of a task can make others ready.
            txn.start_followers()?;
            self.unparked = Unparked::default();
        }
        Ok(is_done)
    }

    fn start(&mut self, txn: &mut QueueTxn<'_>, task: Candidate) -> JobResult<()> {
        if task.head.is_parked() {
            txn.leave_lane(&task.head, &task.body.name, task.body.group.as_deref())?;
        }
        self.limits.count_start(txn, &task.body, task.head.priority, &self.claimed.claim.worker)?;
        self.claimed.grant(txn, &task.head, task.body)
    }

    /// Tells the worker when the tasks that are still parked may start.
    fn report_parked(self, txn: &mut QueueTxn<'_>) -> JobResult<()> {
        let Self { claimed, limits, skips_left, .. } = self;
        // Skips have changed the lanes since the limits were read.
        let limits = if skips_left < BATCH { limits_of(txn)? } else { limits };
        // Each closure names the tasks that `next_start` ignores.
        claimed.over_quota = limits.next_start(txn.conn, &|name| !claimed.exceeds_quota(name))?.is_some();
        if limits.next_start(txn.conn, &|name| !claimed.skips(name))?.is_some() {
            // This worker may have received the notification for a task that only others can run.
            txn.queue.wakes.all();
        }
        match limits.next_start(txn.conn, &|name| claimed.skips(name))? {
            Some(time) if time <= txn.now => claimed.more = true,
            Some(time) if !claimed.more => {
                claimed.record_next_start(Some(time));
                // Waiting calls learn of the time.
                txn.queue.wakes.all();
            }
            None if txn.queue.state.by_name && limits.are_unused() => txn.end_limits()?,
            _ => {}
        }
        Ok(())
    }
}
