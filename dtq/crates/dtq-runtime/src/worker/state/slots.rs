//! The slots of a worker. Each slot runs the handler of one task or message at a time. A plain function also needs a
//! permit: by default, there are as many as the machine has cores.
//!
//! A plain function may hang, and still be running after its attempt has ended. Its thread cannot be stopped, so it
//! keeps its slot until it returns, but another function may start in its place. A worker claims nothing while hanging
//! functions use all slots.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dtq_core::internal::boxed;
use dtq_core::internal::simulation::in_process;
use dtq_core::types::{Metadata, QueueName};
use hashlink::LinkedHashMap;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::environment::worker_config::WorkerConfig;
use crate::handler::inline::InlineSlot;
use crate::handler::threads::Threads;
use crate::worker::health::liveness::Liveness;
use crate::worker::health::readiness::LoopMonitor;
use crate::worker::state::capacity::{FunctionPermit, RunningPermit};

/// How long a function may continue after its attempt has ended, before the worker logs that it hangs.
const HANG_THRESHOLD: Duration = Duration::from_secs(1);

/// All slots of a worker.
#[derive(Debug)]
pub(crate) struct SlotPools {
    /// For the subscribers, and for the queues without slots of their own.
    pub(crate) shared: Arc<Slots>,
    own: LinkedHashMap<QueueName, Arc<Slots>>,
}

impl SlotPools {
    pub(crate) fn new(config: &WorkerConfig) -> io::Result<Arc<Self>> {
        let functions = Arc::new(Semaphore::new(config.threads));
        let slots = |count: usize| Slots::new(count.min(Semaphore::MAX_PERMITS), functions.clone());
        let own = config.queue_slots.iter().map(|(queue, count)| Ok((queue.clone(), slots(*count)?)));
        Ok(Arc::new(Self { own: own.collect::<io::Result<_>>()?, shared: slots(config.concurrency)? }))
    }

    /// Returns the slots in which the tasks of a queue run.
    pub(crate) fn of(&self, queue: &QueueName) -> &Arc<Slots> {
        self.own.get(queue).unwrap_or(&self.shared)
    }

    /// Returns the pools that have slots.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Slots>> {
        self.own.values().chain([&self.shared]).filter(|slots| slots.count > 0)
    }

    /// Adds up a number, such as [`Slots::taken`], over all pools.
    pub(crate) fn sum(&self, number: fn(&Slots) -> usize) -> usize {
        self.all().map(|slots| number(slots)).fold(0, usize::saturating_add)
    }
}

/// Slots that the same queues share.
#[derive(Debug)]
pub(crate) struct Slots {
    count: usize,
    /// Permits for slots. A pending claim reserves those that its tasks may need.
    pub(crate) free: Arc<Semaphore>,
    /// The number of slots that run a handler.
    busy: AtomicUsize,
    /// How many of those handlers are plain functions.
    busy_threads: AtomicUsize,
    /// Permits for plain functions, which all pools share.
    pub(crate) functions: Arc<Semaphore>,
    /// The number of slots that hanging functions use.
    hanging: watch::Sender<usize>,
    /// Threads for plain functions, one for each slot, because a hanging function keeps its thread.
    pub(crate) threads: Threads,
}

/// A slot that runs a handler.
#[derive(Debug)]
pub(crate) struct Slot<'a> {
    permit: RunningPermit,
    _function: Option<(Busy<'a>, FunctionPermit)>,
    _busy: Busy<'a>,
}

/// A slot that passes from one inline step to the next, and counts as busy in between.
struct OwnedSlot {
    slots: Arc<Slots>,
    _permit: RunningPermit,
}

