//! Groups, rates and batches with several worker processes. The conformance suite has the cases that need a moved
//! clock.

mod batches;
mod limits;
mod rate;
mod round_robin;
#[path = "../../../programs/e2e_groups/tasks.rs"]
mod tasks;

use std::time::Duration;

use dtq::store::EventQuery;
use dtq::types::event::{EventCursor, EventKind};
use dtq::types::{QueueStats, TaskId};
use dtq_tests::{Program, ProgramFixture, TIMEOUT, eventually, on_all_stores, promptly, queue};

const QUEUE: &str = "groups";

/// The lease of workers whose tasks are reclaimed.
const SHORT_LEASE: Duration = Duration::from_millis(1500);
const HOUR: Duration = Duration::from_secs(3600);

/// Starts workers that do not poll while a test runs.
async fn workers(fixture: &ProgramFixture, count: usize) -> Vec<Program> {
    workers_with(fixture, count, HOUR).await
}

async fn workers_with(fixture: &ProgramFixture, count: usize, lease: Duration) -> Vec<Program> {
    let mut command = Program::command_of(env!("CARGO_BIN_EXE_e2e_groups"), &[&lease.as_millis().to_string()]);
    command.env("DTQ_URL", &fixture.url).env("E2E_FOLDER", fixture.folder.path());
    let workers: Vec<_> = (0..count).map(|_| Program::start(&mut command)).collect();
    for worker in &workers {
        worker.logs("worker runs", 1).await;
    }
    workers
}

/// Waits for the first `count` claims, and returns their tasks in order.
async fn first_starts(fixture: &ProgramFixture, count: usize) -> Vec<TaskId> {
    let mut started = Vec::new();
    let mut after = EventCursor::start();
    while started.len() < count {
        let query = EventQuery::new(vec![queue(QUEUE)], after).limit(500).wait(HOUR);
        let page = promptly("another event", fixture.client.events(query)).await.unwrap();
        let starts = page.events.into_iter().filter(|event| event.kind == EventKind::Started);
        started.extend(starts.filter_map(|event| event.task));
        after = page.next;
    }
    started.truncate(count);
    started
}

async fn stats(fixture: &ProgramFixture) -> QueueStats {
    fixture.client.queue(QUEUE).stats().await.unwrap()
}

async fn all_end(fixture: &ProgramFixture) {
    eventually("all tasks end", || async { (stats(fixture).await.unfinished() == 0).then_some(()) }).await;
}

/// Waits until `queue limits` lists exactly these groups, each with this number of waiting tasks.
async fn groups_wait(fixture: &ProgramFixture, expected: &[(&str, u64)]) {
    eventually(&format!("these groups wait: {expected:?}"), || async {
        let limits = fixture.client.queue(QUEUE).limits().await.unwrap();
        let groups = limits.tasks.iter().flat_map(|task| &task.busiest_groups);
        let mut listed: Vec<_> = groups.map(|group| (group.group.as_str(), group.queued)).collect();
        listed.sort_unstable();
        (listed == expected).then_some(())
    })
    .await;
}
