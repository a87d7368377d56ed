//! Limits with many concurrent workers, and with long random sequences.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dtq::store::{Claim, Settlement, Store, Transition};
use dtq::types::limits::LimitChanges;
use dtq::types::{Delivery, Status};
use dtq_tests::{
    DEFAULT, LEASE, World, claim_request, drains, failure, on_all_stores, promptly, queue, sized, task, worker,
};
use fastrand::Rng;
use tokio::task::JoinSet;

/// How many tasks of each name are running: from the reply to the claim until the call that ends the attempt.
#[derive(Default)]
struct Gauge {
    kinds: [AtomicU32; 3],
    all: AtomicU32,
}

const KINDS: [&str; 3] = ["a", "b", "c"];
const LIMITS: [u32; 3] = [2, 1, u32::MAX];
const ALL: u32 = 4;

impl Gauge {
    fn started(&self, delivery: &Delivery) {
        let kind = KINDS.iter().position(|kind| *kind == delivery.task).expect("a kind");
        let now = 1 + self.kinds[kind].fetch_add(1, Ordering::SeqCst);
        let all = 1 + self.all.fetch_add(1, Ordering::SeqCst);
        assert!(now <= LIMITS[kind], "{now} of {} run at once", delivery.task);
        assert!(all <= ALL, "{all} run at once");
    }

    fn ends(&self, delivery: &Delivery) {
        let kind = KINDS.iter().position(|kind| *kind == delivery.task).expect("a kind");
        self.kinds[kind].fetch_sub(1, Ordering::SeqCst);
        self.all.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Runs its tasks until none is left.
async fn work(store: Arc<dyn Store>, gauge: Arc<Gauge>, n: u64) {
    let mut rng = Rng::with_seed(n);
    while store.queue_status(&queue(DEFAULT)).await.unwrap().stats.unfinished() > 0 {
        let claim =
            Claim { worker: worker(&format!("racer-{n}")), sweep: rng.u8(..8) == 0, ..claim_request(rng.usize(1..4)) };
        for delivery in store.claim(claim).await.unwrap().deliveries {
            gauge.started(&delivery);
            tokio::task::yield_now().await;
            let transition = match rng.u8(..8) {
                0 => Transition::Release,
                1 => Transition::Snooze { delay: Duration::ZERO },
                2 => Transition::Retry { delay: Duration::ZERO, failure: failure("x") },
                _ => Transition::Succeeded { result: None },
            };
            gauge.ends(&delivery);
            store.settle(vec![Settlement { delivery, transition }]).await.unwrap();
        }
    }
}

async fn many_workers_at_once_never_pass_them(w: &World) {
    w.set_limits(
        LimitChanges::new().task_concurrency("a", LIMITS[0]).task_concurrency("b", LIMITS[1]).concurrency(ALL),
    )
    .await;
    for kind in KINDS {
        w.enqueue_many(60, || task(kind).max_attempts(100)).await;
    }
    let stores = [w.store(), w.second_store().await];
    let gauge = Arc::<Gauge>::default();
    let mut workers = JoinSet::new();
    for n in 0..8 {
        workers.spawn(work(stores[n % 2].clone(), gauge.clone(), n as u64));
    }
    drains("unfinished tasks", async || w.stats().await.succeeded.abs_diff(180)).await;
    promptly("eight workers", workers.join_all()).await;
    let limits = w.limits().await;
    assert!(limits.tasks.iter().all(|task| (task.running, task.throttled) == (0, 0)), "{limits:?}");
    assert_eq!(w.stats().await.succeeded, 180);
}

/// A random sequence of operations on one queue with limits.
struct Workload<'w> {
    w: &'w World,
    /// Printed with a failure, to repeat it (`DTQ_TEST_SEED`).
    seed: u64,
    rng: Rng,
    held: Vec<Delivery>,
    /// Tasks of dead workers. The store counts them as running until they are reclaimed or ended.
    lost: Vec<Delivery>,
    /// Leases that are not valid any more.
    past: Vec<Delivery>,
    limits: BTreeMap<&'static str, u32>,
    accepted: u64,
}

impl Workload<'_> {
    async fn step(&mut self) {
        let w = self.w;
        match self.rng.u8(..20) {
            0..5 => {
                let kind = KINDS[self.rng.usize(..3)];
                let count = self.rng.usize(1..4);
                let level = self.rng.u8(..10);
                let ttl = self.rng.u8(..6) == 0;
                let like = || {
                    let one = task(kind).priority(level).max_attempts(3);
                    if ttl { one.ttl(LEASE) } else { one }
                };
                self.accepted += w.enqueue_many(count, like).await.len() as u64;
            }
            5..10 => self.claim().await,
            10..15 if !self.held.is_empty() => {
                let delivery = self.held.swap_remove(self.rng.usize(..self.held.len()));
                self.end(delivery).await;
            }
            15 if !self.past.is_empty() => {
                let delivery = self.past[self.rng.usize(..self.past.len())].clone();
                w.settle(&delivery, Transition::Release).await;
            }
            16 => {
                w.advance(LEASE + Duration::from_secs(1));
                self.lost.append(&mut self.held);
            }
            17 if !self.held.is_empty() => {
                let id = self.held[self.rng.usize(..self.held.len())].lease.task_id.clone();
                w.cancel(&id).await;
            }
            18 => self.change_a_limit().await,
            19 if self.rng.bool() => {
                w.pause(DEFAULT).await;
                assert!(w.claim(10).await.is_empty());
                w.resume(DEFAULT).await;
            }
            _ => {}
        }
    }

