//! Schedules that workers declare from their code.

use std::time::Duration;

use dtq::store::{DECLARATION_TTL, DeclareOutcome, RunOutcome, ScheduleAction, ScheduleOutcome, UNDECLARED_RETENTION};
use dtq::types::schedule::{ScheduleId, ScheduleOrigin};
use dtq_tests::{NIGHTLY, World, due_run, every, on_all_stores};

const MINUTE: Duration = Duration::from_secs(60);

fn id() -> ScheduleId {
    NIGHTLY.parse().unwrap()
}

async fn a_declared_schedule_is_made_once(w: &World) {
    let (_, outcome) = w.declare(&[every(60, NIGHTLY)], None).await;
    assert_eq!(outcome, DeclareOutcome::Stored);
    let tick = w.due_schedule().await;
    w.ran(due_run(&tick, 0, MINUTE)).await;
    let before = w.schedule(&id()).await.unwrap();
    assert_eq!((before.origin, before.declared), (ScheduleOrigin::Code, true));
    // A second worker, and the next heartbeat of the first one.
    w.declare(&[every(60, NIGHTLY)], None).await;
    w.declare(&[every(60, NIGHTLY)], Some(before.since)).await;
    assert_eq!(w.schedule(&id()).await.unwrap(), before);
    assert!(w.nothing_is_due().await);
}

async fn the_worker_that_started_last_decides(w: &World) {
    let (old, _) = w.declare(&[every(60, NIGHTLY)], None).await;
    w.advance(Duration::from_secs(1));
    let (new, outcome) = w.declare(&[every(5, NIGHTLY)], None).await;
    assert!(new > old && outcome == DeclareOutcome::Stored);
    assert_eq!(w.schedule(&id()).await.unwrap().spec, every(5, NIGHTLY));
    // Both continue to send heartbeats.
    assert_eq!(w.declare(&[every(60, NIGHTLY)], Some(old)).await.1, DeclareOutcome::Outdated);
    assert_eq!(w.declare(&[every(5, NIGHTLY)], Some(new)).await.1, DeclareOutcome::Stored);
    assert_eq!(w.schedule(&id()).await.unwrap().spec, every(5, NIGHTLY));
    // The new version is rolled back.
    w.advance(DECLARATION_TTL + Duration::from_secs(1));
    assert_eq!(w.declare(&[every(60, NIGHTLY)], Some(old)).await.1, DeclareOutcome::Stored);
    assert_eq!(w.schedule(&id()).await.unwrap().spec, every(60, NIGHTLY));
}

async fn an_edit_in_code_leaves_one_next_run(w: &World) {
    w.declare(&[every(2, NIGHTLY)], None).await;
    w.run_schedule(due_run(&w.due_schedule().await, 0, MINUTE)).await;
    w.advance(Duration::from_secs(1));
    w.declare(&[every(5, NIGHTLY)], None).await;
    let tick = w.due_schedule().await;
    assert_eq!((tick.schedule.next_run_at, &tick.schedule.spec), (None, &every(5, NIGHTLY)));
    w.run_schedule(due_run(&tick, 0, MINUTE / 2)).await;
    w.advance(MINUTE / 2);
    w.run_schedule(due_run(&w.due_schedule().await, 1, MINUTE * 10)).await;
    w.advance(MINUTE);
    w.declare(&[every(5, NIGHTLY)], None).await;
    assert!(w.nothing_is_due().await);
    assert_eq!(w.ready().await.len(), 1);
}

async fn an_edit_in_code_continues_before_the_run_that_is_due(w: &World) {
    w.declare(&[every(60, NIGHTLY)], None).await;
    w.ran(due_run(&w.due_schedule().await, 0, MINUTE)).await;
    let due = w.schedule(&id()).await.unwrap().next_run_at.unwrap();
    for attempts in [7, 8] {
        w.advance(MINUTE * 60);
        let mut edited = every(60, NIGHTLY);
        edited.policy.max_attempts = Some(attempts);
        w.declare(&[edited.clone()], None).await;
        let schedule = w.due_schedule().await.schedule;
        assert_eq!((schedule.spec, due.since(schedule.since)), (edited, Duration::from_millis(1)));
    }
}

async fn a_pause_outlasts_declarations_and_edits(w: &World) {
    w.declare(&[every(60, NIGHTLY)], None).await;
    w.schedule_action(&id(), ScheduleAction::Pause).await;
    w.declare(&[every(60, NIGHTLY)], None).await;
    w.advance(Duration::from_secs(1));
    w.declare(&[every(5, NIGHTLY)], None).await;
    // All workers were stopped for a long time and start again.
    w.advance(DECLARATION_TTL * 100);
    assert!(w.nothing_is_due().await);
    w.declare(&[every(5, NIGHTLY)], None).await;
    w.advance(MINUTE / 2);
    assert!(w.nothing_is_due().await);
    assert!(w.schedule(&id()).await.unwrap().paused);
    w.schedule_action(&id(), ScheduleAction::Resume).await;
    w.due_schedule().await;
}

