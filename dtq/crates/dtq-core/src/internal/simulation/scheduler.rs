//! Lets the seed decide in which order woken tasks run.
//!
//! Tokio runs tasks in the order in which they were woken, and that order is not repeatable: a `watch` channel, for
//! example, wakes its receivers by a random number that no seed controls.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};

use tokio::sync::Notify;

use crate::internal::lock;

/// Identifies a task within a simulation.
pub(super) type TaskNumber = u64;

#[derive(Default)]
pub(super) struct Scheduler {
    next_number: AtomicU64,
    woken: Mutex<BTreeMap<TaskNumber, Waker>>,
    has_woken: Notify,
}

impl Scheduler {
    /// Starts a scheduler on the current runtime.
    pub(super) fn start() -> Arc<Self> {
        let scheduler = Arc::new(Self::default());
        tokio::spawn(scheduler.clone().run());
        scheduler
    }

    pub(super) fn next_number(&self) -> TaskNumber {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a waker that passes through this scheduler on its way to `target`.
    pub(super) fn waker(self: &Arc<Self>, task: TaskNumber, target: Waker) -> Waker {
        Arc::new(ScheduledWaker { scheduler: self.clone(), task, target }).into()
    }

    async fn run(self: Arc<Self>) {
        loop {
            self.has_woken.notified().await;
            let mut woken: Vec<_> = std::mem::take(&mut *lock(&self.woken)).into_values().collect();
            fastrand::shuffle(&mut woken);
            woken.into_iter().for_each(Waker::wake);
        }
    }
}

struct ScheduledWaker {
    scheduler: Arc<Scheduler>,
    task: TaskNumber,
    target: Waker,
}

impl Wake for ScheduledWaker {
    fn wake(self: Arc<Self>) {
        lock(&self.scheduler.woken).insert(self.task, self.target.clone());
        self.scheduler.has_woken.notify_one();
    }
}
