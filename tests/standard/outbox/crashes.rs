//! Producers, relays and handlers that die, and stores that fail.

use std::time::Duration;

use dtq::types::Status;
use dtq_tests::{ProgramFixture, TIMEOUT, World, eventually, lasting, on_all_stores};
use fastrand::Rng;
use futures_util::future::join_all;

use crate::fixture::Fixture;
use crate::program::{credit, numbered};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

impl Fixture<'_> {
    /// Runs a relay process until it reaches a fail point, and kills it there.
    async fn kill_relay_at(&self, point: &str) {
        let relay = self.process(&[("DTQ_FAIL_POINT", point)]);
        relay.logs("dtq: fail point", 1).await;
        relay.kill();
    }
}

async fn a_producer_that_dies_has_a_task_only_after_its_commit(w: &World) {
    let f = Fixture::new(w).await;
    for (moment, tasks) in [("before the commit", 0), ("after the commit", 1)] {
        let producer = f.process(&[("PRODUCER_STOPS", moment)]);
        producer.logs("the producer waits", 1).await;
        producer.kill();
        f.relay().await;
        assert_eq!(f.numbers().await.len(), tasks, "{moment}");
    }
}

async fn a_relay_that_dies_after_the_delivery_causes_no_second_task_weeks_later(w: &World) {
    let f = Fixture::new(w).await;
    for (number, point) in [(1, "relay.applied"), (2, "outbox.delivered")] {
        f.commit(numbered::enqueue(0, number)).await;
        f.kill_relay_at(point).await;
        assert_eq!(f.db.due_rows().await, i64::from(number), "{point}");
    }

    f.relay_after(40 * DAY).await;
    assert_eq!((f.db.rows().await, f.numbers().await), (0, vec![(0, 1), (0, 2)]));
}

async fn a_relay_that_dies_after_the_deletion_only_leaves_its_receipts(w: &World) {
    let f = Fixture::new(w).await;
    f.commit(numbered::enqueue(0, 1)).await;
    f.back_up().await;
    // The process has the clock of the machine.
    w.set_back(5 * MINUTE);
    f.relay().await;
    w.advance(5 * MINUTE);
    f.db.make_due().await;
    f.kill_relay_at("outbox.deleted").await;
    assert_eq!(f.db.rows().await, 0);

    f.restore().await;
    f.relay_after(80 * DAY).await;
    assert_eq!(f.numbers().await, [(0, 1)]);
}

async fn a_handler_that_dies_writes_once(w: &World) {
    let f = Fixture::new(w).await;
    f.db.execute("CREATE TABLE credits (number bigint)").await;
    let client = ProgramFixture::new(w).client;
    for (order, dies, repeats) in [(1, "before the commit", true), (2, "after the commit", false)] {
        let task = credit::enqueue(order, dies.into()).on(&client).await.unwrap();
        assert_eq!(f.process(&[]).exits().await.0, None);

        let _worker = f.process(&[]);
        assert_eq!(task.result(3 * TIMEOUT).await.unwrap(), repeats, "{dies}");
        f.db.relayed().await;
    }
    assert_eq!(f.db.number("SELECT count(*) FROM credits").await, 2);
    assert_eq!(f.numbers().await, [(0, 1), (0, 2)]);
}

/// Commits numbers in order, and rolls a tenth back. Returns the committed ones.
async fn produce(f: &Fixture<'_>, producer: u32, stop: impl Fn() -> bool) -> Vec<u32> {
    let mut rng = Rng::with_seed(producer.into());
    let mut committed = Vec::new();
    for number in (0..).take_while(|_| !stop()) {
        let mut tx = f.db.begin().await;
        numbered::enqueue(producer, number).via_outbox(&mut tx).await.unwrap();
        // On Postgres, transactions commit in another order than they insert.
        lasting(Duration::from_millis(rng.u64(..4))).await;
        if rng.u8(..10) == 0 {
            tx.rollback().await.unwrap();
        } else {
            tx.commit().await.unwrap();
            committed.push(number);
        }
        lasting(Duration::from_millis(rng.u64(20..60))).await;
    }
    committed
}

