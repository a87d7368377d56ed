//! The capacity of a worker: how many tasks it may claim.
//!
//! A claim reserves a slot for each task that it may return, so that no task waits after the store has applied its
//! limits. A task frees its slot when its handler ends, so the round trip of its settlement costs no concurrency. The
//! number of unsettled tasks is limited, too: if settlements fail, the worker stops claiming. A hanging function keeps
//! its slot until it returns.
//!
//! To prevent deadlocks, permits are always awaited in this order: plain function, unsettled task, slot.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use dtq_core::store::BATCH;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The permits that a claim loop can use. The claim loops of one pool of slots share them.
#[derive(Debug, Clone)]
pub(crate) struct Capacity {
    running: Arc<Semaphore>,
    unsettled: Arc<Semaphore>,
    /// For the loop that claims only plain functions.
    functions: Option<Arc<Semaphore>>,
    /// True if subscribers use the same slots and threads.
    is_shared: bool,
    /// The number of tasks that can run at the same time.
    size: usize,
    is_for_resumptions: bool,
}

/// Permits for a number of tasks.
#[derive(Debug)]
pub(crate) struct Permits {
    pub(crate) running: RunningPermit,
    pub(crate) unsettled: UnsettledPermit,
    pub(crate) functions: Option<FunctionPermit>,
    /// True if `running` is no slot, because the tasks are resumptions.
    pub(crate) is_resumption: bool,
}

/// The slot of a task from its claim until its handler ends.
pub(crate) type RunningPermit = OwnedSemaphorePermit;

/// The permit of a task from its claim until it is settled.
pub(crate) type UnsettledPermit = OwnedSemaphorePermit;

/// The permit of a plain function until it returns or hangs.
pub(crate) type FunctionPermit = OwnedSemaphorePermit;

impl Capacity {
    /// Creates the capacity for a task in each of `size` slots, and for `finished` tasks that are not settled.
    pub(crate) fn new(slots: Arc<Semaphore>, size: usize, finished: usize) -> Self {
        let unsettled = size.saturating_add(finished).min(Semaphore::MAX_PERMITS);
        Self {
            running: slots,
            unsettled: Arc::new(Semaphore::new(unsettled)),
            functions: None,
            is_shared: false,
            size,
            is_for_resumptions: false,
        }
    }

    /// Creates the capacity for the resumptions of workflows, which use no slots.
    pub(crate) fn for_resumptions() -> Self {
        const MAX_RESUMPTIONS: usize = 64;
        let running = Arc::new(Semaphore::new(MAX_RESUMPTIONS));
        Self { is_for_resumptions: true, ..Self::new(running, MAX_RESUMPTIONS, MAX_RESUMPTIONS) }
    }

    /// Sets whether subscribers use the same slots and threads. A claim then reserves only half of the free ones, so
    /// that a store that does not reply cannot stop the subscribers.
    pub(crate) fn shared(self, is_shared: bool) -> Self {
        Self { is_shared, ..self }
    }

    /// Returns the capacity for tasks that are plain functions: each one also takes a permit of `functions`.
    pub(crate) fn for_functions(&self, functions: Arc<Semaphore>, threads: usize) -> Self {
        Self { size: self.size.min(threads), functions: Some(functions), ..self.clone() }
    }

    /// Returns the sizes of claims while the queues are long: from a quarter to half of the slots, and at most
    /// [`BATCH`]. Several such claims are pending at once, so that tasks run during each round trip. Smaller ones would
    /// cost the store more for each task.
    pub(crate) fn overlapping_claims(&self) -> RangeInclusive<usize> {
        const MIN_SIZE: usize = 8;
        // Pending claims must leave slots for the subscribers, so a second claim starts only if it can reserve a whole
        // batch.
        let min = if self.is_shared { BATCH } else { (self.size / 4).clamp(MIN_SIZE, BATCH) };
        min..=BATCH.min(2 * min)
    }

