//! Schedules in code with worker processes that die, pause and restart: each run creates one task.

use std::collections::BTreeSet;
use std::time::Duration;

use dtq::types::schedule::ScheduleOrigin;
use dtq::types::{TaskId, Timestamp};
use dtq_tests::{Program, ProgramFixture, RedisServer, World, eventually, on_all_stores, run};

fn start_worker(fixture: &ProgramFixture, point: Option<&str>) -> Program {
    let mut command = Program::command_of(env!("CARGO_BIN_EXE_e2e_ticks"), &[]);
    command.env("DTQ_URL", &fixture.url).env("E2E_FOLDER", fixture.folder.path());
    Program::start(command.envs(point.map(|point| ("DTQ_FAIL_POINT", point))))
}

/// The tasks of completed runs. If a worker dies, a task may have several attempts.
fn reported_runs(fixture: &ProgramFixture) -> BTreeSet<TaskId> {
    fixture.reports().iter().filter_map(|line| line.parse().ok()).collect()
}

/// Waits until this number of runs has completed.
async fn await_runs(fixture: &ProgramFixture, count: usize) {
    let ran = || async { (reported_runs(fixture).len() >= count).then_some(()) };
    eventually(&format!("{count} runs have completed"), ran).await;
}

/// Asserts that each run since the start of the schedule has created one task. Returns their number.
async fn each_fired_once(fixture: &ProgramFixture) -> usize {
    let schedule = fixture.client.schedules().get(&"default:ticks".parse().unwrap()).await.unwrap().unwrap().schedule;
    let second = |at: Timestamp| at.as_millis() / 1000;
    let ticks = schedule.last_run_at.map_or(0, |last| second(last) - second(schedule.since));
    assert_eq!(i64::try_from(schedule.enqueued).unwrap(), ticks, "{schedule:?}");
    ticks.try_into().unwrap()
}

/// The same, after the current runs have completed.
async fn each_once_and_none_missing(fixture: &ProgramFixture) {
    let enqueued = each_fired_once(fixture).await;
    await_runs(fixture, enqueued).await;
}

/// True when a process that was paused within a transaction holds the lock of a SQLite file.
fn is_locked(w: &World) -> bool {
    !w.place().contains("://")
        && rusqlite::Connection::open(w.file()).unwrap().execute_batch("BEGIN IMMEDIATE; ROLLBACK").is_err()
}

async fn each_run_starts_once_while_workers_die_pause_and_return(w: &World) {
    let fixture = ProgramFixture::new(w);
    let first = start_worker(&fixture, None);
    let second = start_worker(&fixture, None);
    let third = start_worker(&fixture, None);
    await_runs(&fixture, 2).await;
    first.kill();
    second.signal("STOP");
    while is_locked(w) {
        second.signal("CONT");
        second.signal("STOP");
    }
    await_runs(&fixture, 5).await;
    // Within one interval: the same code starts twice, and the paused worker continues.
    let fourth = start_worker(&fixture, None);
    let fifth = start_worker(&fixture, None);
    second.signal("CONT");
    third.kill();
    await_runs(&fixture, 9).await;
    each_once_and_none_missing(&fixture).await;
    drop((second, fourth, fifth));
}

async fn a_run_whose_worker_died_starts_once(w: &World, point: &str) {
    let fixture = ProgramFixture::new(w);
    let doomed = start_worker(&fixture, Some(point));
    doomed.logs(&format!("dtq: fail point {}", point.split(':').next().unwrap()), 1).await;
    let other = start_worker(&fixture, None);
    doomed.kill();
    await_runs(&fixture, 4).await;
    each_once_and_none_missing(&fixture).await;
    drop(other);
}

async fn a_worker_that_dies_before_it_fires(w: &World) {
    a_run_whose_worker_died_starts_once(w, "run_schedules.before:2").await;
}

async fn a_worker_that_dies_with_the_answer_on_its_way(w: &World) {
    a_run_whose_worker_died_starts_once(w, "run_schedules.applied:2").await;
}

async fn all_workers_stop_and_start_within_the_time_of_a_run(w: &World) {
    let fixture = ProgramFixture::new(w);
    for round in 1..=3 {
        let worker = start_worker(&fixture, None);
        await_runs(&fixture, round * 2).await;
        worker.kill();
    }
    let _last = start_worker(&fixture, None);
    await_runs(&fixture, 8).await;
    each_once_and_none_missing(&fixture).await;
}

async fn a_pause_by_hand_outlasts_new_workers(w: &World) {
    let fixture = ProgramFixture::new(w);
    let worker = start_worker(&fixture, None);
    await_runs(&fixture, 1).await;
    let schedules = fixture.client.schedules();
    let listed = schedules.list().await.unwrap();
    let words: Vec<_> = listed.iter().map(ToString::to_string).collect();
    assert!(words[0].starts_with("default:ticks: ticks, every 1s; next "), "{words:?}");
    assert!(words[1].starts_with("seldom:seldom: seldom, 30 2 29 2 * (Europe/Berlin); next 20"));
    assert!(listed.iter().all(|info| info.schedule.origin == ScheduleOrigin::Code));
    let id = &listed[0].schedule.spec.id;
    schedules.reason("too loud").pause(id).await.unwrap();
    worker.kill();
    let worker = start_worker(&fixture, None);
    worker.logs("worker started", 1).await;
    let before = fixture.client.schedules().get(id).await.unwrap().unwrap();
    assert!(before.schedule.paused);
    // It declares its schedules with each heartbeat.
    let beats = || async {
        let workers = fixture.client.workers().await.unwrap();
        workers
            .iter()
            .any(|worker| worker.last_heartbeat_at.since(worker.started_at) > Duration::from_secs(3))
            .then_some(())
    };
    eventually("the new worker has beaten twice", beats).await;
    let after = fixture.client.schedules().get(id).await.unwrap().unwrap();
    assert_eq!((after.schedule.paused, after.schedule.enqueued), (true, before.schedule.enqueued));
    let before = reported_runs(&fixture).len();
    fixture.client.schedules().resume(id).await.unwrap();
    await_runs(&fixture, before + 1).await;
}

#[test]
fn the_list_of_tasks_shows_their_schedules() {
    let list = |arguments: &[&str]| run(&mut Program::command_of(env!("CARGO_BIN_EXE_e2e_ticks"), arguments)).out;
    let shown = list(&["tasks"]).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(shown.contains(" unused every 1s"), "{shown}");
    let seldom = list(&["tasks", "--json"]);
    let seldom = seldom.lines().find(|line| line.contains("\"seldom\"")).unwrap();
    assert!(seldom.contains(r#""schedule":"30 2 29 2 * (Europe/Berlin)""#), "{seldom}");
}

#[tokio::test(flavor = "multi_thread")]
async fn schedules_of_the_code_return_by_themselves_when_everything_was_flushed() {
    let server = RedisServer::start();
    let fixture = ProgramFixture::at(server.url());
    let worker = start_worker(&fixture, None);
    await_runs(&fixture, 2).await;
    let _: () = server.command(&["FLUSHALL"]);
    let before = reported_runs(&fixture).len();
    await_runs(&fixture, before + 2).await;
    assert_eq!(fixture.client.schedules().list().await.unwrap().len(), 2);
    each_fired_once(&fixture).await;
    drop(worker);
}

on_all_stores! {
    each_run_starts_once_while_workers_die_pause_and_return,
    a_worker_that_dies_before_it_fires,
    a_worker_that_dies_with_the_answer_on_its_way,
    all_workers_stop_and_start_within_the_time_of_a_run,
    a_pause_by_hand_outlasts_new_workers,
}
