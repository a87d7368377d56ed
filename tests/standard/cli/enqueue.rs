//! `dtq enqueue`: by name, without the user's program.

use dtq::types::TaskId;
use dtq_tests::{info, with};

use super::*;

async fn a_task_is_sent_by_name_and_that_is_said(w: &World) {
    let fixture = ProgramFixture::new(w);
    let ended = fixture.dtq(&["enqueue", "quick", r#"{"n": 17}"#]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let said = "quick: using default options, because dtq does not define this task and cannot check its arguments.\n";
    assert_eq!(ended.err, said);
    let id: TaskId = ended.out.strip_suffix('\n').unwrap().parse().unwrap();
    let _worker = fixture.worker(&[]).await;
    assert_eq!(fixture.client.handle::<u64>(id).result(TIMEOUT).await.unwrap(), 17);
}

async fn a_name_that_no_live_worker_knows_is_reported(w: &World) {
    let fixture = ProgramFixture::new(w);
    let one = with!(info("w1"), tasks = vec!["charge".into(), "refund".into()]);
    w.heartbeat(one, std::time::Duration::from_secs(3600)).await;
    let ended = fixture.dtq(&["enqueue", "chrage"]);
    assert_eq!(ended.code, Some(0), "the worker that knows it may come later: {ended:?}");
    assert!(ended.err.ends_with(" No live worker has a task with this name. Did you mean \"charge\"?\n"), "{ended:?}");
    assert!(!fixture.dtq(&["enqueue", "charge"]).err.contains("No live worker"));
}

async fn what_cannot_be_a_task_is_refused(w: &World) {
    let fixture = ProgramFixture::new(w);
    for (arguments, words) in [
        (&["quick", "7"][..], "not a JSON object such as {\"order\": 17}"),
        (&["quick", r#"{"n":"#], "not a JSON object"),
        (&["quick", "17", "500"], "pass the arguments as a single quoted JSON object: '{\"order\": 17}'"),
        (&["a b"], "\"a b\" is invalid"),
        (&["quick", "{}", "--priority", "10"], "priorities range from 0"),
        (&["quick", "{}", "--queue", "a b"], "\"a b\" is invalid"),
    ] {
        let ended = fixture.dtq(&[&["enqueue"], arguments].concat());
        assert_eq!((ended.code, ended.out.as_str()), (Some(2), ""), "{arguments:?}: {ended:?}");
        assert!(ended.err.contains(words), "{arguments:?}: {ended:?}");
    }
    assert!(fixture.client.queues().await.unwrap().is_empty(), "nothing was stored");
}

async fn a_definition_that_a_worker_stored_is_used(w: &World) {
    let fixture = ProgramFixture::new(w);
    let _worker = fixture.worker(&[]).await;
    dtq_tests::eventually("definitions", || async { w.store().definitions(None).await.unwrap().pop_first() }).await;
    for (arguments, code, words) in [
        (&["rapid", r#"{"m": 1}"#][..], 2, "did you mean `n`?"),
        (&["keyed", r#"{"n": 1}"#], 2, "idempotency_key = \"n-{n}\""),
        (&["keyed", r#"{"n": 1}"#, "--idempotency-key", "n-1"], 0, ""),
    ] {
        let ended = fixture.dtq(&[&["enqueue"], arguments].concat());
        assert!(ended.code == Some(code) && ended.err.contains(words), "{arguments:?}: {ended:?}");
    }
}

on_all_stores!(
    a_definition_that_a_worker_stored_is_used,
    a_task_is_sent_by_name_and_that_is_said,
    a_name_that_no_live_worker_knows_is_reported,
    what_cannot_be_a_task_is_refused,
);