impl Drop for OwnedSlot {
    fn drop(&mut self) {
        self.slots.busy.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a slot or a thread as busy until it is dropped.
#[derive(Debug)]
struct Busy<'a>(&'a AtomicUsize);

impl<'a> Busy<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Slots {
    fn new(count: usize, functions: Arc<Semaphore>) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            count,
            free: Arc::new(Semaphore::new(count)),
            busy: AtomicUsize::new(0),
            busy_threads: AtomicUsize::new(0),
            functions,
            hanging: watch::Sender::new(0),
            threads: Threads::new(count.max(1))?,
        }))
    }

    /// Returns the number of slots.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Returns the number of used slots.
    pub(crate) fn taken(&self) -> usize {
        (self.busy.load(Ordering::Relaxed) + self.hanging()).min(self.count)
    }

    /// Returns the number of plain functions that run and do not hang.
    pub(crate) fn busy_threads(&self) -> usize {
        self.busy_threads.load(Ordering::Relaxed)
    }

    /// The number of slots that hanging functions use.
    pub(crate) fn hanging(&self) -> usize {
        *self.hanging.borrow()
    }

    /// Waits for a free slot and takes it, for a message or a batch. Returns `None` if hanging functions use all slots.
    pub(crate) async fn acquire(&self, for_function: bool) -> Option<Slot<'_>> {
        let acquire = async {
            let function = if for_function { Some(self.functions.clone().acquire_owned().await.ok()?) } else { None };
            let permit = self.free.clone().acquire_owned().await.ok()?;
            self.occupy(permit, for_function, function)
        };
        tokio::select! {
            biased;
            slot = acquire => slot,
            () = self.wait_until_all_hang() => None,
        }
    }

    /// Occupies a reserved slot. Returns `None` if a plain function has no `function` permit, and none is free.
    pub(crate) fn occupy(
        &self,
        permit: RunningPermit,
        for_function: bool,
        function: Option<FunctionPermit>,
    ) -> Option<Slot<'_>> {
        let function = match function {
            None if for_function => Some(self.functions.clone().try_acquire_owned().ok()?),
            function => function,
        };
        let function = function.map(|permit| (Busy::new(&self.busy_threads), permit));
        Some(Slot { permit, _function: function, _busy: Busy::new(&self.busy) })
    }

    /// Occupies a reserved slot for inline steps.
    pub(crate) fn occupy_inline(self: &Arc<Self>, permit: RunningPermit) -> InlineSlot {
        self.busy.fetch_add(1, Ordering::Relaxed);
        Box::new(OwnedSlot { slots: self.clone(), _permit: permit })
    }

    /// Takes a slot for inline steps, unless all are busy. Pending claims reserve the free ones, so this may have to
    /// wait for their replies, for up to `patience`.
    pub(crate) async fn acquire_unless_busy(self: &Arc<Self>, patience: Duration) -> Option<InlineSlot> {
        if self.taken() >= self.count {
            return None;
        }
        let permit = tokio::time::timeout(patience, self.free.clone().acquire_owned()).await.ok()?.ok()?;
        Some(self.occupy_inline(permit))
    }

    /// Waits until a slot is free, and returns the number of free slots. Takes none.
    #[cfg(feature = "subscribers")]
    pub(crate) async fn wait_for_free(&self) -> usize {
        drop(self.free.acquire().await);
        self.free.available_permits()
    }

    /// Waits until hanging functions use all slots.
    async fn wait_until_all_hang(&self) {
        let _ = self.hanging.subscribe().wait_for(|&hanging| hanging >= self.count).await;
    }

    /// Waits while hanging functions use all slots.
    async fn wait_until_usable(&self) {
        if self.hanging() >= self.count {
            let _ = self.hanging.subscribe().wait_for(|&hanging| hanging < self.count).await;
        }
    }

    /// Makes the worker not ready, and later stalled, while hanging functions use all slots.
    pub(crate) async fn watch(&self, monitor: LoopMonitor, liveness: &Liveness) {
        loop {
            monitor.call_succeeded();
            self.wait_until_all_hang().await;
            // To the monitor and the liveness check, this wait looks like a store call that does not return.
            monitor.call_started(Instant::now());
            let _pending = liveness.expect_within("free a slot from hanging functions", Duration::ZERO);
            self.wait_until_usable().await;
        }
    }

    /// Keeps the slot of a hanging function until `returned` fires.
    pub(crate) fn keep_while_hanging(
        self: &Arc<Self>,
        Slot { permit, .. }: Slot<'_>,
        returned: CancellationToken,
        function: String,
        id: String,
        metadata: Metadata,
    ) {
        self.hanging.send_modify(|hanging| *hanging += 1);
        let this = self.clone();
        tokio::spawn(in_process(boxed(async move {
            if tokio::time::timeout(HANG_THRESHOLD, returned.cancelled()).await.is_err() {
                tracing::warn!(
                    id,
                    function,
                    hanging = this.hanging(),
                    slots = this.count,
                    meta = metadata.log_field(),
                    "function is hanging: it is still running after its attempt ended, and keeps its slot until it \
                     returns"
                );
                returned.cancelled().await;
                tracing::info!(
                    id,
                    function,
                    meta = metadata.log_field(),
                    "hanging function returned; its slot is free"
                );
            }
            this.hanging.send_modify(|hanging| *hanging -= 1);
            drop(permit);
        })));
    }
}
