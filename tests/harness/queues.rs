//! Helpers for limits, pauses and purges.

use dtq::admin::{BulkReport, Tasks};
use dtq::types::limits::{LimitChanges, QueueLimits};
use dtq::types::{Actor, TaskSummary};
use dtq_core::store::{Declaration, ManifestPart, QueueManifest};
use dtq_core::store::{DeclaredLimits, QueueChange, QueueRequest};

use crate::{DEFAULT, World, queue};

/// Each panics when the store answers with an error.
#[allow(clippy::missing_panics_doc, reason = "said once above")]
impl World {
    /// Pauses a queue. Returns false when it was already paused.
    pub async fn pause(&self, name: &str) -> bool {
        self.set_paused(name, true).await
    }

    /// Resumes a queue. Returns false when it was not paused.
    pub async fn resume(&self, name: &str) -> bool {
        self.set_paused(name, false).await
    }

    async fn set_paused(&self, name: &str, pause: bool) -> bool {
        let actor = Actor::new("tests", if pause { "pause" } else { "resume" });
        self.store()
            .change_queue(QueueRequest { queue: queue(name), group: None, change: QueueChange::Paused(pause), actor })
            .await
            .expect("pause")
    }

    /// Changes limits of the default queue.
    pub async fn set_limits(&self, changes: LimitChanges) {
        let actor = Actor::new("tests", "to test them");
        self.store()
            .change_queue(QueueRequest {
                queue: queue(DEFAULT),
                group: None,
                change: QueueChange::Limits(changes),
                actor,
            })
            .await
            .expect("set_limits");
    }

    /// Declares the concurrency limit of a task of the default queue.
    pub async fn declare_limit(&self, task: &str, limit: Option<u32>) {
        self.declare_limits(task, DeclaredLimits { concurrency: limit, ..DeclaredLimits::default() }).await;
    }

    /// Declares the limits of a task of the default queue.
    pub async fn declare_limits(&self, task: &str, limits: DeclaredLimits) {
        let manifest = QueueManifest { limits: vec![(task.to_owned(), limits)], ..QueueManifest::new(queue(DEFAULT)) };
        self.declare_part(ManifestPart::Queue(manifest)).await;
    }

    /// Declares a part of a manifest as a worker does that has just started. It replaces the part with the same first
    /// task.
    pub async fn declare_part(&self, part: ManifestPart) {
        let first_task = if let ManifestPart::Queue(queue) = &part { queue.limits.first() } else { None };
        let manifest = first_task.map_or("no tasks", |(name, _)| name).to_owned();
        self.store().declare(Declaration { manifest, part, stamp: None }).await.expect("declare");
    }

    /// The limits of the default queue.
    pub async fn limits(&self) -> QueueLimits {
        self.store().limits(&queue(DEFAULT)).await.expect("limits")
    }

    /// A filter for the tasks of the default queue.
    pub fn tasks(&self) -> Tasks {
        self.client().queue(DEFAULT).tasks()
    }

    /// Cancels the backlog of the default queue. Returns their number.
    pub async fn cancel_backlog(&self) -> u64 {
        self.tasks().backlog().cancel("not needed").await.expect("cancel").done
    }
}

/// Reads all pages of a listing, and checks that only the last one is short.
///
/// # Panics
/// When the store fails.
pub async fn all_pages(tasks: &Tasks, limit: usize) -> Vec<TaskSummary> {
    let mut all = Vec::new();
    let mut after = None;
    loop {
        let page = tasks.page(after.as_deref(), limit).await.expect("page");
        let is_full = page.tasks.len() == limit;
        assert!(page.tasks.len() <= limit && (is_full || page.next.is_none() || page.incomplete), "{page:?}");
        all.extend(page.tasks);
        after = page.next;
        if after.is_none() {
            return all;
        }
    }
}

/// Returns the numbers `done` and `requested` of a report without skipped tasks.
///
/// # Panics
/// When the action has skipped a task.
#[track_caller]
pub fn applied(report: &BulkReport) -> (u64, u64) {
    assert!(report.skipped == 0 && report.key_conflicts.is_empty(), "{report:?}");
    (report.done, report.requested)
}
