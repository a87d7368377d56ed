//! Runs random workflow programs through random events: ends of steps, signals, timers, crashes, evictions, cancellations,
//! requeues and edits of the program. `DTQ_TEST_SEEDS=100..200` selects other cases.

mod program;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use dtq::store::{Claim, Transition};
use dtq::types::{Delivery, Failure, Record};
use dtq::{AttemptOutcome, HistoryEventKind, HistoryEventState};
use dtq_tests::claim_request;
use fastrand::Rng;

use super::*;
use program::{DEPLOYED, Generator, WRONG_RESULT, interpret};

/// The number of random events in a case, and of the rounds in which its workflows must then end.
const EVENTS: usize = 25;
const FINAL_ROUNDS: usize = 200;

/// Longer than all timers.
const LONG: Duration = Duration::from_secs(7 * 24 * 3600);

/// What the workers of a case share with the test.
#[derive(Default)]
struct Faults {
    attempts: AtomicUsize,
    workflows: Mutex<BTreeSet<TaskId>>,
    /// Makes the next suspension fail after its progress was stored, as if the worker had crashed.
    loses_suspension: AtomicBool,
}

struct Case<'w> {
    fixture: WorkerFixture<'w>,
    key: u64,
    generator: Generator,
    cache: usize,
    faults: Arc<Faults>,
    workers: Vec<RunningWorker>,
    root: Handle<()>,
    may_block: bool,

    /// The steps that the test has claimed, by label.
    running: BTreeMap<String, Delivery>,
    /// For each label: whether its task has succeeded, and the number of requeues before it was created.
    created: BTreeMap<String, (bool, usize)>,
    /// The decision at each node.
    decisions: BTreeMap<String, String>,
    requeues: usize,
    signals: u32,
    /// Everything that happened, in order.
    trace: Vec<String>,
}

impl<'w> Case<'w> {
    /// Runs a case, and returns its trace.
    async fn run(w: &'w World, seed: u64, cache: usize) -> Vec<String> {
        let mut generator = Generator { rng: Rng::with_seed(seed), ids: 0 };
        let key = fastrand::u64(..);
        DEPLOYED.lock().unwrap().insert(key, generator.program(4));
        let fixture = WorkerFixture::new(w);
        let root =
            interpret::enqueue(key, None, String::new()).retention(100 * LONG).on(&fixture.client).await.unwrap();
        let mut case = Self {
            fixture,
            key,
            generator,
            cache,
            faults: Arc::default(),
            workers: Vec::new(),
            root,
            may_block: false,
            running: BTreeMap::new(),
            created: BTreeMap::new(),
            decisions: BTreeMap::new(),
            requeues: 0,
            signals: 0,
            trace: vec![format!("seed {seed}")],
        };

        case.restart_workers().await;
        for _ in 0..EVENTS {
            case.observe().await;
            case.random_event().await;
        }
        case.finish().await;
        case.trace
    }

    #[track_caller]
    fn check(&self, holds: bool, what: &str) {
        let program = DEPLOYED.lock().unwrap()[&self.key].clone();
        assert!(holds, "{what}\n{}\n{program:?}", self.trace.join("\n"));
    }

    async fn stop_workers(&mut self) {
        for worker in self.workers.drain(..) {
            worker.stop().await;
        }
    }

    /// Starts two workers with empty caches. Each has to catch up with the turns of the other.
    async fn restart_workers(&mut self) {
        self.stop_workers().await;
        for _ in 0..2 {
            let faults = self.faults.clone();
            let mut app = App::new();
            app.only_registered().register::<interpret>().middleware(move |ctx, next| {
                let faults = faults.clone();
                async move {
                    faults.attempts.fetch_add(1, SeqCst);
                    faults.workflows.lock().unwrap().insert(ctx.task_id().clone());
                    match next.run().await {
                        AttemptOutcome::Suspend(_) if faults.loses_suspension.swap(false, SeqCst) => {
                            AttemptOutcome::Snooze(Duration::ZERO)
                        }
                        outcome => outcome,
                    }
                }
            });
            let config = WorkerFixture::config().workflow_cache(self.cache);
            self.workers.push(Worker::new(self.fixture.client.clone(), app, config).unwrap().start().await.unwrap());
        }
    }

