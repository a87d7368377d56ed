//! Plain functions in queues that also have async tasks.
//!
//! A claim reserves the free threads, and the store skips the plain functions for which there is none. They stay in
//! their queue, where other workers can claim them. The claim loop then requests a thread, and claims again when it has
//! one.

use std::sync::Arc;

use dtq_core::store::{ClaimKind, Quota};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone};
use tokio::sync::Semaphore;

use crate::registry::Registry;
use crate::task::definition::TaskDef;
use crate::worker::state::capacity::{Capacity, FunctionPermit, Permits};

/// Returns true if a task needs a thread as soon as it is claimed. A batch takes its thread when it starts.
pub(super) fn needs_thread(def: &TaskDef) -> bool {
    def.blocking && def.batch.is_none()
}

/// The plain functions of a worker. A call can enqueue them in any queue.
pub(super) struct Functions {
    threads: Arc<Semaphore>,
    /// Their names and aliases.
    pub(super) names: Arc<[String]>,
    /// The names and aliases of those without the `batch` option.
    without_batches: Arc<[String]>,
}

impl Functions {
    /// Returns the functions that claims of this kind can deliver.
    pub(super) fn new(kind: ClaimKind, registry: &Registry, threads: Arc<Semaphore>) -> Self {
        let names = |selects: fn(&TaskDef) -> bool| -> Arc<[String]> {
            if kind != ClaimKind::Tasks {
                return Arc::default();
            }
            let names = registry.all_names().filter(|name| registry.get(name).is_some_and(|task| selects(&task.def)));
            names.map(str::to_owned).collect()
        };
        Self { threads, names: names(|def| def.blocking), without_batches: names(needs_thread) }
    }

    /// Adds the requested thread and the free ones to `permits`, up to one for each task.
    pub(super) fn reserve(&self, permits: &mut Permits, request: &mut ThreadRequest, capacity: &Capacity) {
        if self.names.is_empty() {
            return;
        }
        permits.add_threads(request.take());
        let missing = permits.count().saturating_sub(permits.threads());
        let count = capacity.share(self.threads.available_permits()).min(missing);
        let free = u32::try_from(count).ok().and_then(|count| self.threads.clone().try_acquire_many_owned(count).ok());
        permits.add_threads(free);
    }

    /// Returns the quota for a claim with these permits; `None` if all its tasks may be plain functions.
    pub(super) fn quota(&self, permits: &Permits) -> Option<Quota> {
        let threads = permits.threads();
        // The tasks of a batch share one thread, so the quota usually ignores them. They are skipped only while no
        // thread is free, because batches that are collected meanwhile would start together.
        let names = if threads == 0 { &self.names } else { &self.without_batches };
        if threads >= permits.count() || names.is_empty() {
            return None;
        }
        Some(Quota { names: names.clone(), max: threads })
    }

    /// Returns a request that is not started.
    pub(super) fn request(&self) -> ThreadRequest {
        ThreadRequest { threads: self.threads.clone(), permit: MaybeDone::Gone }
    }
}

/// The request of a claim loop for one thread. It keeps its place among the other requests while the loop claims async
/// tasks, so that other queues and subscribers cannot starve the loop's functions.
pub(super) struct ThreadRequest {
    threads: Arc<Semaphore>,
    /// `Gone` until the request is started, `Future` while it is pending, and `Done` once it is granted.
    permit: MaybeDone<BoxFuture<'static, Option<FunctionPermit>>>,
}

impl ThreadRequest {
    pub(super) fn is_started(&self) -> bool {
        !matches!(self.permit, MaybeDone::Gone)
    }

    /// Starts the request, unless it is started. It takes its place when it is first polled.
    pub(super) fn start(&mut self) {
        if !self.is_started() {
            self.permit = MaybeDone::Future(self.threads.clone().acquire_owned().map(Result::ok).boxed());
        }
    }

    /// Waits until the request is granted, or forever if it is not started. Cancel safe.
    pub(super) async fn granted(&mut self) {
        if self.is_started() { (&mut self.permit).await } else { std::future::pending().await }
    }

    /// Ends the request and returns its thread, if it is granted.
    fn take(&mut self) -> Option<FunctionPermit> {
        self.granted().now_or_never()?;
        std::pin::Pin::new(&mut self.permit).take_output()?
    }
}
