//! `get`: a task's whole record.

use dtq::store::Claim;
use dtq::types::Status;
use dtq_tests::{LEASE, ProgramFixture, World, claim_request, task, unknown_id};

use super::*;
use super::{same_in_a_users_program, tidy};

async fn a_succeeded_task_is_shown_with_its_result(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.create_as(Status::Succeeded, task("charge").payload(r#"{"order":17}"#)).await.id.to_string();
    let shown = lines(
        "
        id: default:ID
        task: charge
        status: succeeded
        attempts: 1 of 30
        priority: 5
        arguments: {\"order\":17}
        enqueued: AT (SPAN ago)
        started: AT (SPAN ago)
        worker: w1
        finished: AT (SPAN ago)
        result: \"done\"
        ",
    );
    assert_eq!(tidy(&fixture.stdout(&["get", &id])), shown);
    same_in_a_users_program(&fixture, &["get", &id]);
}

async fn a_task_is_shown_with_its_keys(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = fixture.dtq(&["enqueue", "charge", "--idempotency-key", "order-17", "--unique", "user-3"]).out;
    let shown = tidy(&fixture.stdout(&["get", id.trim()]));
    assert!(shown.contains("idempotency key: order-17\nunique key: user-3\n"), "{shown}");
    let record = fixture.json(&["get", id.trim()]).remove(0);
    assert_eq!([&record["idempotency_key"], &record["unique_key"]], ["order-17", "user-3"]);
}

async fn a_failed_task_is_shown_with_its_attempts(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.create_as(Status::DeadLettered, task("charge")).await.id.to_string();
    let shown = tidy(&fixture.stdout(&["get", &id]));
    assert!(shown.contains("status: dead_lettered\n"), "{shown}");
    assert!(
        shown.contains("failed: attempt 1 ended AT (SPAN ago) after SPAN\n  error: no way\n  worker: w1\n"),
        "{shown}"
    );
}

#[test]
fn a_workflow_is_listed_without_an_attempt_limit() {
    let listed = run(&mut Program::command(&["tasks"])).out;
    let row = listed.lines().find(|row| row.starts_with("errand ")).unwrap();
    assert!(row.contains(" no limit ") && row.contains(" workflow") && !row.contains("exponential"), "{row}");
    let listed = json_lines(&run(&mut Program::command(&["tasks", "--json"])).out);
    let errand = listed.iter().find(|task| task["name"] == "errand").unwrap();
    assert_eq!([&errand["max_attempts"], &errand["backoff"]], [&Value::Null; 2]);
}

async fn a_workflow_is_shown_with_what_it_waits_for(w: &World) {
    let fixture = ProgramFixture::new(w);
    let payload = serde_json::json!({ "folder": fixture.folder.path(), "steps": 1, "queue": "unread" }).to_string();
    let errand = fixture.send::<u32>(task("errand").payload(payload).workflow().build()).await;
    let _worker = fixture.worker(&[]).await;
    let waits = || async { errand.record().await.unwrap()?.waits_for };
    dtq_tests::eventually("it waits for its step", waits).await;
    let id = errand.id().to_string();
    let shown = tidy(&fixture.stdout(&["get", &id]));
    assert!(shown.contains("status: waiting\nattempts: 1\n"), "{shown}");
    assert!(
        shown.contains("waiting for: errand_step\n")
            && shown.contains("1 step errand_step unfinished AT SPAN unread:ID {\""),
        "{shown}"
    );
    assert!(fixture.stdout(&["list"]).contains(" waiting for errand_step"));
    let record = fixture.json(&["get", &id]).remove(0);
    assert_eq!((&record["waits_for"], &record["max_attempts"]), (&"errand_step".into(), &Value::Null));
    let step = &record["history"]["events"][0];
    assert_eq!((&step["name"], &step["tasks_ended"]), (&"errand_step".into(), &0.into()));
    w.claim_one_of("unread").await;
}

async fn programs_get_a_record_to_the_digit(w: &World) {
    let fixture = ProgramFixture::new(w);
    let payload = r#"{"n":340282366920938463463374607431768211455,"z":-0.0,"tiny":1e-320,"e":[],"u":"\u0000"}"#;
    let id = w.enqueue(task("charge").payload(format!("\n{payload}\n"))).await.to_string();
    let line = fixture.stdout(&["get", &id, "--json"]);
    assert!(line.contains(payload), "{line}");
    let record = json_lines(&line).remove(0);
    for (name, value) in [
        ("id", id.as_str().into()),
        ("task", "charge".into()),
        ("queue", "default".into()),
        ("status", "queued".into()),
        ("attempt", 1.into()),
        ("max_attempts", 30.into()),
        ("priority", 5.into()),
        ("result", Value::Null),
        ("due_at", Value::Null),
        ("cancel_requested", false.into()),
        ("requeues", 0.into()),
        ("discarded_at", Value::Null),
        ("retention_ms", 3_600_000.into()),
        ("dead_letter", true.into()),
        ("attempts", Value::Array(Vec::new())),
    ] {
        assert_eq!(record[name], value, "{name}");
    }
    assert!(record["enqueued_at"].as_str().unwrap().ends_with('Z'), "{record}");
}

async fn what_is_not_known_is_said_and_the_rest_is_shown(w: &World) {
    let fixture = ProgramFixture::new(w);
    let unknown = unknown_id("default").to_string();
    let known = w.enqueue(task("charge")).await.to_string();
    let ended = fixture.dtq(&["get", &unknown, &known, "--json"]);
    assert_eq!((ended.code, json_lines(&ended.out).len()), (Some(1), 1), "{ended:?}");
    assert!(ended.err.contains(&format!("{unknown} not found")), "{ended:?}");
}

async fn a_task_may_be_waited_for(w: &World) {
    let fixture = ProgramFixture::new(w);
    let well = fixture.quick(17).await;
    let badly = fixture.acts("fails").await;
    let _worker = fixture.worker(&[]).await;
    let arguments = ["--wait", "20s", "--json"];
    let ended = fixture.dtq(&[&["get", &well.id().to_string()], &arguments[..]].concat());
    assert_eq!((ended.code, &json_lines(&ended.out)[0]["result"]), (Some(0), &17.into()), "{ended:?}");
    let ended = fixture.dtq(&[&["get", &badly.id().to_string()], &arguments[..]].concat());
    assert_eq!((ended.code, &json_lines(&ended.out)[0]["status"]), (Some(1), &"dead_lettered".into()), "{ended:?}");
}

async fn what_a_running_task_reports_is_shown(w: &World) {
    let fixture = ProgramFixture::new(w);
    let delivery = w.running(task("charge")).await;
    let id = delivery.lease.task_id.to_string();
    w.store()
        .report(vec![dtq::store::Report {
            lease: delivery.lease.clone(),
            progress: Some((dtq::types::Fraction::new(0.4), "row 4".into())),
            lines: vec!["began".into(), "half \u{1b}[2J".into()],
            offset: 0,
            continues_log: false,
            checkpoint: Some(r#"{"row":4}"#.into()),
        }])
        .await
        .unwrap();
    let shown = tidy(&fixture.stdout(&["get", &id]));
    for line in [
        "progress: 40.0% row 4 (attempt 1, SPAN ago)",
        r#"checkpoint: {"row":4}"#,
        "log: AT attempt 1: began",
        r"log: AT attempt 1: half \u{1b}[2J",
    ] {
        assert!(shown.contains(&format!("\n{line}\n")), "{line:?} is not in {shown}");
    }
    let record = fixture.json(&["get", &id]).remove(0);
    assert_eq!((&record["progress"]["done"], &record["progress"]["message"]), (&0.4.into(), &"row 4".into()));
    assert_eq!((&record["checkpoint"]["row"], &record["log"][1]["text"]), (&4.into(), &"half \u{1b}[2J".into()));

    w.fail(&delivery).await;
    let followed = fixture.dtq(&["get", &id, "--follow"]);
    let expected = "AT began\nAT half \\u{1b}[2J\n[40.0%] row 4\nid:";
    assert!(followed.code == Some(1) && tidy(&followed.out).starts_with(expected), "{followed:?}");
    let events = json_lines(&fixture.dtq(&["get", &id, "--follow", "--json"]).out);
    assert_eq!((&events[1]["event"], &events[3]["status"]), (&"log".into(), &"dead_lettered".into()));
}

async fn a_task_that_never_started_has_no_attempt(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("a")).await.to_string();
    for _ in ["queued", "cancelled"] {
        let shown = tidy(&fixture.stdout(&["get", &id]));
        assert!(shown.contains("\nattempts: 0 of 30\n"), "{shown}");
        assert!(!fixture.stdout(&["list"]).contains("1 of 30"));
        assert!(!fixture.stdout(&["events", "--task-id", &id]).contains("attempt"));
        fixture.stdout(&["cancel", &id, "--yes"]);
    }
    let shown = tidy(&fixture.stdout(&["get", &id]));
    assert!(shown.contains("\ncancelled: AT (SPAN ago), while waiting\n") && !shown.contains("error"), "{shown}");
    fixture.stdout(&["requeue", &id]);
    let shown = tidy(&fixture.stdout(&["get", &id]));
    assert!(shown.contains("\nrequeued: once, AT (SPAN ago)\n"), "{shown}");
}

async fn a_cancelled_attempt_is_not_shown_as_a_failure(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = fixture.enqueue::<u32>("slow").await.id().to_string();
    let _worker = fixture.worker(&[]).await;
    fixture.reported("started 1").await;
    fixture.stdout(&["cancel", &id, "--yes", "--reason", "ordered twice"]);
    let shown = tidy(&fixture.dtq(&["get", &id, "--wait", "20s"]).out);
    assert!(
        shown.contains("\ncancelled: attempt 1 ended AT (SPAN ago) after SPAN\n  reason: ordered twice\n"),
        "{shown}"
    );
}

async fn crashes_are_counted_until_a_requeue(w: &World) {
    let fixture = ProgramFixture::new(w);
    let task_id = w.running(task("a").max_crashes(2)).await.lease.task_id;
    let id = task_id.to_string();
    for crashes in 1..=2 {
        w.advance(LEASE * 2);
        w.claim_with(Claim { sweep: true, ..claim_request(1) }).await;
        let shown = tidy(&fixture.stdout(&["get", &id]));
        assert!(shown.contains(&format!("\ncrashes: {crashes} of 2\n")), "{shown}");
        // The task is a suspect, which may need a claim of its own.
        w.claim(1).await;
    }
    w.client().requeue(vec![task_id]).send("fixed").await.unwrap();
    assert!(!fixture.stdout(&["get", &id]).contains("crashes:"));
}

on_all_stores! {
    crashes_are_counted_until_a_requeue,
    what_a_running_task_reports_is_shown,
    a_succeeded_task_is_shown_with_its_result,
    a_task_is_shown_with_its_keys,
    a_failed_task_is_shown_with_its_attempts,
    a_workflow_is_shown_with_what_it_waits_for,
    programs_get_a_record_to_the_digit,
    what_is_not_known_is_said_and_the_rest_is_shown,
    a_task_may_be_waited_for,
    a_task_that_never_started_has_no_attempt,
    a_cancelled_attempt_is_not_shown_as_a_failure,
}