async fn what_no_code_has_any_more_stops(w: &World) {
    w.declare(&[every(60, NIGHTLY)], None).await;
    w.run_schedule(due_run(&w.due_schedule().await, 0, DECLARATION_TTL * 2)).await;
    w.advance(DECLARATION_TTL * 2);
    assert!(w.nothing_is_due().await, "a worker of another program reads the queue and does not run it");
    assert!(!w.schedule(&id()).await.unwrap().declared);
    w.advance(UNDECLARED_RETENTION + MINUTE);
    assert!(w.nothing_is_due().await);
    assert_eq!(w.schedule(&id()).await, None, "in the end it is forgotten");
}

async fn what_is_declared_again_makes_up_for_what_was_missed(w: &World) {
    w.declare(&[every(60, NIGHTLY)], None).await;
    w.run_schedule(due_run(&w.due_schedule().await, 0, MINUTE)).await;
    let next = w.schedule(&id()).await.unwrap().next_run_at;
    w.advance(DECLARATION_TTL * 60);
    // A worker of another program.
    assert!(w.nothing_is_due().await);
    w.declare(&[every(60, NIGHTLY)], None).await;
    let tick = w.due_schedule().await;
    assert_eq!(tick.schedule.next_run_at, next, "missed runs count from there");
    w.ran(due_run(&tick, 1, MINUTE)).await;
    assert!(w.schedule(&id()).await.unwrap().declared);
}

async fn a_run_of_a_schedule_that_has_stopped_does_not_start(w: &World) {
    w.declare(&[every(60, NIGHTLY)], None).await;
    let tick = w.due_schedule().await;
    w.advance(DECLARATION_TTL * 2);
    assert!(w.nothing_is_due().await);
    assert_eq!(w.run_schedule(due_run(&tick, 1, MINUTE)).await, RunOutcome::Stale);
}

async fn what_stands_in_code_is_changed_there(w: &World) {
    w.declare(&[every(60, NIGHTLY)], None).await;
    for action in [ScheduleAction::Remove, ScheduleAction::Change(every(5, NIGHTLY))] {
        assert_eq!(w.change_schedule(&id(), action).await, ScheduleOutcome::InCode);
    }
    let add = ScheduleAction::Add(every(60, NIGHTLY));
    assert_eq!(w.change_schedule(&id(), add.clone()).await, ScheduleOutcome::Exists);
    // When no worker declares it any more, its name is free.
    w.advance(DECLARATION_TTL * 2);
    w.schedule_action(&id(), add).await;
    assert_eq!(w.schedule(&id()).await.unwrap().origin, ScheduleOrigin::Client);
    w.due_schedule().await;
}

async fn an_undeclared_one_can_be_removed(w: &World) {
    w.declare(&[every(60, NIGHTLY)], None).await;
    w.advance(DECLARATION_TTL * 2);
    w.schedule_action(&id(), ScheduleAction::Remove).await;
    assert_eq!(w.schedule(&id()).await, None);
}

async fn a_clients_schedule_is_not_taken_by_code(w: &World) {
    w.add(every(60, NIGHTLY)).await;
    assert_eq!(w.declare(&[every(5, NIGHTLY)], None).await.1, DeclareOutcome::Taken);
    assert_eq!(w.schedule(&id()).await.unwrap().spec, every(60, NIGHTLY));
}

async fn several_are_declared_in_one_step(w: &World) {
    let specs = [every(60, "default:a"), every(60, "default:b"), every(60, "default:c")];
    w.declare(&specs, None).await;
    let ticks = w.due_schedules_of("default").await;
    assert_eq!(ticks.len(), 3);
    for (tick, tasks) in ticks.iter().zip([0, 0, 0]) {
        w.ran(due_run(tick, tasks, MINUTE)).await;
    }
    w.advance(MINUTE / 2);
    assert!(w.nothing_is_due().await);
}

on_all_stores! {
    a_declared_schedule_is_made_once,
    the_worker_that_started_last_decides,
    an_edit_in_code_leaves_one_next_run,
    an_edit_in_code_continues_before_the_run_that_is_due,
    a_pause_outlasts_declarations_and_edits,
    what_no_code_has_any_more_stops,
    what_is_declared_again_makes_up_for_what_was_missed,
    a_run_of_a_schedule_that_has_stopped_does_not_start,
    what_stands_in_code_is_changed_there,
    an_undeclared_one_can_be_removed,
    a_clients_schedule_is_not_taken_by_code,
    several_are_declared_in_one_step,
}
