//! `list`: tasks by status, queue, name and time.

use dtq::types::Status;
use dtq_tests::{ProgramFixture, World, task};

use super::same_in_a_users_program;
use super::*;

async fn tasks_are_listed_with_where_they_are(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.create_as(Status::Queued, task("charge")).await;
    w.create_as(Status::Retrying, task("report").queue("later")).await;
    let shown = lines(
        "
        id task status attempts enqueued next error
        later:ID report retrying 1 of 30 SPAN ago due in SPAN not yet
        default:ID charge queued 0 of 30 SPAN ago
        ",
    );
    assert_eq!(tidy(&fixture.stdout(&["list"])), shown);
    same_in_a_users_program(&fixture, &["list"]);
    let listed = fixture.json(&["list"]);
    assert_eq!((&listed[0]["status"], &listed[0]["error"]["message"]), (&"retrying".into(), &"not yet".into()));
    assert_eq!(
        (&listed[1]["error"], &listed[1]["due_at"], &listed[1]["requeues"]),
        (&Value::Null, &Value::Null, &0.into())
    );
}

async fn they_are_narrowed_down(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.create_as(Status::Queued, task("charge")).await;
    w.create_as(Status::Delayed, task("charge").queue("later")).await;
    w.create_as(Status::DeadLettered, task("report").queue("dead")).await;
    let tasks = |arguments: &[&str]| {
        let listed = fixture.json(&[&["list"], arguments].concat());
        listed.iter().map(|task| task["queue"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(tasks(&[]), ["default", "later", "dead"]);
    assert_eq!(tasks(&["--status", "delayed", "--status", "dead-lettered"]), ["later", "dead"]);
    assert_eq!(tasks(&["--queue", "later", "--queue", "dead"]), ["later", "dead"]);
    assert_eq!(tasks(&["--task", "charge"]), ["default", "later"]);
    assert_eq!(tasks(&["--enqueued-since", "1h"]), ["default", "later", "dead"]);
    assert_eq!(tasks(&["--enqueued-before", "1h"]), [""; 0]);
    assert_eq!(tasks(&["--enqueued-before", "2999-01-01", "--finished-since", "1h"]), ["dead"]);
    for (arguments, words) in [
        (["--status", "done"], "the statuses are"),
        (["--enqueued-since", "soon"], "2h"),
        (["--queue", "lader"], "did you mean \"later\"?"),
    ] {
        let ended = fixture.dtq(&[&["list"], &arguments[..]].concat());
        assert_eq!(ended.code, Some(2), "{ended:?}");
        assert!(ended.err.contains(words), "{ended:?}");
    }
}

async fn a_long_list_is_cut_and_that_is_said(w: &World) {
    let fixture = ProgramFixture::new(w);
    let ids = w.enqueue_many(30, || task("charge")).await;
    let ended = fixture.dtq(&["list", "--limit", "10", "--json"]);
    assert_eq!((ended.code, json_lines(&ended.out).len()), (Some(0), 10));
    assert_eq!(ended.err, "showing only the first 10; raise --limit to see more\n");
    let listed = fixture.json(&["list", "--limit", "30"]);
    assert_eq!((listed.len(), &listed[0]["id"]), (30, &ids[0].to_string().into()));
    let ended = fixture.dtq(&["list", "--newest-first", "--limit", "1", "--json"]);
    assert_eq!(json_lines(&ended.out)[0]["id"], ids[29].to_string());
    let ended = fixture.dtq(&["list", "--task", "other"]);
    assert_eq!((ended.code, ended.out.as_str(), ended.err.as_str()), (Some(0), "", "no matching tasks\n"));
}

async fn a_success_shows_no_error_of_an_earlier_attempt(w: &World) {
    let fixture = ProgramFixture::new(w);
    let handle = fixture.enqueue_with::<u32>("fails_twice", 3).await;
    fixture.release();
    let _worker = fixture.worker(&[]).await;
    assert_eq!(handle.result(TIMEOUT).await.unwrap(), 3);
    let shown = fixture.stdout(&["list"]);
    assert!(shown.contains("3 of 3") && shown.trim_end().ends_with(" ago"), "{shown}");
}

async fn a_task_is_listed_with_its_group(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("charge").group("acme")).await;
    let shown = tidy(&fixture.stdout(&["list"]));
    assert!(shown.starts_with("id task group status ") && shown.contains(" charge acme queued "), "{shown}");
}

on_all_stores! {
    a_task_is_listed_with_its_group,
    tasks_are_listed_with_where_they_are,
    they_are_narrowed_down,
    a_long_list_is_cut_and_that_is_said,
    a_success_shows_no_error_of_an_earlier_attempt,
}
