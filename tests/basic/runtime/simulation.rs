//! Simulated time itself: a seed repeats a run exactly, and the faults of a process are real.

use std::time::Duration;

use dtq::clock::Clock;
use dtq::simulation::Fate;
use dtq::store::{EventQuery, StoreError};
use dtq::types::Status;
use dtq::types::event::EventCursor;
use dtq::{App, Flow, TaskError, WorkerConfig};
use dtq_tests::{
    DEFAULT, Probe, SimulatedDatabase, SimulatedProcess, World, lasting, on_simulated_time, queue, simulate, sized,
    task,
};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const OTHER: &str = "simulation";

#[dtq::task(queue = "simulation", max_attempts = 20)]
async fn sometimes_fails(#[state] probe: &Probe, ctx: &dtq::Context, n: u64) -> Result<u64, TaskError> {
    probe.note(format!("{n} starts at {}", Clock::System.now()));
    ctx.progress(0.5, "half");
    sleep(Duration::from_millis(fastrand::u64(..3_000))).await;
    if fastrand::u8(..3) == 0 { Err(TaskError::new("by chance")) } else { Ok(n) }
}

#[dtq::task(max_attempts = 20)]
fn doubles_on_a_thread(n: u64) -> u64 {
    n * 2
}

#[dtq::task]
async fn two_steps(flow: &Flow, n: u64) -> Result<u64, TaskError> {
    let n = flow.run(sometimes_fails::enqueue(n)).await?;
    flow.sleep(SECOND).await;
    Ok(flow.run(doubles_on_a_thread::enqueue(n)).await?)
}

async fn start_worker(w: &World, probe: &Probe, database: &SimulatedDatabase) -> SimulatedProcess {
    let mut app = App::new();
    app.state(probe.clone()).outbox(database.clone());
    let process = SimulatedProcess::new(w);
    process.worker(app, WorkerConfig::new().queues([queue(DEFAULT), queue(OTHER)]).concurrency(4)).await;
    process
}

/// Runs workflows and outbox rows through all kinds of fault. Returns what the handlers, the workers and the store did.
async fn eventful_run(w: &World) -> Vec<String> {
    let began = Instant::now();
    let (probe, database, client) = (Probe::default(), SimulatedDatabase::default(), w.client());
    let mut workers = Vec::new();
    for _ in 0..3 {
        workers.push(start_worker(w, &probe, &database).await);
    }

    let mut handles = Vec::new();
    for n in 0..12 {
        handles.push(client.scope(two_steps::enqueue(n).into_future()).await.unwrap());
        client.scope(sometimes_fails::enqueue(100 + n).via_outbox(&database)).await.unwrap();
    }

    workers[0].lose_next_reply("claim");
    workers[0].lose_next_reply("settle");
    lasting(2 * SECOND).await;
    workers[0].kill();
    workers[1].freeze();
    workers[2].lose_requests();
    lasting(15 * SECOND).await;
    workers[1].resume();
    workers[2].reconnect();

    for (n, handle) in (0..).zip(handles) {
        assert_eq!(handle.result(600 * SECOND).await.unwrap(), n * 2);
    }
    while database.rows() > 0 {
        lasting(SECOND).await;
    }

    let query = EventQuery::new(vec![queue(DEFAULT), queue(OTHER)], EventCursor::start()).limit(1_000);
    let events = client.events(query).await.unwrap().events;
    let calls = workers.iter().flat_map(SimulatedProcess::calls);
    let calls = calls.map(|call| format!("{:?} {} {:?}", call.at - began, call.operation, call.fate));
    probe.notes().into_iter().chain(events.iter().map(|event| format!("{event:?}"))).chain(calls).collect()
}

#[test]
fn a_seed_repeats_a_run_exactly() {
    let mut previous = Vec::new();
    for seed in 1..=sized(2, 3) {
        let first = simulate(seed, eventful_run);
        // Another thread has other keys for its hash maps, and another state of Tokio's random numbers.
        let second = std::thread::spawn(move || simulate(seed, eventful_run)).join().unwrap();

        assert_eq!(first.iter().zip(&second).find(|(first, second)| first != second), None, "seed {seed}");
        assert_eq!(first.len(), second.len(), "seed {seed}");
        assert_ne!(first, previous);
        previous = first;
    }
}

#[test]
#[should_panic = "a task of a simulated process panicked"]
fn a_panic_in_any_process_fails_the_run() {
    simulate(1, async |w| {
        tokio::spawn(SimulatedProcess::new(w).run(async { panic!("nobody joins this task") }));
        lasting(SECOND).await;
    });
}

async fn the_store_follows_simulated_time_and_can_also_be_stepped(w: &World) {
    let (before, system_before) = (w.now(), Clock::System.now());
    lasting(3_600 * SECOND).await;
    w.advance(SECOND);

    assert_eq!(Clock::System.now().since(system_before), 3_600 * SECOND);
    assert_eq!(w.store().now().await.unwrap().since(before), 3_601 * SECOND);
}

async fn a_frozen_worker_makes_no_call_until_it_resumes_and_a_killed_one_never_again(w: &World) {
    let worker = start_worker(w, &Probe::default(), &SimulatedDatabase::default()).await;
    let is_active = async || {
        let before = worker.calls().len();
        lasting(30 * SECOND).await;
        worker.calls().len() > before
    };
    assert!(is_active().await);

    worker.freeze();
    assert!(!is_active().await);
    worker.resume();
    assert!(is_active().await);
    worker.kill();
    assert!(!is_active().await);
}

async fn only_a_call_whose_reply_is_lost_reaches_the_store(w: &World) {
    let (process, store) = (SimulatedProcess::new(w), w.store());
    let enqueue = async || process.run(store.enqueue(vec![task("a").build()])).await.unwrap_err();

    process.refuse_connections();
    assert!(matches!(enqueue().await, StoreError::Unreachable { sent: false, .. }));
    process.lose_requests();
    assert!(matches!(enqueue().await, StoreError::Timeout { .. }));
    assert!(w.claim(10).await.is_empty());

    process.reconnect();
    process.lose_next_reply("enqueue");
    assert!(matches!(enqueue().await, StoreError::Timeout { .. }));
    assert!(matches!(process.calls().last().unwrap().fate, Fate::ReplyLost(_)));
    let id = w.claim_one().await.lease.task_id;
    assert_eq!(w.get(&id).await.unwrap().status, Status::Running);
}

on_simulated_time!(
    the_store_follows_simulated_time_and_can_also_be_stepped,
    a_frozen_worker_makes_no_call_until_it_resumes_and_a_killed_one_never_again,
    only_a_call_whose_reply_is_lost_reaches_the_store,
);