    /// Waits until no workflow is running or due.
    async fn settle_down(&self) {
        let store = self.fixture.w.store();
        let default = self.fixture.client.queue("default");
        let is_idle = || async { default.stats().await.is_ok_and(|stats| stats.queued + stats.running == 0) };
        let is_quiet = || async {
            let attempts = self.faults.attempts.load(SeqCst);
            let is_quiet = is_idle().await
                && store.next_due(&queue("default")).await.unwrap() != Some(Duration::ZERO)
                && is_idle().await;
            (is_quiet && attempts == self.faults.attempts.load(SeqCst)).then_some(())
        };
        eventually("the workflows are idle", is_quiet).await;
    }

    /// Claims the new steps, and checks them.
    async fn observe(&mut self) {
        self.settle_down().await;
        let claim = Claim { queue: queue("driven"), reclaim_until: None, ..claim_request(128) };
        let mut new = BTreeMap::new();
        for delivery in self.fixture.w.store().claim(claim).await.unwrap().deliveries {
            let label = program::driven_step::from_payload(&delivery.payload).unwrap().label;
            let parent = self.fixture.w.get(&delivery.lease.task_id).await.unwrap().parent.unwrap();
            self.check(
                !self.fixture.w.status(&parent).await.is_terminal(),
                &format!("{label} started after its workflow ended"),
            );
            self.check(new.insert(label.clone(), delivery).is_none(), &format!("{label} was created twice at once"));
        }

        for (label, delivery) in new {
            self.trace.push(format!("created {label}"));
            let earlier = self.created.insert(label.clone(), (false, self.requeues));
            let may_repeat = earlier.is_none_or(|(has_succeeded, requeues)| !has_succeeded && requeues < self.requeues);
            self.check(may_repeat, &format!("{label} was created twice"));
            if let Some((node, decision)) = label.split_once('=') {
                let earlier = self.decisions.insert(node.to_owned(), decision.to_owned());
                self.check(
                    earlier.is_none_or(|earlier| earlier == decision),
                    &format!("{node} was decided in two ways"),
                );
                let receivers = self.decisions.values().filter(|other| *other == decision).count();
                self.check(
                    !decision.starts_with("signal") || receivers == 1,
                    &format!("{decision} was received twice"),
                );
            }
            self.running.insert(label, delivery);
        }
    }

    async fn random_event(&mut self) {
        // Always the same number of draws, so that both runs of a seed stay in step.
        let pick = self.generator.rng.usize(..1000);
        let event = self.generator.rng.u32(..20);
        self.trace.push(format!("event {event}"));
        match event {
            0..=6 => self.end_step(pick, true).await,
            7 | 8 => self.end_step(pick, false).await,
            9 | 10 => self.send_signal(pick).await,
            11 | 12 => self.fixture.w.advance(LONG),
            13 => self.faults.loses_suspension.store(true, SeqCst),
            14 => self.restart_workers().await,
            15 => drop(self.root.cancel("").await.unwrap()),
            16..=18 => {
                let outcome = self.fixture.client.requeue([self.root.id().clone()]).send("").await.unwrap().remove(0);
                self.requeues += usize::from(outcome.is_applied());
            }
            _ => {
                self.stop_workers().await;
                let is_safe = self.generator.edit(DEPLOYED.lock().unwrap().get_mut(&self.key).unwrap());
                self.may_block |= !is_safe;
                self.restart_workers().await;
            }
        }
    }

    async fn end_step(&mut self, pick: usize, succeeds: bool) {
        let Some(label) = self.running.keys().nth(pick % self.running.len().max(1)).cloned() else { return };
        self.trace.push(format!("ended {label}: {succeeds}"));
        let transition = if succeeds {
            Transition::Succeeded { result: Some(serde_json::to_vec(&label).unwrap().into()) }
        } else {
            Transition::Failed { failure: Failure::new(ErrorKind::Error, "no") }
        };
        self.fixture.w.settle(&self.running.remove(&label).unwrap(), transition).await;
        self.created.entry(label).and_modify(|(has_succeeded, _)| *has_succeeded = succeeds);
    }

