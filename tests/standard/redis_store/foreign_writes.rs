//! People and other programs write to the streams of a queue on Redis, too. What they break ends visibly, and blocks
//! nothing.

use std::time::Duration;

use dtq::store::TaskQuery;
use dtq::types::{OnDeadLetter, Priority, Status, TaskId};
use dtq_tests::{LEASE, World, due_run, every, queue, task};

const STREAM: &str = "dtq:{default}:p5";

/// Deletes the stream entry of a task in its first attempt.
fn delete_entry(w: &World, id: &TaskId) {
    let entry = format!("{}-{}", id.time(), id.number());
    let deleted = [STREAM, "dtq:{default}:p25"].map(|stream| w.server().command::<u64>(&["XDEL", stream, &entry]));
    assert_eq!(deleted.iter().sum::<u64>(), 1);
}

#[tokio::test]
async fn a_queued_task_whose_entry_was_deleted_frees_its_keys() {
    let w = World::redis().await;
    let keyed = || task("a").unique("u").key("i");
    delete_entry(&w, &w.enqueue(keyed()).await);
    let next = w.enqueue(keyed()).await;
    assert_eq!(w.claim_one().await.lease.task_id, next);
}

#[tokio::test]
async fn a_lost_task_whose_entry_was_deleted_is_a_dead_letter_and_frees_its_keys() {
    let w = World::redis().await;
    let keyed = || task("a").unique("u").key("i").payload("{\"n\":1}");
    let lost = w.running(keyed()).await.lease.task_id;
    delete_entry(&w, &lost);
    w.advance(LEASE * 2);
    assert!(w.sweep(10).await.is_empty());
    let record = w.record(&lost).await;
    assert_eq!(record.status, Status::DeadLettered);
    assert!(record.attempts[0].failure.message.contains("payload missing"), "{record:?}");
    w.enqueue(task("a").unique("u")).await;
}

#[tokio::test]
async fn an_ordered_group_whose_first_entry_was_deleted_continues_at_an_enqueue_or_by_hand() {
    let w = World::redis().await;
    let hook = |group| task("hook").ordered(group, OnDeadLetter::Hold);
    let [a, b] = [w.enqueue_many(2, || hook("a")).await, w.enqueue_many(2, || hook("b")).await];
    delete_entry(&w, &a[0]);
    delete_entry(&w, &b[0]);

    let third = w.enqueue(hook("a")).await;
    assert_eq!(w.claim_one().await.lease.task_id, a[1]);
    assert_eq!(w.record(&third).await.status, Status::Waiting);
    w.client().run_now(&b[1], "its predecessor is gone").await.unwrap();
    assert_eq!(w.claim_one().await.lease.task_id, b[1]);
}

#[tokio::test]
async fn ordered_groups_whose_first_entries_were_deleted_continue_by_themselves() {
    let w = World::redis().await;
    // These keep waiting, and are more than one clean-up checks.
    w.enqueue_many(40, || task("hook").ordered("intact", OnDeadLetter::Hold)).await;
    let mut followers = Vec::new();
    for group in 0..3 {
        let ids = w.enqueue_many(2, || task("hook").ordered(&group.to_string(), OnDeadLetter::Hold)).await;
        delete_entry(&w, &ids[0]);
        followers.push(ids[1].clone());
    }

    for _ in 0..2 {
        w.advance(Duration::from_secs(61));
        w.sweep(0).await;
    }
    for id in &followers {
        assert_eq!(w.status(id).await, Status::Queued);
    }
}

#[tokio::test]
async fn an_entry_that_cannot_be_read_is_a_dead_letter_with_its_bytes() {
    let w = World::redis().await;
    w.enqueue(task("a")).await;
    let entry: String = w.server().command(&["XADD", STREAM, "*", "b", "its bytes", "options", "no JSON"]);
    assert_eq!(w.claim(10).await.len(), 1);
    let record = w.record(&format!("default:5-{entry}").parse().unwrap()).await;
    assert_eq!((record.status, &record.payload[..]), (Status::DeadLettered, &b"its bytes"[..]));
    assert!(record.attempts[0].failure.message.contains("no JSON"), "{record:?}");
}

#[tokio::test]
async fn a_task_name_that_is_not_utf_8_harms_no_other_task() {
    let w = World::redis().await;
    w.enqueue_many(5, || task("a")).await;
    let mut add = redis::cmd("XADD");
    add.arg(STREAM).arg("*").arg(b"caf\xe9").arg("{}");
    add.exec(&mut w.server().connection().unwrap()).unwrap();
    w.enqueue_many(5, || task("a")).await;

    let queued = TaskQuery::new(queue("default"), Status::Queued, 100);
    assert_eq!(w.list(queued).await.len(), 11);

    let deliveries = w.claim(20).await;
    assert_eq!(deliveries.len(), 10);
    for delivery in &deliveries {
        w.succeed(delivery).await;
    }

    let letters = w.dead_letters().await;
    assert_eq!(letters.len(), 1);
    assert!(letters[0].last_failure.as_ref().unwrap().message.contains("invalid task name"), "{letters:?}");
    assert_eq!(w.record(&letters[0].id).await.task, "caf\u{fffd}");
}

#[tokio::test]
async fn options_of_the_wrong_type_harm_no_other_task() {
    let w = World::redis().await;
    let wrong = [r#"{"attempt":"x"}"#, r#"{"timeout":1.5}"#, r#"{"ttl":null}"#, r#"{"step":[]}"#, r#"{"id":7}"#, "[1]"];
    for options in wrong {
        let neighbour = w.enqueue(task("a")).await;
        let entry: String = w.server().command(&["XADD", STREAM, "*", "b", "{}", "options", options]);
        let claimed: Vec<_> = w.claim(10).await.into_iter().map(|delivery| delivery.lease.task_id).collect();
        assert_eq!(claimed, [neighbour], "{options}");

        let record = w.record(&format!("default:5-{entry}").parse().unwrap()).await;
        assert_eq!(record.status, Status::DeadLettered, "{options}");
        assert!(record.attempts[0].failure.message.contains(options), "{record:?}");
    }
}

#[tokio::test]
async fn a_run_that_fails_does_not_lose_the_earlier_runs_of_its_batch() {
    let w = World::redis().await;
    w.add(every(60, "a")).await;
    w.add(every(60, "b")).await;
    let due = w.due_schedules_of("default").await;
    let mut runs = Vec::from_iter(due.iter().map(|due| due_run(due, 1, Duration::from_secs(60))));
    runs[0].tasks[0].group = Some("7".into());
    runs[1].tasks[0].priority = Priority::HIGHEST;

    w.server().command::<()>(&["SET", "dtq:{default}:p9", "no stream"]);
    w.store().run_schedules(&queue("default"), runs).await.unwrap_err();
    w.server().command::<()>(&["DEL", "dtq:{default}:p9"]);
    assert_eq!(w.ready().await.len(), 1);
}
