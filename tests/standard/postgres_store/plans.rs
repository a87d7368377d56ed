//! Statements find their rows through the right indexes, even if the statistics say that the tables are empty.

use dtq::store::{BATCH, Settlement, Transition};
use dtq_tests::{claim_request, eventually};

use super::{KINDS, own_server, url_of};

const TASKS: usize = 4 * BATCH;

#[tokio::test]
async fn the_rows_read_for_a_task_do_not_grow_with_the_backlog() {
    let (server, admin) = own_server(&["autovacuum=off"]);
    let client = dtq::Client::connect(&url_of(&server, "jobs")).unwrap();
    client.check().await.unwrap();
    // This is what a vacuum records for a table whose rows were all deleted.
    admin.run("UPDATE pg_class SET reltuples = 0, relpages = 2 WHERE relnamespace = 'dtq'::regnamespace");
    for (_, like) in KINDS {
        client.store().enqueue((0..TASKS).map(|n| like(n).build()).collect()).await.unwrap();
        for _ in 0..TASKS / BATCH {
            let deliveries = client.store().claim(claim_request(BATCH)).await.unwrap().deliveries;
            let succeed = |delivery| Settlement { delivery, transition: Transition::Succeeded { result: None } };
            client.store().settle(deliveries.into_iter().map(succeed).collect()).await.unwrap();
        }
    }

    // A connection reports its statistics when it ends.
    drop(client);
    let reported = format!(
        "SELECT 1 FROM pg_stat_user_tables WHERE relname = 'tasks' AND n_tup_upd >= {}",
        2 * TASKS * KINDS.len()
    );
    eventually("the statistics are complete", async || admin.run(&reported).pop()).await;
    let scanned = admin.run(&format!(
        "SELECT name || ': ' || rows FROM (
             SELECT indexrelname, idx_tup_read FROM pg_stat_user_indexes
             UNION SELECT relname, seq_tup_read FROM pg_stat_user_tables
         ) AS reads(name, rows) WHERE rows > {}",
        15 * TASKS * KINDS.len()
    ));
    assert!(scanned.is_empty(), "{scanned:?}");
}
