//! A row stays in the outbox until the store has kept its receipt for a minute.

use std::time::Duration;

use dtq::ClientLimits;
use dtq_tests::{World, eventually, on_all_stores};

use crate::fixture::Fixture;
use crate::program::numbered;
use crate::tasks::echo;

const MINUTE: Duration = Duration::from_secs(60);

impl Fixture<'_> {
    /// Moves the store's clock, and relays the rows again.
    pub(crate) async fn relay_after(&self, time: Duration) {
        self.w.advance(time);
        self.db.make_due().await;
        self.relay().await;
    }

    /// Copies the rows of the outbox.
    pub(crate) async fn back_up(&self) {
        self.db.execute("CREATE TABLE backup AS SELECT token, queue, task, payload, options FROM dtq_outbox").await;
    }

    /// Inserts the copies, as if the database had lost their deletion.
    pub(crate) async fn restore(&self) {
        self.db.execute("INSERT INTO dtq_outbox (token, queue, task, payload, options) SELECT * FROM backup").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_second_delivery_restores_a_write_that_the_store_has_lost() {
    for w in [World::sqlite().await, World::redis().await] {
        let f = Fixture::new(&w).await;
        f.commit(numbered::enqueue(0, 1)).await;
        f.relay().await;
        let Fixture { db, probe, .. } = f;

        let w = w.emptied().await;
        // An emptied SQLite store is another file.
        db.execute("DELETE FROM dtq_outbox_owner").await;
        let f = Fixture { w: &w, client: w.client(), db, probe };
        f.relay_after(MINUTE).await;
        assert_eq!((f.db.rows().await, f.numbers().await), (1, vec![(0, 1)]));
    }
}

async fn a_row_that_is_invalid_at_its_second_delivery_is_deleted(w: &World) {
    let f = Fixture::new(w).await;
    for length in [100, 100_000] {
        f.commit(echo::enqueue("x".repeat(length), 0)).await;
    }
    f.relay().await;

    let f = Fixture { client: f.client.with_limits(ClientLimits::default().max_payload(10)), ..f };
    f.relay_after(MINUTE).await;
    assert_eq!((f.db.rows().await, w.stats().await.queued), (0, 2));
}

async fn a_lost_deletion_is_absorbed_for_ten_minutes(w: &World) {
    let f = Fixture::new(w).await;
    f.commit(numbered::enqueue(0, 1)).await;
    f.back_up().await;
    f.relay().await;
    f.relay_after(Duration::ZERO).await;
    assert_eq!(f.db.rows().await, 1);
    f.relay_after(MINUTE).await;
    assert_eq!(f.db.rows().await, 0);

    f.restore().await;
    f.relay_after(8 * MINUTE).await;
    assert_eq!((f.db.rows().await, f.numbers().await), (0, vec![(0, 1)]));

    // The relay has released the receipt, so an older backup repeats its rows. One relay runs throughout, because a
    // relay that stops does not wait long for its releases.
    let repeats = eventually("the receipt has expired", || async {
        w.advance(11 * MINUTE);
        f.restore().await;
        f.db.relayed().await;
        (f.numbers().await.len() == 2).then_some(())
    });
    f.relay_until(repeats).await;
}

/// SQLite then gives the next row the same `seq`.
async fn a_commit_that_the_database_loses_keeps_its_task_and_hides_no_later_one(w: &World) {
    let f = Fixture::new(w).await;
    f.commit(numbered::enqueue(0, 1)).await;
    f.relay().await;
    f.db.execute("DELETE FROM dtq_outbox").await;

    f.commit(numbered::enqueue(0, 2)).await;
    f.relay().await;
    assert_eq!(f.numbers().await, [(0, 1), (0, 2)]);
}

on_all_stores! {
    a_row_that_is_invalid_at_its_second_delivery_is_deleted,
    a_lost_deletion_is_absorbed_for_ten_minutes,
    a_commit_that_the_database_loses_keeps_its_task_and_hides_no_later_one,
}