    async fn claim(&mut self) {
        let name = format!("w{}", self.rng.u8(..4));
        let max = self.rng.usize(1..6);
        let claim = Claim { worker: worker(&name), sweep: self.rng.bool(), ..claim_request(max) };
        let claimed = self.w.claim_with(claim).await.deliveries;
        let mut still = vec![];
        for delivery in std::mem::take(&mut self.lost) {
            let record = self.w.get(&delivery.lease.task_id).await;
            let runs = record
                .is_some_and(|record| record.status == Status::Running && record.attempt == delivery.lease.attempt);
            if runs { still.push(delivery) } else { self.past.push(delivery) }
        }
        self.lost = still;
        let fresh: Vec<_> = claimed.iter().filter(|one| !one.reclaimed).map(|one| one.task.clone()).collect();
        self.held.extend(claimed);
        let books = self.w.limits().await.tasks;
        for (kind, limit) in &self.limits {
            let running = self.held.iter().chain(&self.lost).filter(|delivery| delivery.task == *kind).count();
            let counted = books.iter().find(|task| task.task == *kind).map(|task| task.running);
            assert_eq!(counted, Some(running as u64), "of {kind}; seed {}", self.seed);
            // A reclaimed task continues, even above a limit that is lower now.
            let fits = running <= *limit as usize || !fresh.iter().any(|task| task == kind);
            assert!(fits, "{running} of {kind} run, {limit} may; seed {}", self.seed);
        }
    }

    async fn end(&mut self, delivery: Delivery) {
        let transition = match self.rng.u8(..6) {
            0 => Transition::Release,
            1 => Transition::Snooze { delay: Duration::from_secs(30) },
            2 => Transition::Retry { delay: Duration::from_secs(30), failure: failure("x") },
            3 => Transition::Failed { failure: failure("x") },
            _ => Transition::Succeeded { result: None },
        };
        self.w.settle(&delivery, transition.clone()).await;
        if self.rng.bool() {
            self.w.settle(&delivery, transition).await;
        }
        self.past.push(delivery);
    }

    async fn change_a_limit(&mut self) {
        let kind = KINDS[self.rng.usize(..3)];
        let limit = self.rng.u32(..4);
        if limit == 3 {
            self.limits.remove(kind);
            self.w.set_limits(LimitChanges::new().no_task_concurrency(kind)).await;
        } else {
            self.limits.insert(kind, limit);
            self.w.set_limits(LimitChanges::new().task_concurrency(kind, limit)).await;
        }
    }
}

async fn random_operations_exceed_no_limit_and_lose_no_permit(w: &World) {
    let seed = dtq_tests::first_seed();
    let rng = Rng::with_seed(seed);
    let mut workload =
        Workload { w, seed, rng, held: vec![], lost: vec![], past: vec![], limits: BTreeMap::new(), accepted: 0 };
    for _ in 0..sized(200, 600) {
        workload.step().await;
    }
    // At the end one task of each name runs at a time. If a slot had been lost, some tasks would never start.
    w.set_limits(
        LimitChanges::new().task_concurrency("a", 1).task_concurrency("b", 1).task_concurrency("c", 1).no_concurrency(),
    )
    .await;
    w.advance(LEASE * 2);
    for _ in 0..10_000 {
        let claimed = w.claim_with(Claim { worker: worker("last"), sweep: true, ..claim_request(10) }).await;
        if claimed.deliveries.is_empty() && !claimed.more && w.stats().await.unfinished() == 0 {
            break;
        }
        for delivery in &claimed.deliveries {
            w.settle(delivery, Transition::Succeeded { result: None }).await;
        }
        w.advance(Duration::from_secs(60));
    }
    let stats = w.stats().await;
    let limits = w.limits().await;
    assert_eq!(stats.unfinished(), 0, "seed {seed}: {stats:?}, {limits:?}");
    let ended = stats.succeeded + stats.failed + stats.dead_lettered + stats.cancelled + stats.expired;
    assert_eq!(ended, workload.accepted, "seed {seed}");
    assert!(limits.tasks.iter().all(|task| (task.running, task.throttled) == (0, 0)), "seed {seed}: {limits:?}");
}

on_all_stores! {
    many_workers_at_once_never_pass_them,
    random_operations_exceed_no_limit_and_lose_no_permit,
}
