//! `requeue` and `dlq requeue`.

use dtq::types::Status;
use dtq_tests::{DEFAULT, run, task};

use super::dead_letters::dead;
use super::*;
use crate::sample_workflows::refunded_order;

async fn some_run_again_by_id(w: &World) {
    let fixture = ProgramFixture::new(w);
    let letter = dead(w, "quick", "default", "no way").await;
    let done = w.create_as(Status::Succeeded, task("quick").queue("done")).await.id;
    let ids = [letter.to_string(), done.to_string()];
    let ended = fixture.dtq(&["requeue", &ids[0], &ids[1], "--arguments", r#"{"n":17}"#]);
    assert_eq!((ended.code, ended.out), (Some(1), format!("{letter}: requeued\n")), "{}", ended.err);
    assert!(ended.err.contains(&format!("{done}: nothing changed: its status is succeeded")), "{}", ended.err);
    assert!(
        ended.err.contains("dtq does not define the task \"quick\", so its arguments were not checked"),
        "{}",
        ended.err
    );
    let record = w.record(&letter).await;
    assert_eq!((record.status, record.payload.as_ref()), (Status::Queued, &br#"{"n":17}"#[..]));
    let answer = fixture.json(&["requeue", &ids[1], "--include-succeeded"]).remove(0);
    assert_eq!((&answer["id"], &answer["outcome"]), (&ids[1].as_str().into(), &"done".into()));
    assert_eq!(w.status(&done).await, Status::Queued);
}

async fn new_arguments_are_held_against_the_task(w: &World) {
    let fixture = ProgramFixture::new(w);
    let letter = dead(w, "quick", "default", "no way").await;
    let arguments = ["requeue", &letter.to_string(), "--arguments", r#"{"m":17}"#];
    let ended = run(Program::command(&arguments).env("DTQ_URL", &fixture.url));
    assert_eq!(ended.code, Some(2), "{ended:?}");
    assert!(ended.err.contains("task \"quick\"") && ended.err.contains("`m`"), "{ended:?}");
    assert_eq!(w.status(&letter).await, Status::DeadLettered);
}

async fn a_requeue_names_the_tasks_whose_key_is_owned(w: &World) {
    let fixture = ProgramFixture::new(w);
    let program = |arguments: &[&str]| run(Program::command(arguments).env("DTQ_URL", &fixture.url));
    let letter = w.create_as(Status::DeadLettered, task("quick").unique("k")).await.id;
    let other = w.create_as(Status::DeadLettered, task("quick").unique("other")).await.id;
    let owner = w.enqueue(task("quick").unique("k")).await.to_string();
    let ended = program(&["requeue", &letter.to_string()]);
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(ended.err.contains(&owner), "{ended:?}");
    let ended = program(&["dlq", "requeue", "--queue", DEFAULT, "--yes"]);
    assert_eq!((ended.code, ended.out.as_str()), (Some(1), "1 requeued, 1 skipped (key in use)\n"), "{ended:?}");
    assert!(ended.err.contains(&format!("{letter}: ")) && ended.err.contains(&owner), "{ended:?}");
    assert_eq!((w.status(&letter).await, w.status(&other).await), (Status::DeadLettered, Status::Queued));
}

async fn a_requeue_announces_and_discards_superseded_dead_letters(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.fail(&w.running(task("sync").latest("k")).await).await;
    w.enqueue(task("sync").latest("k")).await;
    let requeue = |flag| fixture.dtq(&["requeue", "--queue", "default", "--status", "dead_lettered", flag]).out;
    assert_eq!(requeue("--dry-run"), "0 would be requeued, 1 discarded (superseded by a later call)\n");
    assert_eq!(w.stats().await.dead_letters, 1);
    assert!(requeue("--yes").contains("1 discarded"));
    assert_eq!(w.stats().await.dead_letters, 0);
}

async fn a_refused_requeue_lists_what_has_started_and_offers_force(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = refunded_order(w).await.to_string();
    refunded_order(w).await;
    let edited = fixture.dtq(&["requeue", &id, r#"--arguments={"new":1}"#]);
    assert!(edited.code == Some(1) && edited.err.contains("need `requeue --restart`"), "{edited:?}");

    for command in [&["requeue", &id, "--yes"][..], &["dlq", "requeue", "--queue", "default", "--yes"]] {
        let refused = fixture.dtq(command);
        assert!(refused.code == Some(1) && refused.err.contains("add `--force`"), "{refused:?}");
        assert!(refused.err.contains("it has started `sample_refund`"), "{refused:?}");
        assert!(fixture.stdout(&[command, &["--force"]].concat()).contains("requeued"));
    }
    assert_eq!(w.dead_letters().await, []);
}

#[dtq::task(on_failure = cli_parcel_lost)]
async fn cli_parcel() {}

#[dtq::task]
async fn cli_parcel_lost(_failed: dtq::FailedTask<cli_parcel>) {}

async fn a_requeue_mentions_an_on_failure_task(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = cli_parcel::enqueue().on(&w.client()).await.unwrap().id().to_string();
    cli_parcel::enqueue().on(&w.client()).await.unwrap();
    for delivery in [w.claim_one().await, w.claim_one().await] {
        w.fail(&delivery).await;
    }
    let by_filter = ["dlq", "requeue", "--queue", "default"];
    for (command, tasks) in [(&by_filter[..], 2), (&["dlq", "requeue", &id], 1)] {
        let line = fixture.dtq(&[command, &["--dry-run"]].concat()).out;
        assert_eq!(line, format!("{tasks} would be requeued, {tasks} of them after their `on_failure` task\n"));
    }
    assert_eq!(fixture.json(&[&by_filter[..], &["--dry-run"]].concat())[0]["after_on_failure"], 2);
    let unconfirmed = fixture.dtq(&by_filter);
    assert!(unconfirmed.err.contains("2 tasks had enqueued an `on_failure` task"), "{unconfirmed:?}");

    let one = fixture.dtq(&["requeue", &id]);
    assert!(one.code == Some(0) && one.err.contains("`on_failure` task `cli_parcel_lost`"), "{one:?}");
    let all = fixture.stdout(&["dlq", "requeue", "--queue", "default", "--yes"]);
    assert!(all.starts_with("1 requeued, 1 of them after their `on_failure` task"), "{all}");
}

on_all_stores! {
    a_requeue_mentions_an_on_failure_task,
    some_run_again_by_id,
    new_arguments_are_held_against_the_task,
    a_requeue_names_the_tasks_whose_key_is_owned,
    a_requeue_announces_and_discards_superseded_dead_letters,
    a_refused_requeue_lists_what_has_started_and_offers_force,
}
