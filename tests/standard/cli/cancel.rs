//! `cancel`: its question, its effect, and its output.

use dtq::types::Status;
use dtq_tests::{task, unknown_id};

use super::*;

async fn without_a_yes_and_without_a_terminal_nothing_is_done(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("charge")).await;
    let ended = fixture.dtq(&["cancel", &id.to_string()]);
    assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{ended:?}");
    let words = format!(
        "dtq: 1 task will be cancelled:\ndtq:   {id}  charge  queued\ndtq: Nothing was done: there is no terminal to \
         ask for confirmation. Use --yes to skip it\n"
    );
    assert_eq!(ended.err, words);
    assert_eq!(w.status(&id).await, Status::Queued);
}

async fn after_a_yes_they_are_cancelled_and_each_outcome_is_printed(w: &World) {
    let fixture = ProgramFixture::new(w);
    let waiting = w.enqueue(task("a")).await;
    let running = w.create_as(Status::Running, task("a").queue("busy")).await.id;
    let done = w.create_as(Status::Succeeded, task("a").queue("done")).await.id;
    let unknown = unknown_id("default");
    let ids = [&waiting, &running, &done, &unknown].map(ToString::to_string);
    let arguments = ["cancel", &ids[0], &ids[1], &ids[2], &ids[3], "--yes", "--reason", "not needed"];
    let ended = fixture.dtq(&arguments);
    assert_eq!(ended.code, Some(1), "one is not known: {ended:?}");
    let output = format!(
        "{waiting}: cancelled\n{running}: cancellation requested\n{done}: nothing changed: its status is succeeded\n"
    );
    assert_eq!(
        (ended.out, ended.err),
        (output, format!("{unknown}: task not found: it never existed, or its retention period has ended\n"))
    );
    assert_eq!(w.status(&waiting).await, Status::Cancelled);
    assert!(w.record(&running).await.cancel_requested);
    assert_eq!(w.record(&waiting).await.last_failure().unwrap().message, "not needed");
}

async fn unknown_programs_are_named(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("a")).await.to_string();
    let arguments = ["cancel", &id, "--yes"];
    let answers: Vec<_> = (0..2).map(|_| fixture.json(&arguments).remove(0)).collect();
    assert_eq!((&answers[0]["id"], &answers[0]["outcome"]), (&id.as_str().into(), &"cancelled".into()));
    assert_eq!((&answers[1]["outcome"], &answers[1]["status"]), (&"already_finished".into(), &"cancelled".into()));
}

async fn a_task_is_found_by_its_idempotency_key(w: &World) {
    let fixture = ProgramFixture::new(w);
    let enqueue = ["enqueue", "quick", r#"{"n":1}"#, "--queue", "high", "--idempotency-key", "order-17"];
    let ended = fixture.dtq(&enqueue);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let id = ended.out.trim().to_owned();
    let again = fixture.dtq(&enqueue);
    assert_eq!((again.code, again.out.trim()), (Some(0), id.as_str()), "{again:?}");
    assert!(again.err.contains("no new task was created"), "{again:?}");
    let key = ["--key", "order-17"];
    assert_eq!(fixture.json(&[&["get"], &key[..]].concat())[0]["id"], id.as_str());
    assert_eq!(fixture.stdout(&[&["cancel", "--yes"], &key[..]].concat()), format!("{id}: cancelled\n"));
    let ended = fixture.dtq(&["get", "--key", "order-18", "--queue", "high"]);
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(ended.err.contains("no matching task has the key \"order-18\""), "{ended:?}");
}

async fn a_key_cancels_only_the_task_that_the_other_options_select(w: &World) {
    let fixture = ProgramFixture::new(w);
    let charge = w.enqueue(task("charge").key("k")).await;
    let refund = w.enqueue(task("refund").key("k")).await;
    let urgent = w.enqueue(task("refund").key("k").queue("high")).await;
    let cancel = |options: &[&str]| fixture.dtq(&[&["cancel", "--yes", "--key", "k"], options].concat());

    let ambiguous = cancel(&["--task", "refund"]);
    assert!(ambiguous.err.contains(&refund.to_string()) && ambiguous.err.contains("--queue"), "{ambiguous:?}");
    for options in [&["--task", "charge", "--queue", "high"][..], &["--task", "charge", "--status", "running"], &[]] {
        assert_ne!(cancel(options).code, Some(0), "{options:?}");
    }
    assert_eq!(w.stats().await.queued, 2);

    assert_eq!(cancel(&["--queue", "high"]).out, format!("{urgent}: cancelled\n"));
    assert_eq!(fixture.json(&["get", "--key", "k", "--task", "charge"])[0]["id"], charge.to_string());
}

async fn one_may_be_quiet(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("a")).await.to_string();
    assert_eq!(fixture.stdout(&["cancel", &id, "--yes", "--quiet"]), "");
}

async fn all_that_fit_are_cancelled(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue_many(3, || task("charge").queue("high")).await;
    let other = w.enqueue(task("report").queue("high")).await;
    w.create_as(Status::Running, task("charge").queue("busy")).await;
    let arguments = ["cancel", "--queue", "high", "--queue", "busy", "--task", "charge"];
    let ended = fixture.dtq(&arguments);
    assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{ended:?}");
    let question = "dtq: 4 tasks will be cancelled (queue:high,busy status:waiting,retrying,delayed,queued,running \
                    task:charge):\n\
                    dtq:        1  in busy\ndtq:        3  in high\n";
    assert!(ended.err.starts_with(question), "{ended:?}");
    let output = "3 cancelled, cancellation requested for 1\n";
    assert_eq!(fixture.stdout(&[&arguments[..], &["--yes"]].concat()), output);
    assert_eq!(w.status(&other).await, Status::Queued);
    let ended = fixture.dtq(&["cancel", "--queue", "high", "--task", "charge"]);
    assert_eq!((ended.code, ended.err.as_str()), (Some(0), "no matching tasks\n"));
    let ended = fixture.dtq(&["cancel", "--queue", "high", "--status", "succeeded", "--yes"]);
    assert!(ended.code == Some(2) && ended.err.contains("cancel does not apply to succeeded tasks"), "{ended:?}");
    assert_eq!(fixture.dtq(&["cancel", "--status", "queued", "--yes"]).code, Some(2), "of which queue or task?");
    w.enqueue(task("report")).await;
    assert_eq!(fixture.stdout(&["cancel", "--task", "report", "--yes"]), "2 cancelled\n");
}

on_all_stores!(
    all_that_fit_are_cancelled,
    without_a_yes_and_without_a_terminal_nothing_is_done,
    after_a_yes_they_are_cancelled_and_each_outcome_is_printed,
    unknown_programs_are_named,
    one_may_be_quiet,
    a_task_is_found_by_its_idempotency_key,
    a_key_cancels_only_the_task_that_the_other_options_select,
);
