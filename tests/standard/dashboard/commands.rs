//! Each command that `doctor` and `failures` print, and each button on Failures, in the situation that produces it.

use std::process::Command;

use dtq::prelude::*;
use dtq::types::{ErrorKind, Failure, OnDeadLetter, Status};
use dtq_tests::{ProcessOutput, ProgramFixture, WorkerFixture, eventually, info, on_all_stores, stdout_of, task};

use super::problems::problems;
use super::*;
use crate::sample_workflows::{
    block, catch_up_with_commands, order_with_unreadable_signal, refunded_order, run_until, sample_charge,
    sample_slow_refund, started_order,
};

/// Runs a command as a shell would, and confirms it if it asks.
fn try_run(w: &World, line: &str) -> ProcessOutput {
    let words = stdout_of(Command::new("sh").args(["-c", &format!("printf '%s\\n' {line}")]));
    let mut words = Vec::from_iter(words.lines());
    let mut ended = ProgramFixture::new(w).dtq(&words);
    if ended.err.contains("--yes") {
        words.push("--yes");
        ended = ProgramFixture::new(w).dtq(&words);
    }
    catch_up_with_commands(w);
    ended
}

/// Returns the output of a command that must succeed.
fn run(w: &World, line: &str) -> String {
    let ended = try_run(w, line);
    assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
    ended.out
}

/// Returns the first command of `doctor` that begins with these words.
async fn advice(w: &World, start: &str) -> String {
    let report: serde_json::Value = serde_json::from_str(&open(w, "/api/v1/doctor").await.html).unwrap();
    let texts = report["items"].as_array().unwrap().iter().flat_map(|item| [&item["remedy"], &item["message"]]);
    let mut commands = texts.filter_map(|text| text.as_str()).flat_map(|text| text.split("dtq ").skip(1));
    let command =
        commands.find(|command| command.starts_with(start)).unwrap_or_else(|| panic!("no {start} in {report}"));
    command.split('`').next().unwrap().to_owned()
}

async fn follow(w: &World, start: &str) -> String {
    run(w, &advice(w, start).await)
}

/// Returns the commands that `failures` prints after a label.
fn offered(w: &World, label: &str) -> Vec<String> {
    let command = |line: &str| Some(line.trim().strip_prefix(label)?.trim().strip_prefix("dtq ")?.to_owned());
    run(w, "failures").lines().filter_map(command).collect()
}

async fn failing_tasks_are_paused_retried_and_resumed(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    for (scope, resume) in [("group", "queue resume"), ("charge", "queue limits"), ("default", "queue resume")] {
        for name in ["charge", if scope == "default" { "refund" } else { "charge" }] {
            w.enqueue_many(8, || if scope == "group" { task(name).group("it's us") } else { task(name) }).await;
        }
        let retry = |_: &_| Transition::Retry { delay: HOUR, failure: failure("not yet") };
        settle_on(w, &claim_request(0).worker, w.claim(16).await, retry).await;
        let [pause, retry] = [advice(w, "queue ").await, advice(w, "run-now").await];
        assert_eq!([offered(w, "To pause"), offered(w, "To retry now")], [[pause.as_str()], [retry.as_str()]]);
        assert!(run(w, &offered(w, "Example")[0]).contains("not yet"));
        open(w, "/failures").await.press(&format!("Pause {scope}"), &[]).await;
        open(w, "/failures").await.press(&format!("Resume {scope}"), &[]).await;
        open(w, "/failures").await.shows("1 error needs attention");

        run(w, &pause);
        run(w, &retry);
        assert!(w.claim(16).await.is_empty());
        follow(w, resume).await;
        for _ in 0..16 {
            w.succeed(&w.claim(1).await[0]).await;
        }
    }
}

async fn dead_letters_are_discarded_purged_and_requeued(w: &World) {
    for (page, button) in [("/failures", "Discard 2"), ("/tasks?filter=status:dead_lettered", "Purge all")] {
        fail_many(w, 2, || task("charge"), "no `card` for 'it'").await;
        open(w, page).await.press(button, &[]).await;
        assert_eq!(w.stats().await.dead_letters, 0);
    }
    fail_many(w, 2, || task("charge"), "no `card` for 'it'").await;
    assert!(follow(w, "failures").await.contains("Dead letters       2"));
    assert_eq!(run(w, &offered(w, "To requeue")[0]), "2 requeued\n");
}

