//! `dlq`: listing dead letters and acting on them.

use dtq::store::Transition;
use dtq::types::{ErrorKind, Failure, Status, TaskId};
use dtq_tests::{ProgramFixture, World, task};

use super::*;
use super::{same_in_a_users_program, tidy};

/// A dead letter with this message.
pub(super) async fn dead(w: &World, name: &str, queue: &str, message: &str) -> TaskId {
    let delivery = w.running(task(name).queue(queue)).await;
    let failure = Failure::new(ErrorKind::Error, message);
    w.settle_to(&delivery, Transition::Failed { failure }, Status::DeadLettered).await;
    delivery.lease.task_id
}

async fn dead_letters_are_listed_and_grouped(w: &World) {
    let fixture = ProgramFixture::new(w);
    for n in 0..3 {
        dead(w, "charge", "high", &format!("order {n} is gone")).await;
    }
    let other = dead(w, "report", "low", "no paper").await.to_string();
    let shown = lines(
        "
        id task status attempts enqueued finished error
        high:ID charge dead_lettered 1 of 30 SPAN ago SPAN ago order 0 is gone
        high:ID charge dead_lettered 1 of 30 SPAN ago SPAN ago order 1 is gone
        high:ID charge dead_lettered 1 of 30 SPAN ago SPAN ago order 2 is gone
        low:ID report dead_lettered 1 of 30 SPAN ago SPAN ago no paper
        ",
    );
    assert_eq!(tidy(&fixture.stdout(&["dlq", "list"])), shown);
    same_in_a_users_program(&fixture, &["dlq", "list"]);
    let shown = fixture.stdout(&["failures"]);
    assert!(shown.starts_with("minor in high") && shown.contains(&format!("dtq get {other}")), "{shown}");
    let group = fixture.json(&["failures", "--queue", "high"]).remove(0);
    assert_eq!((&group["count"], &group["error_pattern"]), (&3.into(), &"order # is gone".into()));
    let count = |arguments: &[&str]| fixture.json(&[&["dlq", "list"], arguments].concat()).len();
    assert_eq!(count(&["--error-contains", "order 1"]), 1);
    assert_eq!(count(&["--task", "charge", "--error-kind", "error", "--finished-since", "1h"]), 3);
    assert_eq!(count(&["--error-kind", "panic"]), 0);
    assert_eq!(
        fixture.dtq(&["dlq", "list", "--limit", "2"]).err,
        "showing only the first 2; raise --limit to see more\n"
    );
}

async fn all_that_fit_are_requeued_discarded_and_removed(w: &World) {
    let fixture = ProgramFixture::new(w);
    for (verb, done, task, left) in
        [("requeue", "requeued", "a", 4), ("discard", "discarded", "b", 2), ("purge", "purged", "c", 0)]
    {
        if left == 4 {
            for name in ["a", "b", "c"] {
                dead(w, name, "high", "first 1").await;
                dead(w, name, "high", "first 2").await;
            }
        }
        let arguments = ["dlq", verb, "--queue", "high", "--task", task, "--reason", "tested"];
        let ended = fixture.dtq(&arguments);
        assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{verb}: {ended:?}");
        let question =
            format!("2 tasks will be {done} (queue:high status:dead_lettered task:{task}):\ndtq:        2  in high\n");
        assert!(ended.err.contains(&question) && ended.err.contains("--yes"), "{verb}: {}", ended.err);
        let ended = fixture.dtq(&[&arguments[..], &["--yes"]].concat());
        assert_eq!((ended.code, ended.out), (Some(0), format!("2 {done}\n")), "{}", ended.err);
        assert_eq!(fixture.json(&["dlq", "list"]).len(), left, "{verb}");
        let entry = fixture.json(&["audit", "--limit", "1"]).remove(0);
        assert_eq!((&entry["tasks"], &entry["reason"]), (&2.into(), &"tested".into()), "{entry}");
    }
    let ended = fixture.dtq(&["dlq", "purge", "--queue", "high"]);
    assert_eq!((ended.code, ended.err.as_str()), (Some(0), "no matching tasks\n"), "nothing to ask: {ended:?}");
}

async fn single_ones_are_dealt_with_by_id(w: &World) {
    let fixture = ProgramFixture::new(w);
    for (verb, done) in [("requeue", "requeued"), ("discard", "discarded"), ("purge", "purged")] {
        let id = dead(w, "a", verb, "no way").await.to_string();
        if verb != "requeue" {
            let ended = fixture.dtq(&["dlq", verb, &id]);
            assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{verb}: {ended:?}");
            assert!(ended.err.contains(&id) && ended.err.contains("--yes"), "{verb}: {ended:?}");
        }
        assert_eq!(fixture.stdout(&["dlq", verb, &id, "--yes"]), format!("{id}: {done}\n"));
        let again = fixture.dtq(&["dlq", verb, &id, "--yes", "--json"]);
        assert_eq!(again.code, Some(1), "{verb}: {again:?}");
        assert_ne!(json_lines(&again.out)[0]["outcome"], "done", "{verb}");
    }
    let ended = fixture.dtq(&["dlq", "purge"]);
    assert_eq!(ended.code, Some(2), "all of everything is never meant: {ended:?}");
}

async fn a_task_that_an_action_does_not_apply_to_gets_a_remedy(w: &World) {
    let fixture = ProgramFixture::new(w);
    for (command, status, remedy) in [
        ("run-now", Status::Waiting, "has to wait for its step, signal or timer"),
        ("run-now", Status::DeadLettered, "use requeue"),
        ("requeue", Status::Retrying, "use run-now"),
    ] {
        let id = w.create_with_status(status).await.id;
        let ended = fixture.dtq(&[command, &id.to_string()]);
        assert!(ended.code == Some(1) && ended.err.contains(remedy), "{ended:?}");
    }
    for (arguments, remedy) in [
        (&["requeue", "--queue", "at-retrying"][..], "needs a status"),
        (&["requeue", "--queue", "at-retrying", "--arguments", "{}"], "by id or with --key"),
        (&["dlq", "list", "--status", "queued"], "leave out the status"),
    ] {
        let ended = fixture.dtq(arguments);
        assert!(ended.code == Some(2) && ended.err.contains(remedy), "{ended:?}");
    }
}

async fn dead_letters_are_counted_as_they_are_now(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.create_as(Status::DeadLettered, task("a")).await;
    let purged = w.create_as(Status::DeadLettered, task("a")).await.id.to_string();
    fixture.stdout(&["dlq", "purge", &purged, "--yes"]);
    for arguments in [&["status"][..], &["queue", "list"]] {
        let shown = fixture.stdout(arguments);
        let row = shown.lines().find(|line| line.starts_with("default")).unwrap();
        assert!(row.ends_with(" 1"), "{arguments:?}: {shown}");
    }
    assert_eq!(fixture.json(&["queue", "list"])[0]["dead_lettered"], 2);
}

on_all_stores! {
    dead_letters_are_listed_and_grouped,
    all_that_fit_are_requeued_discarded_and_removed,
    single_ones_are_dealt_with_by_id,
    a_task_that_an_action_does_not_apply_to_gets_a_remedy,
    dead_letters_are_counted_as_they_are_now,
}
