//! `signal`: what reaches a workflow, and what is refused.

use dtq::types::Status;
use dtq_tests::{eventually, task, unknown_id};

use super::*;

async fn a_signal_keeps_every_digit(w: &World) {
    let id = w.enqueue(task("approval")).await;
    let amount = u128::MAX.to_string();
    ProgramFixture::new(w).stdout(&["signal", "send", &id.to_string(), "amount", &amount]);
    let history = format!("{:?}", w.store().history(&id, &dtq::store::HistoryCursor::default()).await.unwrap());
    assert!(history.contains(&amount), "{history}");
}

async fn a_signal_needs_an_unfinished_workflow(w: &World) {
    let fixture = ProgramFixture::new(w);
    let finished = w.create_as(Status::Succeeded, task("approval")).await.id;
    let _worker = fixture.worker(&[]).await;
    eventually("definitions", || async { w.store().definitions(Some("quick")).await.unwrap().pop_first() }).await;
    let no_workflow = w.enqueue(task("quick").queue("unread")).await;

    for (id, words) in
        [(finished, "has ended as succeeded"), (no_workflow, "not a workflow"), (unknown_id("default"), "not found")]
    {
        let ended = fixture.dtq(&["signal", "send", &id.to_string(), "amount"]);
        assert!(ended.code == Some(1) && ended.err.contains(words), "{ended:?}");
    }
}

async fn a_signal_cannot_contain_a_stored_secret(w: &World) {
    let id = w.enqueue(task("approval")).await;
    let ended = ProgramFixture::new(w).dtq(&["signal", "send", &id.to_string(), "pin", r#"{"$secret": "key:AAAA"}"#]);
    assert!(ended.code != Some(0) && ended.err.contains("`$secret` is reserved"), "{ended:?}");
}

async fn a_signal_finds_its_workflow_by_key(w: &World) {
    let fixture = ProgramFixture::new(w);
    let id = w.enqueue(task("approval").key("order-17")).await;
    let sent = fixture.stdout(&["signal", "send", "--key", "order-17", "amount", "5"]);
    assert!(sent.starts_with(&format!("{id}: sent the signal \"amount\"")), "{sent}");
    let unquoted = fixture.dtq(&["signal", "send", "--key", "order-17", "answer", "yes"]);
    assert!(unquoted.err.contains(r#"as in '"yes"'"#), "{unquoted:?}");
    assert_eq!(fixture.dtq(&["signal", "send", "--key", "order-18", "amount"]).code, Some(1));
    assert_eq!(fixture.dtq(&["signal", "send", "--key", "order-17", &id.to_string(), "amount"]).code, Some(2));
}

async fn a_skipped_task_has_a_reason(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.enqueue(task("approval")).await;
    let shown = fixture.stdout(&["signal", "drop", "--task", "approval", "--yes"]);
    assert!(shown.contains("1 skipped (no unreadable signals)"), "{shown}");
}

on_all_stores!(
    a_skipped_task_has_a_reason,
    a_signal_finds_its_workflow_by_key,
    a_signal_keeps_every_digit,
    a_signal_cannot_contain_a_stored_secret,
    a_signal_needs_an_unfinished_workflow
);