async fn limits_that_stop_tasks_are_lifted(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    for limit in ["--concurrency 0", "--group 7 --concurrency 0", "--group 7 --task-concurrency hook=0"] {
        w.enqueue(task("hook").group("7")).await;
        run(w, &format!("queue limits default {limit}"));
        assert!(w.claim(1).await.is_empty());
        follow(w, "queue limits").await;
        w.succeed(&w.claim_one().await).await;
    }
    w.enqueue(task("hook")).await;
    run(w, "queue limits default --max-depth 1");
    run(w, &advice(w, "queue limits").await.replace('N', "2"));
    w.enqueue(task("hook")).await;
}

async fn the_task_that_blocks_an_ordered_group_is_named_and_run(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    let ids = w.enqueue_many(2, || task("hook").ordered("acme", OnDeadLetter::Hold)).await;
    w.fail(&w.claim_one().await).await;
    assert!(follow(w, "queue limits").await.contains("acme"));
    follow(w, "requeue").await;

    w.retry(&w.claim_one().await, 24 * HOUR).await;
    assert!(run(w, &format!("get {}", ids[1])).contains(&format!("{} (retrying, attempt 1", ids[0])));
    open(w, &format!("/task?id={}", ids[1])).await.shows("last error: not yet").follow(&ids[0].to_string()).await;
    w.advance(HOUR);
    open(w, "/").await.has("Error", "not yet").has("Tasks behind them", "1");
    follow(w, "run-now").await;
    assert_eq!(w.status(&ids[0]).await, Status::Queued);

    w.fail(&w.claim_one().await).await;
    follow(w, "dlq discard").await;
    assert_eq!(w.claim_one().await.lease.task_id, ids[1]);
}

async fn a_group_that_stays_rate_limited_is_named(w: &World) {
    w.heartbeat(info("w1"), ALIVE).await;
    w.enqueue_many(10, || task("hook").group("acme")).await;
    let failure = Failure::new(ErrorKind::RateLimited, "too many requests");
    w.settle(&w.claim(1).await[0], Transition::RateLimited { delay: HOUR, failure }).await;
    assert_eq!(problems(w).await, [""; 0]);
    w.advance(6 * MINUTE);
    assert_eq!(problems(w).await, ["hook is failing in default."]);
    open(w, "/failures").await.has("Group", "acme").has("Tasks behind them", "9");
    follow(w, "queue resume").await;
    assert_eq!(w.claim(10).await.len(), 10);
}

async fn tasks_that_no_worker_can_run_are_abandoned(w: &World) {
    w.heartbeat(with!(info("w1"), tasks = vec!["charge".into()]), ALIVE).await;
    let attempt = w.running(task("charge")).await;
    let failure = Failure::new(ErrorKind::Undecodable, "missing field");
    w.settle(&attempt, Transition::Postpone { delay: MINUTE, failure }).await;
    let undecodable = attempt.lease.task_id;
    assert!(follow(w, "list").await.contains(&undecodable.to_string()));
    let unknown = w.enqueue(task("chrage")).await;
    for (id, command) in [(undecodable, "cancel ID"), (unknown, "cancel --force ID")] {
        run(w, &advice(w, command).await.replace("ID", &id.to_string()));
        assert_eq!(w.status(&id).await, Status::Cancelled);
    }
}

async fn workflows_that_cannot_continue_are_repaired(w: &World) {
    let blocked = w.enqueue(task("fulfill").workflow()).await;
    for _ in 0..5 {
        block(w, Duration::ZERO).await;
    }
    for (command, status) in [("run-now", Status::Queued), ("cancel --force", Status::Cancelled)] {
        block(w, HOUR).await;
        follow(w, command).await;
        assert_eq!(w.status(&blocked).await, status);
    }

    let order = order_with_unreadable_signal(w).await;
    assert!(follow(w, "get").await.contains("cannot be read"));
    follow(w, "signal drop").await;
    run_until(w, &order, "approved").await;
    assert!(!problems(w).await.concat().contains("signal"));
}

/// Fails. Its compensation fails too if `refund` is 100 or more.
#[dtq::task]
async fn sample_trip(flow: &Flow, refund: u32) -> Result<(), TaskError> {
    flow.run(sample_charge::enqueue(1)).compensate(sample_charge::enqueue(refund)).await?;
    Err("sold out".into())
}