    /// Returns the records of the unfinished workflows.
    async fn unfinished(&self) -> Vec<Record> {
        let workflows = self.faults.workflows.lock().unwrap().clone();
        let mut records = Vec::new();
        for id in workflows {
            records.extend(self.fixture.w.get(&id).await.filter(|record| !record.status.is_terminal()));
        }
        records
    }

    /// Sends one of the signals that the workflows wait for.
    async fn send_signal(&mut self, pick: usize) {
        let mut waits = BTreeMap::new();
        for workflow in self.unfinished().await {
            let events = self.fixture.client.history(&workflow.id).await.unwrap().events.into_iter();
            let open =
                events.filter(|event| event.kind == HistoryEventKind::Signal && event.state == HistoryEventState::Open);
            let rounds = interpret::from_payload(&workflow.payload).unwrap().rounds;
            waits.extend(open.map(|event| ((event.name, rounds.clone()), workflow.id.clone())));
        }
        let Some(((name, _), workflow)) = waits.iter().nth(pick % waits.len().max(1)) else { return };
        self.signals += 1;
        self.trace.push(format!("signal {name}: {}", self.signals));
        self.fixture.client.signal(workflow, Signal::dynamic(name), self.signals).await.unwrap();
    }

    /// Lets everything succeed until each workflow has ended or is blocked, and then removes what is left.
    async fn finish(&mut self) {
        for round in 0.. {
            self.observe().await;
            let unfinished = self.unfinished().await;
            let reasons = unfinished
                .iter()
                .filter(|record| record.status == Status::Retrying || record.attempt > 1)
                .filter_map(Record::last_failure);
            if let Some(Failure { kind, message, .. }) =
                reasons.min_by_key(|failure| !failure.message.contains(WRONG_RESULT))
            {
                self.check(self.may_block && *kind == ErrorKind::Blocked && !message.contains("panicked"), message);
                break;
            }
            if unfinished.is_empty() {
                break;
            }

            self.check(round < FINAL_ROUNDS, &format!("workflows hang: {unfinished:?}"));
            if self.running.is_empty() {
                self.send_signal(0).await;
                self.settle_down().await;
                self.fixture.w.advance(LONG);
            } else {
                self.end_step(0, true).await;
            }
        }

        let root = self.fixture.w.get(self.root.id()).await.unwrap();
        let is_mismatch = root.last_failure().is_some_and(|failure| failure.message.contains("the history has"));
        self.check(self.may_block || !is_mismatch, &format!("{root:?}"));
        self.trace.push(if root.status.is_terminal() { root.status.to_string() } else { "blocked".to_owned() });

        for workflow in self.unfinished().await {
            self.fixture.client.force_cancel(&workflow.id, "").await.unwrap();
        }
        self.settle_down().await;
        self.stop_workers().await;
        for delivery in std::mem::take(&mut self.running).values() {
            self.fixture.w.settle(delivery, Transition::Cancelled { reason: String::new() }).await;
        }
        self.check(self.unfinished().await.is_empty(), "a forced cancellation left a workflow");
    }
}

async fn random_programs_survive_random_events(w: &World) {
    if w.store().address().contains("cluster") {
        // Transfers between queues run in the background there, so the test cannot tell when an event has taken effect. The swarm
        // test covers workflows on a cluster.
        return;
    }
    let seeds = std::env::var("DTQ_TEST_SEEDS").unwrap_or_else(|_| "0..8".to_owned());
    let (first, end) = seeds.split_once("..").expect("DTQ_TEST_SEEDS is a range, such as 100..200");
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        let cached = Case::run(w, seed, 1 << 20).await;
        let cold = Case::run(w, seed, 0).await;
        assert_eq!(cached, cold, "cached and cold executions differ");
    }
}

on_both_stores! {
    random_programs_survive_random_events,
}
