//! A thousand watchers in one process.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use dtq::Update;
use dtq::prelude::*;
use dtq::store::call_counts;
use dtq_tests::{DEFAULT, Probe, WorkerFixture, World, on_all_stores, queue};
use futures_util::future::join_all;
use tokio::sync::Mutex;

const WATCHERS: usize = 1000;
const LINES: usize = 10;

static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The calls are counted for the whole process.
static ALONE: Mutex<()> = Mutex::const_new(());

/// Logs a line each second, with the milliseconds since the first line.
#[dtq::task]
async fn tells_the_time(ctx: &Context, #[state] probe: &Probe) {
    probe.gate().await;
    for _ in 0..LINES {
        tokio::time::sleep(Duration::from_millis(fastrand::u64(500..1500))).await;
        ctx.log(BEGAN.elapsed().as_millis().to_string());
    }
    probe.gate().await;
}

/// Returns how often the process has read records, and reports.
fn reads() -> [u64; 2] {
    let calls = call_counts::all();
    ["get", "read_reports"].map(|name| calls.get(name).map_or(0, |calls| calls.durations.count()))
}

/// Prints how long a line takes to arrive, and checks the number of reads while the tasks run.
async fn follow(w: &World, tasks: usize) {
    let _alone = ALONE.lock().await;
    let fixture = WorkerFixture::new(w);
    let mut app = fixture.app();
    app.only_registered().register::<tells_the_time>();
    let config = WorkerFixture::defaults().queues([queue(DEFAULT)]).concurrency(tasks);
    let worker = dtq::Worker::new(fixture.client.clone(), app, config).unwrap().start().await.unwrap();
    let handles = tells_the_time::enqueue_many(vec![(); tasks]).on(&fixture.client).await.unwrap();
    let mut watches = Vec::from_iter(handles.iter().cycle().take(WATCHERS).map(Handle::watch));
    join_all(watches.iter_mut().map(async |watch| {
        while !matches!(watch.next().await, Some(Update::Status { status: dtq::types::Status::Running, .. })) {}
    }))
    .await;

    let (before, opened) = (reads(), Instant::now());
    fixture.probe.open(tasks);
    let delays_of = async |watch: &mut dtq::Watch<()>| {
        let mut delays = Vec::new();
        while delays.len() < LINES {
            if let Update::Log(line) = watch.next().await.unwrap() {
                delays.push(BEGAN.elapsed().as_millis() - line.text.parse::<u128>().unwrap());
            }
        }
        delays
    };
    let mut delays = join_all(watches.iter_mut().map(delays_of)).await.concat();
    let (after, time) = (reads(), opened.elapsed());
    let [records, reports] = [after[0] - before[0], after[1] - before[1]];
    delays.sort_unstable();
    let [median, p99] = [50, 99].map(|percent| delays[delays.len() * percent / 100]);
    eprintln!("{WATCHERS} watchers of {tasks} tasks: median {median} ms, p99 {p99} ms, {reports} reads in {time:?}");
    assert!(reports <= 5 * (time.as_secs() + 2), "{reports} reads of reports in {time:?}");
    // The start of the event reader and the start of a task may each be noticed late.
    assert!(records <= 2 * tasks as u64, "{records} reads of records");
    fixture.probe.open(tasks);
    worker.stop().await;
}

async fn watchers_of_one_task_share_their_reads(w: &World) {
    follow(w, 1).await;
}

async fn watchers_of_different_tasks_share_their_reads(w: &World) {
    follow(w, WATCHERS).await;
}

on_all_stores! {
    watchers_of_one_task_share_their_reads,
    watchers_of_different_tasks_share_their_reads,
}
