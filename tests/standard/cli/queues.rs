//! `queue list` and `workers`.

use std::time::Duration;

use dtq::types::Status;
use dtq_tests::{info, queue, task, with};

use super::same_in_a_users_program;
use super::*;

async fn queues_are_listed_with_their_counts(w: &World) {
    let fixture = ProgramFixture::new(w);
    assert_eq!(fixture.dtq(&["queue", "list"]).out, "", "no heading over nothing");
    w.create_as(Status::Queued, task("a").queue("high")).await;
    w.create_as(Status::Delayed, task("a").queue("high")).await;
    w.create_as(Status::DeadLettered, task("a")).await;
    // The column widths do not depend on the run, so this is the exact output.
    let shown = lines(
        "
        queue    queued  running  delayed  retrying  waiting  succeeded  cancelled  expired  retries  \
            failed permanently  dead letters
        default       0        0        0         0        0          0          0        0        0                   \
            1             1
        high          1        0        1         0        0          0          0        0        0                   \
            0             0
        ",
    );
    assert_eq!(fixture.stdout(&["queue", "list"]), shown);
    same_in_a_users_program(&fixture, &["queue", "list"]);
    let listed = fixture.json(&["queue", "list"]);
    assert_eq!(listed[0]["queue"], "default");
    assert_eq!(fixture.json(&["queue", "list", "high"]), listed[1..]);
    assert_eq!((&listed[1]["queued"], &listed[1]["delayed"], &listed[1]["retries"]), (&1.into(), &1.into(), &0.into()));
}

async fn a_queue_that_is_misspelt_is_refused(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("a").queue("billing")).await;
    for arguments in
        [&["queue", "list", "biling"][..], &["events", "--queue", "biling"], &["audit", "--queue", "biling"]]
    {
        let ended = fixture.dtq(arguments);
        assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{arguments:?}: {ended:?}");
        let words = "dtq: no queue is named \"biling\": did you mean \"billing\"? Run `dtq queue list` to list them\n";
        assert_eq!(ended.err, words, "{arguments:?}");
    }
}

async fn workers_are_listed_with_what_they_do(w: &World) {
    let fixture = ProgramFixture::new(w);
    let ended = fixture.dtq(&["workers"]);
    assert_eq!((ended.code, ended.out.as_str(), ended.err.as_str()), (Some(0), "", "no live workers\n"));
    let queues = vec![queue("high"), queue("default")];
    let one = with!(info("w1"), queues = queues, tasks = vec!["charge".into()], concurrency = 8, running = 3);
    w.heartbeat(one, Duration::from_secs(3600)).await;
    let shown = lines(
        "
        worker running started heartbeat queues tasks
        w1 3 of 8 AT (SPAN ago) SPAN ago high, default charge
        ",
    );
    assert_eq!(tidy(&fixture.stdout(&["workers"])), shown);
    let listed = fixture.json(&["workers"]).remove(0);
    assert_eq!((&listed["id"], &listed["concurrency"], &listed["running"]), (&"w1".into(), &8.into(), &3.into()));
    assert_eq!(listed["queues"], serde_json::json!(["high", "default"]));
    assert_eq!(listed["tasks"], serde_json::json!(["charge"]));
}

async fn a_real_worker_reports_its_tasks(w: &World) {
    let fixture = ProgramFixture::new(w);
    let _worker = fixture.worker(&["--concurrency", "7"]).await;
    let listed = || async { fixture.client.workers().await.unwrap().pop() };
    dtq_tests::eventually("the worker is listed", listed).await;
    let listed = fixture.json(&["workers"]).remove(0);
    assert_eq!(listed["concurrency"], 7);
    assert!(listed["tasks"].as_array().unwrap().contains(&"quick".into()), "{listed}");
}

on_all_stores!(
    queues_are_listed_with_their_counts,
    a_queue_that_is_misspelt_is_refused,
    workers_are_listed_with_what_they_do,
    a_real_worker_reports_its_tasks,
);