    fn semaphores(&self) -> impl Iterator<Item = &Arc<Semaphore>> {
        [&self.running, &self.unsettled].into_iter().chain(&self.functions)
    }

    /// Returns the number of tasks that the worker can claim now.
    pub(crate) fn free(&self) -> usize {
        self.share(self.semaphores().map(|permits| permits.available_permits()).min().unwrap_or(0))
    }

    /// Returns how many of the free permits one claim may reserve.
    pub(crate) fn share(&self, free: usize) -> usize {
        if self.is_shared { free.div_ceil(2) } else { free }
    }

    /// Waits for `min` permits, and takes all free ones up to `max`. Cancel safe.
    pub(crate) async fn acquire(&self, min: usize, max: usize) -> Option<Permits> {
        // `try_acquire` can still fail, because functions of other queues may take a permit after the check.
        if self.free() >= min
            && let Some(permits) = self.try_acquire(max)
        {
            return Some(permits);
        }
        // Queue for the permits instead of trying again later, because another claim loop may take all that become
        // free.
        let mut permits = self.wait_for(u32::try_from(min).ok()?).await?;
        // Let other tasks that end now free their permits, too.
        tokio::task::yield_now().await;
        if let Some(more) = self.try_acquire(max.saturating_sub(min)) {
            permits.merge(more);
        }
        Some(permits)
    }

    /// Like [`Self::acquire`], but then waits a moment for the other slots. Short tasks that were claimed together end
    /// together.
    pub(crate) async fn acquire_lingering(&self, max: usize) -> Option<Permits> {
        const LINGER: Duration = Duration::from_millis(1);
        let mut permits = self.acquire(1, max).await?;
        let missing = self.share(self.size).min(max).saturating_sub(permits.count());
        let all = tokio::time::timeout(LINGER, self.wait_for(u32::try_from(missing).ok()?)).await;
        if let Some(more) = all.unwrap_or_else(|_| self.try_acquire(missing)) {
            permits.merge(more);
        }
        Some(permits)
    }

    async fn wait_for(&self, count: u32) -> Option<Permits> {
        let functions = match &self.functions {
            Some(functions) => Some(functions.clone().acquire_many_owned(count).await.ok()?),
            None => None,
        };
        let unsettled = self.unsettled.clone().acquire_many_owned(count).await.ok()?;
        let running = self.running.clone().acquire_many_owned(count).await.ok()?;
        Some(Permits { running, unsettled, functions, is_resumption: self.is_for_resumptions })
    }

    /// Takes the free permits, up to `max`. Returns `None` if there are none.
    pub(crate) fn try_acquire(&self, max: usize) -> Option<Permits> {
        let count = u32::try_from(self.free().min(max)).ok()?;
        if count == 0 {
            return None;
        }
        let try_acquire = |permits: &Arc<Semaphore>| permits.clone().try_acquire_many_owned(count).ok();
        let functions = match &self.functions {
            Some(functions) => Some(try_acquire(functions)?),
            None => None,
        };
        let (running, unsettled) = (try_acquire(&self.running)?, try_acquire(&self.unsettled)?);
        Some(Permits { running, unsettled, functions, is_resumption: self.is_for_resumptions })
    }
}

impl Permits {
    /// Returns the number of tasks that these permits are for.
    pub(crate) fn count(&self) -> usize {
        self.running.num_permits()
    }

    fn merge(&mut self, more: Self) {
        self.running.merge(more.running);
        self.unsettled.merge(more.unsettled);
        self.add_threads(more.functions);
    }

    /// Returns the number of plain functions that these permits are for.
    pub(crate) fn threads(&self) -> usize {
        self.functions.as_ref().map_or(0, FunctionPermit::num_permits)
    }

    /// Adds permits for plain functions.
    pub(crate) fn add_threads(&mut self, more: Option<FunctionPermit>) {
        let Some(more) = more else { return };
        match &mut self.functions {
            Some(functions) => functions.merge(more),
            None => self.functions = Some(more),
        }
    }

