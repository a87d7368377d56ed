//! A worker without free slots still checks its queues, by claiming zero tasks. That promotes due tasks, starts the
//! runs of due schedules, and notifies another worker if tasks are ready.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dtq_core::internal::{boxed, join_boxed};
use dtq_core::store::DueSchedule;
use futures_util::future::BoxFuture;

use super::queue::{Queue, SCHEDULE_INTERVAL};
use super::round::ClaimOptions;
use super::{ClaimLoop, schedule_runs};

/// The minimum time between two passes over the queues, so that those that are due at about the same time share a
/// lookup.
const MIN_PAUSE: Duration = Duration::from_millis(100);

/// The time between two checks while due tasks are left.
const PROMOTION_PAUSE: Duration = Duration::from_millis(1);

impl ClaimLoop {
    /// Checks the schedules of the queues that the claim loop has not reached lately, for example because there is no
    /// capacity, and promotes the due tasks that a claim has left.
    pub(super) async fn watch_due_work(&self) {
        loop {
            let positions = 0..self.queues.len();
            let overdue: Vec<_> = positions.filter(|&position| self.queues[position].take_schedule_check()).collect();
            if !overdue.is_empty() && !self.idle.load(Ordering::Relaxed) {
                let lacks_threads = false;
                let next_work = self.look_up(overdue, lacks_threads).await;
                let with_work = next_work.into_iter().filter(|(_, time)| *time == Some(Duration::ZERO));
                self.check_all(with_work.map(|(position, _)| position).collect()).await;
            }

            // A claim promotes only the first due tasks, and one with a high priority may be behind them.
            let with_due_tasks: Vec<_> =
                (0..self.queues.len()).filter(|&position| self.queues[position].take_due_tasks()).collect();
            if !with_due_tasks.is_empty() {
                self.check_all(with_due_tasks).await;
                tokio::time::sleep(PROMOTION_PAUSE).await;
                continue;
            }
            // A round may find the first schedule of a queue meanwhile, which shortens its interval.
            let next = self.queues.iter().map(Queue::next_schedule_check).fold(SCHEDULE_INTERVAL, Duration::min);
            tokio::time::sleep(next.max(MIN_PAUSE)).await;
        }
    }

    /// Checks the queues at these positions.
    pub(super) fn check_all(&self, positions: Vec<usize>) -> BoxFuture<'_, ()> {
        boxed(async move {
            let check = |position: usize| self.check(&self.queues[position], ClaimOptions::default());
            join_boxed(positions.into_iter().map(check)).await;
        })
    }

    /// Sends a claim that asks for no tasks.
    pub(super) async fn check(&self, queue: &Queue, options: ClaimOptions) {
        match self.claim(queue, options).await {
            Ok(claimed) => self.start_runs(&claimed.due_schedules).await,
            // The claims of the main loop report outages.
            Err(error) => tracing::debug!(queue = %queue.name, %error, "queue could not be checked"),
        }
    }

    /// Starts the runs of due schedules.
    pub(super) async fn start_runs(&self, due: &[DueSchedule]) {
        let worker = self.worker();
        if !due.is_empty() {
            let _pending = worker.liveness.call("start scheduled runs");
            schedule_runs::start(worker.store(), Some(&worker.registry), due, &self.run_state).await;
        }
    }
}
