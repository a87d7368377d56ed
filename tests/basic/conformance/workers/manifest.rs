//! The definitions and limits in the manifests of workers. `schedules/declared.rs` covers their schedules.

use std::time::Duration;

use dtq::store::{
    DECLARATION_INTERVAL, DECLARATION_TTL, Declaration, DeclaredLimits, Heartbeat, ManifestPart, Member, QueueManifest,
};
use dtq::types::Timestamp;
use dtq_tests::{DEFAULT, LEASE, World, info, on_all_stores, queue};

const SECOND: Duration = Duration::from_secs(1);

/// A worker whose task has a concurrency limit, which its definition names, too.
struct Version {
    task: &'static str,
    concurrency: Option<u32>,
    stamps: [Option<Timestamp>; 2],
}

impl Version {
    async fn start(w: &World, task: &'static str, concurrency: Option<u32>) -> Self {
        w.advance(SECOND);
        let mut version = Self { task, concurrency, stamps: [None; 2] };
        version.declare(w).await;
        version
    }

    async fn declare(&mut self, w: &World) {
        let Self { task, concurrency, .. } = *self;
        let limits = vec![(task.to_owned(), DeclaredLimits { concurrency, ..DeclaredLimits::default() })];
        let parts = [
            ManifestPart::Definitions([(task.to_owned(), format!("{concurrency:?}"))].into()),
            ManifestPart::Queue(QueueManifest { limits, ..QueueManifest::new(queue(DEFAULT)) }),
        ];
        for (part, stamp) in parts.into_iter().zip(&mut self.stamps) {
            *stamp = Some(w.store().declare(Declaration { part, stamp: *stamp }).await.unwrap().stamp);
        }
    }

    async fn assert_applies(&self, w: &World) {
        let limits = w.store().limits(&queue(DEFAULT)).await.unwrap().tasks;
        let limit = limits.iter().find(|limit| limit.task == self.task);
        assert_eq!(limit.and_then(|limit| limit.declared_concurrency), self.concurrency);
        assert_eq!(w.store().definitions(None).await.unwrap()[self.task], format!("{:?}", self.concurrency));
    }
}

async fn the_newest_worker_decides_for_as_long_as_it_runs(w: &World) {
    let mut old = Version::start(w, "a", Some(1)).await;
    for concurrency in [Some(5), None] {
        let mut new = Version::start(w, "a", concurrency).await;
        for _ in 0..3 {
            w.advance(DECLARATION_TTL / 2);
            old.declare(w).await;
            new.assert_applies(w).await;
            new.declare(w).await;
        }
        w.advance(DECLARATION_TTL + SECOND);
        old.declare(w).await;
        old.assert_applies(w).await;
    }
}

async fn a_rollback_applies_at_once(w: &World) {
    Version::start(w, "a", Some(1)).await;
    let mut faulty = Version::start(w, "a", Some(5)).await;
    let restored = Version::start(w, "a", Some(1)).await;
    faulty.declare(w).await;
    restored.assert_applies(w).await;
}

async fn a_new_worker_wins_after_the_clock_was_set_back(w: &World) {
    let mut old = Version::start(w, "a", Some(1)).await;
    w.set_back(DECLARATION_TTL * 60);
    let new = Version::start(w, "a", Some(5)).await;
    old.declare(w).await;
    new.assert_applies(w).await;
}

async fn programs_with_different_tasks_share_a_queue(w: &World) {
    let one = Version::start(w, "a", Some(1)).await;
    let other = Version::start(w, "b", Some(2)).await;
    one.assert_applies(w).await;
    other.assert_applies(w).await;
}

async fn the_store_asks_one_worker_for_each_manifest_at_intervals(w: &World) {
    let is_asked = async |worker, hash: &str| {
        let heartbeat =
            Heartbeat { manifest: Some(hash.into()), ..Heartbeat::new(Member::Worker(info(worker)), LEASE) };
        w.store().heartbeat(heartbeat).await.unwrap().needs_manifest
    };
    assert_eq!(
        [is_asked("w1", "old").await, is_asked("w2", "old").await, is_asked("w3", "new").await],
        [true, false, true]
    );
    w.advance(DECLARATION_INTERVAL);
    assert!(is_asked("w2", "old").await);
    w.set_back(DECLARATION_TTL);
    assert!(is_asked("w2", "old").await);
}

on_all_stores! {
    the_newest_worker_decides_for_as_long_as_it_runs,
    a_rollback_applies_at_once,
    a_new_worker_wins_after_the_clock_was_set_back,
    programs_with_different_tasks_share_a_queue,
    the_store_asks_one_worker_for_each_manifest_at_intervals,
}
