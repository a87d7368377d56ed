//! The metadata that the store keeps with a task.

use std::time::Duration;

use dtq::store::Claim;
use dtq::types::{Metadata, Status};
use dtq_tests::{LEASE, World, claim_request, in_progress, on_all_stores, task, worker};

/// Has the characters that the stored formats use as separators.
const VALUE: &str = r#"a {"b"} /\ é"#;

async fn each_status_keeps_it_in_the_record_and_the_listing(w: &World) {
    let expected = Metadata::from_iter([("request", VALUE)]);
    for status in Status::ALL {
        let created = w.create_as(status, task("a").queue(status.as_str()).meta("request", VALUE)).await;
        assert_eq!(w.record(&created.id).await.metadata, expected, "{status}");
        let tasks = w.client().queue(status.as_str()).tasks().status(status);
        assert_eq!(tasks.clone().meta("request", VALUE).list(10).await.unwrap().len(), 1, "{status}");
        assert!(tasks.meta("request", "other").list(10).await.unwrap().is_empty(), "{status}");
    }
}

async fn a_lost_attempt_and_a_requeue_keep_it(w: &World) {
    let first = w.running(task("a").meta("request", VALUE)).await;
    w.advance(2 * LEASE);
    let reclaimed = w.claim_with(Claim { worker: worker("w2"), sweep: true, ..claim_request(1) }).await;
    w.fail(&reclaimed.deliveries[0]).await;
    w.requeue(&first.lease.task_id).await;

    for metadata in [&first.metadata, &reclaimed.lost[0].metadata, &w.claim_one().await.metadata] {
        assert_eq!(metadata.get("request"), Some(VALUE));
    }
}

async fn a_key_comparison_ignores_it(w: &World) {
    let id = w.enqueue(task("a").key("k").meta("request", "1")).await;
    assert_eq!(w.enqueue_again(task("a").key("k").meta("request", "2")).await, in_progress(&id));
    assert_eq!(w.record(&id).await.metadata.get("request"), Some("1"));
}

async fn it_is_replaced_together_with_the_arguments(w: &World) {
    for delay in [0, 60] {
        let call = |request| task("a").latest("u").delay(Duration::from_secs(delay)).meta("request", request);
        let id = w.enqueue(call("1")).await;
        w.enqueue_again(call("2")).await;
        assert_eq!(w.record(&id).await.metadata.get("request"), Some("2"));
        w.advance(Duration::from_secs(delay));
        let delivery = w.claim_one().await;
        assert_eq!(delivery.metadata.get("request"), Some("2"));
        w.succeed(&delivery).await;
        assert_eq!(w.record(&id).await.metadata.get("request"), Some("2"));
    }
}

on_all_stores! {
    it_is_replaced_together_with_the_arguments,
    each_status_keeps_it_in_the_record_and_the_listing,
    a_lost_attempt_and_a_requeue_keep_it,
    a_key_comparison_ignores_it,
}
