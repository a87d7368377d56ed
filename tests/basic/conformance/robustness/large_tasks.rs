//! SQLite has one writer, so each call limits the bytes that it writes, and later calls continue its work.

use std::time::Duration;

use dtq::store::{BATCH, Claim};
use dtq_tests::{DEFAULT, LEASE, RETENTION, TaskBuilder, World, claim_request, every, task};

const MINUTE: Duration = Duration::from_secs(60);

/// Four of these fill a batch.
fn payload() -> String {
    "1".repeat(1 << 20)
}

async fn with_ten_large(task: TaskBuilder) -> World {
    let w = World::sqlite().await;
    w.enqueue_new(vec![task.payload(payload()).build(); 10]).await;
    w
}

#[tokio::test]
async fn large_tasks_are_promoted_reclaimed_and_deleted_a_few_at_a_time() {
    let w = with_ten_large(task("a").delay(MINUTE).max_attempts(1).no_dead_letter().retention(RETENTION)).await;
    w.advance(MINUTE);
    for left in [6, 2, 0] {
        w.claim(0).await;
        assert_eq!(w.stats().await.delayed, left);
    }

    w.drain(claim_request(BATCH)).await;
    w.advance(2 * LEASE);
    for left in [6, 2, 0] {
        let reply = w.claim_with(Claim { sweep: true, ..claim_request(1) }).await;
        assert_eq!((w.stats().await.running, reply.more), (left, left > 0));
    }

    w.advance(2 * RETENTION);
    for left in [6, 2, 0] {
        let reply = w.claim_with(claim_request(1)).await;
        assert_eq!(w.tables().numbers("SELECT count(*) FROM tasks"), [left]);
        w.advance(reply.next_upkeep.unwrap_or_default());
    }
}

#[tokio::test]
async fn large_tasks_expire_a_few_at_a_time() {
    let w = with_ten_large(task("a").ttl(MINUTE)).await;
    w.advance(2 * MINUTE);
    // A claim expires one batch beforehand, and another while it looks for a task to start.
    for left in [2, 0] {
        let reply = w.claim_with(claim_request(1)).await;
        assert_eq!((w.stats().await.queued, reply.more), (left, left > 0));
    }
}

#[tokio::test]
async fn the_delays_of_large_tasks_restart_a_few_at_a_time() {
    let w = with_ten_large(task("a").delay(MINUTE)).await;
    w.set_back(60 * MINUTE);
    let late = format!("SELECT count(*) FROM tasks WHERE key > {}", w.now().plus(MINUTE).as_millis());
    for left in [6, 2, 0] {
        assert_eq!(w.claim_with(claim_request(1)).await.more, left > 0);
        assert_eq!(w.tables().numbers(&late), [left]);
    }
}

#[tokio::test]
async fn large_schedules_are_claimed_a_few_at_a_time() {
    let w = World::sqlite().await;
    for n in 0..6 {
        let mut spec = every(60, &format!("default:s{n}"));
        spec.payload = payload().into();
        w.add(spec).await;
    }
    for count in [4, 2, 0] {
        assert_eq!(w.due_schedules_of(DEFAULT).await.len(), count);
    }
}

#[tokio::test]
async fn a_renewal_waits_for_only_one_batch_of_a_long_list() {
    for (like, count, batch) in [(task("a"), 2000, 512), (task("a").payload(payload()), 10, 4)] {
        let w = World::sqlite().await;
        let running = w.running(task("b")).await;
        let store = w.store();
        let mut enqueue = store.enqueue(vec![like.build(); count]);
        // The lock keeps the first batch from finishing during the poll.
        let other = w.tables();
        other.execute("BEGIN IMMEDIATE");
        assert!(futures_util::FutureExt::now_or_never(&mut enqueue).is_none());
        other.execute("COMMIT");

        w.renew(&[&running.lease]).await;
        assert_eq!(w.stats().await.queued, batch);
        assert_eq!(enqueue.await.unwrap().len(), count);
    }
}

#[tokio::test]
async fn the_index_of_histories_does_not_contain_their_entries() {
    let w = World::sqlite().await;
    assert_eq!(w.tables().numbers("SELECT wr FROM pragma_table_list('history')"), [0], "WITHOUT ROWID");
}