    /// Splits off the permits of one task. Returns `None` if none are left.
    pub(crate) fn split(&mut self, needs_thread: bool) -> Option<Self> {
        let running = self.running.split(1)?;
        let unsettled = self.unsettled.split(1)?;
        let functions =
            if needs_thread && let Some(functions) = &mut self.functions { functions.split(1) } else { None };
        Some(Self { running, unsettled, functions, is_resumption: self.is_resumption })
    }
}

/// Frees the permits of settled tasks in one call for each semaphore, so that a claim loop wakes once.
pub(crate) fn free(permits: impl Iterator<Item = UnsettledPermit>) {
    let mut merged: Vec<UnsettledPermit> = Vec::new();
    for permit in permits {
        match merged.iter_mut().find(|all| Arc::ptr_eq(all.semaphore(), permit.semaphore())) {
            Some(all) => all.merge(permit),
            None => merged.push(permit),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn capacity(slots: usize, finished: usize) -> Capacity {
        Capacity::new(Arc::new(Semaphore::new(slots)), slots, finished)
    }

    #[test]
    fn a_claim_leaves_half_of_the_free_slots_to_subscribers() {
        let reserved = |slots| capacity(slots, 0).shared(true).try_acquire(100).unwrap().count();
        assert_eq!([1, 2, 64].map(reserved), [1, 1, 32]);
    }

    #[test]
    fn overlapping_claims_take_a_quarter_to_half_of_the_slots() {
        assert_eq!(
            [1, 64, 10_000].map(|slots| capacity(slots, 0).overlapping_claims()),
            [8..=16, 16..=32, BATCH..=BATCH]
        );
        assert_eq!(capacity(512, 0).for_functions(Arc::new(Semaphore::new(40)), 40).overlapping_claims(), 10..=20);
        assert_eq!(capacity(64, 0).shared(true).overlapping_claims(), BATCH..=BATCH);
    }

    #[test]
    fn a_finished_task_frees_its_slot_and_the_number_of_unsettled_tasks_is_limited() {
        let capacity = capacity(2, 1);
        let mut permits = capacity.try_acquire(5).unwrap();
        assert_eq!((permits.count(), capacity.free()), (2, 0));
        let first = permits.split(false).unwrap().unsettled;
        assert_eq!(capacity.free(), 1, "one task has ended, one runs");
        drop(permits.running);
        let second = permits.unsettled;
        assert_eq!(capacity.free(), 1, "two tasks have ended; one more may be unsettled");
        let third = capacity.try_acquire(5).unwrap().unsettled;
        assert!(capacity.try_acquire(1).is_none(), "nothing runs, but three tasks are unsettled");
        free([first, third].into_iter());
        assert_eq!(capacity.try_acquire(5).unwrap().count(), 2);
        drop(second);
    }

    #[tokio::test]
    async fn a_loop_that_waits_gets_a_permit_although_another_takes_all_free_ones() {
        let capacity = capacity(2, 2);
        let functions = capacity.for_functions(Arc::new(Semaphore::new(1)), 1);
        let all = capacity.try_acquire(2).unwrap();
        let mut pending = Box::pin(functions.acquire(1, 2));
        assert!((&mut pending).now_or_never().is_none());
        drop(all);
        assert_eq!(capacity.try_acquire(2).unwrap().count(), 1);
        assert_eq!(pending.await.unwrap().count(), 1);
    }

    #[tokio::test]
    async fn a_dropped_wait_takes_no_permits() {
        let capacity = capacity(3, 0);
        let mut permits = capacity.acquire(1, 2).await.unwrap();
        assert_eq!(permits.count(), 2);
        assert!(capacity.acquire(2, 3).now_or_never().is_none());
        assert_eq!(capacity.free(), 1);
        let more = capacity.acquire(2, 3);
        drop(permits.split(false));
        assert_eq!(more.await.unwrap().count(), 2);
    }
}