async fn the_tasks_equal_the_commits_while_two_relays_are_killed(w: &World) {
    let f = Fixture::new(w).await;
    let killing = std::cell::Cell::new(2);
    let kill_relays = async |seed| {
        let mut rng = Rng::with_seed(seed);
        for _ in 0..3 {
            f.kill_relay_at(&format!("outbox.delivered:{}", rng.u8(1..3))).await;
            let relay = f.process(&[]);
            relay.logs("outbox relay started", 1).await;
            lasting(Duration::from_millis(rng.u64(..200))).await;
        }
        killing.set(killing.get() - 1);
    };
    let producers = join_all((0..6).map(|producer| produce(&f, producer, || killing.get() == 0)));
    let (committed, (), ()) = tokio::join!(producers, kill_relays(1), kill_relays(2));

    f.relay().await;
    f.relay_after(DAY).await;
    let numbers = f.numbers().await;
    for (producer, committed) in (0..).zip(committed) {
        let enqueued: Vec<_> = numbers.iter().filter(|task| task.0 == producer).map(|task| task.1).collect();
        assert_eq!(enqueued, committed, "producer {producer}");
    }
}

on_all_stores! {
    a_producer_that_dies_has_a_task_only_after_its_commit,
    a_relay_that_dies_after_the_delivery_causes_no_second_task_weeks_later,
    a_relay_that_dies_after_the_deletion_only_leaves_its_receipts,
    a_handler_that_dies_writes_once,
    the_tasks_equal_the_commits_while_two_relays_are_killed,
}

mod sqlite_only {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_relay_that_dies_before_the_store_commits_leaves_the_row_waiting() {
        let w = World::sqlite().await;
        let f = Fixture::new(&w).await;
        f.commit(numbered::enqueue(0, 1)).await;
        f.kill_relay_at("relay.uncommitted").await;
        assert_eq!(f.numbers().await, []);

        f.relay().await;
        assert_eq!(f.numbers().await, [(0, 1)]);
    }
}

mod redis_only {
    use super::*;
    use crate::tasks::echo;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lost_reply_causes_no_second_task() {
        let w = World::redis().await;
        let f = Fixture::new(&w).await;
        f.commit(numbered::enqueue(0, 1)).await;
        let relay = f.process(&[("DTQ_FAIL_POINT", "relay.applied=lose")]);
        f.db.relayed().await;
        assert_eq!((relay.lines("dtq: fail point").len(), f.numbers().await), (1, vec![(0, 1)]));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn rows_wait_in_order_while_the_store_refuses_writes() {
        let w = World::redis().await;
        let f = Fixture::new(&w).await;
        let relay = f.process(&[]);
        relay.logs("outbox relay started", 1).await;
        w.server().command::<()>(&["CONFIG", "SET", "maxmemory", "1"]);
        for number in 0..200 {
            f.commit(numbered::enqueue(0, number)).await;
        }
        relay.logs("outbox rows could not be enqueued", 1).await;
        assert_eq!((f.db.due_rows().await, f.db.errors().await), (200, vec![]));

        w.server().command::<()>(&["CONFIG", "SET", "maxmemory", "0"]);
        f.db.relayed().await;
        assert_eq!(f.numbers().await, Vec::from_iter((0..200).map(|number| (0, number))));
        let reported = || async { f.client.relays().await.unwrap().pop()?.delivery_error };
        let error = eventually("the relay reports its error", reported).await;
        assert!(error.contains("temporarily unavailable"), "{error}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_server_that_evicts_keys_with_a_time_to_live_keeps_the_receipts() {
        let w = World::redis().await;
        let f = Fixture::new(&w).await;
        f.commit(numbered::enqueue(0, 1)).await;
        f.relay().await;
        for (name, value) in [
            ("maxmemory-policy", "volatile-lru"),
            ("maxmemory", "1"),
            ("maxmemory", "0"),
            ("maxmemory-policy", "noeviction"),
        ] {
            w.server().command::<()>(&["CONFIG", "SET", name, value]);
            w.server().keys();
        }

        f.relay_after(MINUTE).await;
        assert_eq!((f.db.rows().await, f.numbers().await), (0, vec![(0, 1)]));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_row_that_the_store_rejects_neither_blocks_nor_repeats_its_neighbours() {
        let w = World::redis().await;
        let f = Fixture::new(&w).await;
        w.server().command::<()>(&["LPUSH", "dtq:{default}:idempotency:echo/damaged", "not a string"]);
        let call = || echo::enqueue(String::new(), 0);
        for call in [call().delay(DAY), call().idempotency_key("damaged"), call()] {
            f.commit(call).await;
        }
        f.relay().await;

        let errors = f.db.errors().await;
        assert!(errors.len() == 1 && errors[0].contains("WRONGTYPE"), "{errors:?}");
        assert!(f.records::<echo>().await.iter().map(|record| record.status).eq([Status::Delayed, Status::Queued]));
        w.advance(DAY);
        assert_eq!(w.claim(9).await.len(), 2);
    }
}
