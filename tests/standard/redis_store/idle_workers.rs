//! Random work beside idle workers: no task that may start is left while a worker with a free slot waits.
//!
//! The workers of this test behave like real ones, except that they never claim without a reason. A real worker also
//! claims every few seconds, which would hide a missing notification.

use std::time::{Duration, Instant};

use dtq::store::{Claim, Transition};
use dtq::types::Delivery;
use dtq::types::limits::LimitChanges;
use dtq_tests::{World, claim_request, failure, sized, task, worker};
use fastrand::Rng;

const SLOTS: usize = 2;
const STEPS: usize = 150;
/// How many ms late a delayed task may start: see `watch` in the operation `claim`.
const GRACE: i64 = 1000;
/// A task that is due within so many ms may become due during the check.
const SOON: i64 = 2000;

struct Worker {
    name: String,
    running: Vec<Delivery>,
    /// When it claims without a notification; `None` if it has to claim now.
    waits_until: Option<Duration>,
}

struct Fleet {
    w: World,
    rng: Rng,
    workers: Vec<Worker>,
    began: Instant,
    advanced: Duration,
    /// What happened, for the message of a failure.
    log: Vec<String>,
}

impl Fleet {
    fn now(&self) -> Duration {
        self.began.elapsed() + self.advanced
    }

    async fn claim(&mut self, at: usize) -> usize {
        let now = self.now();
        let one = &mut self.workers[at];
        let free = SLOTS - one.running.len();
        let claim = Claim { worker: worker(&one.name), reclaim_until: None, ..claim_request(free) };
        let claimed = self.w.claim_with(claim).await;
        let delivered = claimed.deliveries.len();
        self.log.push(format!("{} claims {delivered} of {free}, next {:?}", one.name, claimed.next_due));
        one.running.extend(claimed.deliveries);
        let until = claimed.next_due.into_iter().chain(claimed.next_upkeep).min().unwrap_or(Duration::MAX);
        let must_claim = claimed.more || one.running.len() == SLOTS;
        one.waits_until = (!must_claim).then(|| now.saturating_add(until));
        delivered
    }

    /// Lets the workers claim until all of them wait or are full. One of them gets each notification.
    async fn settle_down(&mut self) {
        for _ in 0..1000 {
            let now = self.now();
            let free: Vec<_> = (0..self.workers.len()).filter(|&at| self.workers[at].running.len() < SLOTS).collect();
            let due = free.iter().copied().find(|&at| self.workers[at].waits_until.is_none_or(|until| until <= now));
            let Some(next) = due.or_else(|| self.rng.choice(free)) else { return };
            if due.is_none() && self.w.server().command::<u32>(&["DEL", "dtq:{default}:wake"]) == 0 {
                return;
            }
            self.claim(next).await;
        }
        panic!("the workers never come to rest\n{}", self.log.join("\n"));
    }

    async fn act(&mut self) {
        let seconds = Duration::from_millis(self.rng.u64(0..4000));
        let choice = self.rng.u8(0..12);
        self.log.push(format!("{:?} action {choice} {seconds:?}", self.now()));
        let name = if self.rng.bool() { "limited" } else { "plain" };
        match choice {
            0..=2 => drop(self.w.enqueue_many(self.rng.usize(1..4), || task(name).priority(choice)).await),
            3 => drop(self.w.enqueue(task(name).delay(seconds)).await),
            4 | 5 => {
                self.w.advance(seconds);
                self.advanced += seconds;
            }
            6 if self.rng.bool() => drop(self.w.pause("default").await),
            6 | 7 => drop(self.w.resume("default").await),
            8 => {
                let most = self.rng.u32(1..4);
                let changes = LimitChanges::new();
                let changes = if self.rng.bool() { changes.concurrency(most) } else { changes.no_concurrency() };
                self.w.set_limits(changes.task_concurrency("limited", most)).await;
            }
            _ => self.finish(seconds).await,
        }
    }

    /// Ends a running attempt.
    async fn finish(&mut self, delay: Duration) {
        let busy: Vec<_> = (0..self.workers.len()).filter(|&at| !self.workers[at].running.is_empty()).collect();
        let Some(at) = self.rng.choice(busy) else { return };
        let index = self.rng.usize(..self.workers[at].running.len());
        let delivery = self.workers[at].running.swap_remove(index);
        let transition = match self.rng.u8(0..5) {
            0 => Transition::Retry { delay, failure: failure("again") },
            1 => Transition::Snooze { delay },
            2 => Transition::Release,
            _ => Transition::Succeeded { result: None },
        };
        self.log.push(format!("{} ends {:?}", self.workers[at].name, transition));
        self.w.settle(&delivery, transition).await;
    }

    /// The time of the server in ms.
    fn server_time(&self) -> i64 {
        let [seconds, micros]: [i64; 2] = self.w.server().command(&["TIME"]);
        seconds * 1000 + micros / 1000
    }

    /// A claim of an idle worker must find nothing, unless a task is due about now. `before`: the server's time before
    /// the workers came to rest.
    async fn check(&mut self, before: i64) {
        let Some(idle) = self.workers.iter().position(|one| one.running.len() < SLOTS) else { return };
        if self.w.limits().await.paused.is_some() {
            return;
        }
        let next: Option<i64> = self.w.server().command(&["GET", "dtq:{default}:next"]);
        let log = self.log.join("\n");
        assert!(next.is_none_or(|next| next > before - GRACE), "a task is due since {next:?}, now {before}\n{log}");
        if next.is_none_or(|next| next > self.server_time() + SOON) {
            self.log.push("check".to_owned());
            assert_eq!(self.claim(idle).await, 0, "a task waited\n{}", self.log.join("\n"));
        }
    }
}

#[tokio::test]
async fn raw_keys_no_task_waits_beside_an_idle_worker() {
    for seed in 0..sized(2, 8) {
        let workers = ["a", "b", "c"].map(|name| Worker { name: name.into(), running: vec![], waits_until: None });
        let w = World::redis().await;
        let began = Instant::now();
        let log = vec![format!("seed {seed}")];
        let rng = Rng::with_seed(seed);
        let workers = workers.into();
        let mut fleet = Fleet { w, rng, workers, began, advanced: Duration::ZERO, log };
        for _ in 0..STEPS {
            fleet.act().await;
            let before = fleet.server_time();
            fleet.settle_down().await;
            fleet.check(before).await;
        }
    }
}

#[tokio::test]
async fn raw_keys_only_a_hundred_idle_workers_claim_when_an_overdue_lease_expires() {
    const ALERTED: &str = "dtq:{default}:alerted";
    let w = World::redis().await;
    w.enqueue(task("a")).await;
    w.claim_with(Claim { worker: worker("owner"), lease: Duration::from_secs(600), ..claim_request(1) }).await;
    let is_alerted = async || w.claim_with(claim_request(1)).await.next_upkeep.is_some();
    assert!(!is_alerted().await);
    w.advance(Duration::from_secs(300));
    assert!(is_alerted().await);
    w.advance(Duration::from_secs(1));
    // The first count has expired. This one does not expire, however slow the test is.
    assert!(w.server().command::<bool>(&["SETNX", ALERTED, "99"]));
    assert_eq!([is_alerted().await, is_alerted().await], [true, false]);
}
