//! The definitions and limits in the manifests of workers. `schedules/declared.rs` covers their schedules.

use std::time::Duration;

use dtq::store::{
    Claim, DECLARATION_INTERVAL, DECLARATION_TTL, Declaration, DeclaredLimits, Heartbeat, ManifestPart, Member,
    QueueManifest,
};
use dtq::types::Timestamp;
use dtq::types::limits::{DeclaredQueueLimits, GroupLimits, Rate};
use dtq_tests::{DEFAULT, LEASE, World, claim_request, info, on_all_stores, queue, task, with};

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

    fn declarations(&self) -> [Declaration; 2] {
        let Self { task, concurrency, stamps } = *self;
        let limits = vec![(task.to_owned(), DeclaredLimits { concurrency, ..DeclaredLimits::default() })];
        [
            (ManifestPart::Definitions([(task.to_owned(), format!("{concurrency:?}"))].into()), stamps[0]),
            (ManifestPart::Queue(QueueManifest { limits, ..QueueManifest::new(queue(DEFAULT)) }), stamps[1]),
        ]
        .map(|(part, stamp)| Declaration { manifest: self.hash(), part, stamp })
    }

    fn hash(&self) -> String {
        format!("{} {:?}", self.task, self.concurrency)
    }

    async fn declare(&mut self, w: &World) {
        for (declaration, stamp) in self.declarations().into_iter().zip(&mut self.stamps) {
            *stamp = Some(w.store().declare(declaration).await.unwrap().stamp);
        }
    }

    async fn stop(&self, w: &World) {
        for declaration in self.declarations() {
            w.store().withdraw(declaration).await.unwrap();
        }
    }

    async fn assert_limits(&self, w: &World) {
        let limits = w.store().limits(&queue(DEFAULT)).await.unwrap().tasks;
        let limit = limits.iter().find(|limit| limit.task == self.task);
        assert_eq!(limit.and_then(|limit| limit.declared_concurrency), self.concurrency);
    }

    async fn assert_defines(&self, w: &World) {
        assert_eq!(w.store().definitions(None).await.unwrap()[self.task], format!("{:?}", self.concurrency));
    }
}

async fn the_newest_worker_defines_a_task_for_as_long_as_it_runs(w: &World) {
    let mut old = Version::start(w, "a", Some(1)).await;
    for concurrency in [Some(5), None] {
        let mut new = Version::start(w, "a", concurrency).await;
        for _ in 0..3 {
            w.advance(DECLARATION_TTL / 2);
            old.declare(w).await;
            new.assert_defines(w).await;
            new.declare(w).await;
        }
        w.advance(DECLARATION_TTL + SECOND);
        old.declare(w).await;
        old.assert_defines(w).await;
    }
}

async fn a_rollback_applies_at_once(w: &World) {
    Version::start(w, "a", Some(1)).await;
    let mut faulty = Version::start(w, "a", Some(5)).await;
    let restored = Version::start(w, "a", Some(1)).await;
    faulty.declare(w).await;
    restored.assert_defines(w).await;
}

async fn a_new_worker_wins_after_the_clock_was_set_back(w: &World) {
    let mut old = Version::start(w, "a", Some(1)).await;
    w.set_back(DECLARATION_TTL * 60);
    let new = Version::start(w, "a", Some(5)).await;
    old.declare(w).await;
    new.assert_defines(w).await;
}

async fn programs_with_different_tasks_share_a_queue(w: &World) {
    let one = Version::start(w, "a", Some(1)).await;
    let other = Version::start(w, "b", Some(2)).await;
    one.assert_defines(w).await;
    other.assert_defines(w).await;
    one.assert_limits(w).await;
    other.assert_limits(w).await;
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

async fn the_strictest_limit_applies_until_its_workers_stop(w: &World) {
    let old = Version::start(w, "a", Some(2)).await;
    let unlimited = Version::start(w, "a", None).await;
    let higher = Version::start(w, "a", Some(8)).await;
    let canary = Version::start(w, "a", Some(1)).await;
    for version in [canary, old, higher, unlimited] {
        version.assert_limits(w).await;
        version.stop(w).await;
    }
}

async fn a_clean_stop_returns_the_definition_to_an_older_worker(w: &World) {
    let mut old = Version::start(w, "a", Some(1)).await;
    Version::start(w, "a", Some(8)).await.stop(w).await;
    old.declare(w).await;
    old.assert_defines(w).await;
    old.stop(w).await;
    old.assert_limits(w).await;
}

async fn each_kind_of_limit_is_compared_on_its_own(w: &World) {
    for (concurrency, rate) in [(Some(3), Rate::per_second(1).burst(2)), (None, Rate::per_minute(30).burst(9))] {
        let (manifest, rate) = (rate.to_string(), Some(rate));
        let groups = Some(GroupLimits::new(concurrency, rate));
        let part = ManifestPart::Queue(QueueManifest {
            queue_limits: Some(with!(DeclaredQueueLimits::default(), max_depth = concurrency, rate = rate)),
            limits: vec![("a".into(), DeclaredLimits { rate, groups, ..DeclaredLimits::default() })],
            ..QueueManifest::new(queue(DEFAULT))
        });
        w.store().declare(Declaration { manifest, part, stamp: None }).await.unwrap();
    }
    let (limits, rate) = (w.limits().await, Some(Rate::per_minute(30).burst(2)));
    assert_eq!((limits.max_depth, limits.rate, limits.tasks[0].declared_rate), (Some(3), rate, rate));
    assert_eq!(limits.tasks[0].groups, Some(GroupLimits::new(Some(3), rate)));
}

async fn a_limit_outlasts_an_outage_and_its_worker_never_claims_without_it(w: &World) {
    let mut strict = Version::start(w, "a", Some(1)).await;
    let mut lax = Version::start(w, "a", None).await;
    w.advance(10 * DECLARATION_TTL);
    lax.declare(w).await;
    strict.assert_limits(w).await;
    lax.declare(w).await;
    lax.assert_limits(w).await;

    w.enqueue_many(3, || task("a")).await;
    let claim = Claim { manifest: Some(strict.hash()), ..claim_request(3) };
    let refused = w.claim_with(claim.clone()).await;
    assert!(refused.needs_manifest && refused.more && refused.deliveries.is_empty());
    strict.declare(w).await;
    assert_eq!(w.claim_with(claim).await.deliveries.len(), 1);
}

on_all_stores! {
    the_strictest_limit_applies_until_its_workers_stop,
    a_clean_stop_returns_the_definition_to_an_older_worker,
    each_kind_of_limit_is_compared_on_its_own,
    a_limit_outlasts_an_outage_and_its_worker_never_claims_without_it,
    the_newest_worker_defines_a_task_for_as_long_as_it_runs,
    a_rollback_applies_at_once,
    a_new_worker_wins_after_the_clock_was_set_back,
    programs_with_different_tasks_share_a_queue,
    the_store_asks_one_worker_for_each_manifest_at_intervals,
}