async fn sagas_that_owe_something_come_first_and_only_they_are_requeued(w: &World) {
    let trip = async |refund| {
        let id = sample_trip::enqueue(refund).on(&w.client()).await.unwrap().id().clone();
        run_until(w, &id, "dead_lettered").await;
        id.to_string()
    };
    let [_, _, owing] = [trip(2).await, trip(2).await, trip(100).await];
    refunded_order(w).await;
    let page = open(w, "/failures").await;
    assert!(between(&page.html, "class=\"entry\"", "</section>").next().unwrap().contains("card 100 was declined"));
    page.shows("it has started `sample_refund`");
    assert!(!page.html.contains("it has undone its steps"));
    assert!(follow(w, "dlq list").await.contains(&owing));
    assert!(follow(w, "get").await.contains("it still has to undo"));
    assert_eq!(page.press("Discard 2", &[]).await.headline(), "2 discarded.");

    trip(2).await;
    for (label, result) in [("To discard", "1 discarded\n"), ("To requeue", "1 requeued\n")] {
        assert_eq!(Vec::from_iter(offered(w, label).iter().map(|command| run(w, command))), [result]);
    }

    // These commands are in the reasons for a refusal, and in the error of a saga.
    let owing_id = owing.parse().unwrap();
    run_until(w, &owing_id, "dead_lettered").await;
    run(w, &format!("requeue {owing} --skip-failed"));
    run_until(w, &owing_id, "cancelled").await;
    let undone = trip(2).await;
    run(w, &format!("requeue {undone} --restart --force"));
    assert_eq!(w.status(&undone.parse().unwrap()).await, Status::Queued);
}

async fn a_workflow_that_needs_force_does_not_hide_the_requeue_of_others(w: &World) {
    started_order(w, 100).await;
    refunded_order(w).await;
    let listed = run(w, "failures");
    assert!(listed.contains("some of them: ") && listed.contains("it has started `sample_refund`"), "{listed}");
    let ended = try_run(w, &offered(w, "To requeue")[0]);
    assert!(ended.out.contains("1 requeued"), "{ended:?}");
}

/// Fails to undo one step, while it waits a day for the compensation of another.
#[dtq::task]
async fn sample_journey(flow: &Flow) -> Result<(), TaskError> {
    let car = flow.run(sample_charge::enqueue(1)).compensate(sample_charge::enqueue(100));
    let hotel = flow.run(sample_charge::enqueue(2)).compensate(sample_slow_refund::enqueue());
    tokio::try_join!(car, hotel)?;
    Err("sold out".into())
}

async fn a_failed_compensation_is_reported_before_its_saga_ends(w: &World) {
    let saga = sample_journey::enqueue().on(&w.client()).await.unwrap();
    let worker = WorkerFixture::new(w).worker().await;
    let waits =
        async || saga.record().await.unwrap()?.waits_for.filter(|what| what == "the compensation sample_slow_refund");
    eventually("only one compensation is left", waits).await;
    worker.stop().await;

    assert!(follow(w, "get").await.contains("card 100 was declined"));
    assert_eq!(offered(w, "To pause"), [""; 0]);
    open(w, "/failures").await.has("Saga", &saga.id().to_string());
    open(w, &format!("/task?id={}", saga.id())).await.shows("You can repeat it once the other steps have ended");
}

on_all_stores! {
    a_workflow_that_needs_force_does_not_hide_the_requeue_of_others,
    a_failed_compensation_is_reported_before_its_saga_ends,
    failing_tasks_are_paused_retried_and_resumed,
    dead_letters_are_discarded_purged_and_requeued,
    limits_that_stop_tasks_are_lifted,
    the_task_that_blocks_an_ordered_group_is_named_and_run,
    a_group_that_stays_rate_limited_is_named,
    tasks_that_no_worker_can_run_are_abandoned,
    workflows_that_cannot_continue_are_repaired,
    sagas_that_owe_something_come_first_and_only_they_are_requeued,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nearly_full_server_gets_room() {
    let w = &World::redis_with(&["--maxmemory", "100mb"]).await;
    let [finished, queued] = [w.create_as(Status::Succeeded, task("a")).await.id, w.enqueue(task("a")).await];
    w.server().command::<()>(&["SETRANGE", "large", "97000000", "x"]);
    follow(w, "queue prune").await;
    run(w, &advice(w, "queue purge").await.replace("QUEUE", "default"));
    assert!(w.get(&finished).await.is_none() && w.get(&queued).await.is_none());
}
