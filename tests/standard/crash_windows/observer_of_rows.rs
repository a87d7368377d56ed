//! The same on SQLite and Postgres: a reader of the tables always finds complete transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dtq_tests::{Tables, World, promptly, task};
use tokio::task::JoinSet;

use super::observer::{LOOKS, TASKS, traffic};

/// The rows, counted in one read transaction. The status codes are those of `task_format.rs`.
const LOOK: &str = "SELECT
    (SELECT count(*) FROM tasks), (SELECT count(*) FROM tasks WHERE status = 3),
    (SELECT count(*) FROM tasks WHERE status = 4), (SELECT count(*) FROM tasks WHERE status = 5),
    (SELECT count(*) FROM tasks WHERE status = 6), (SELECT count(*) FROM tasks WHERE status = 8),
    (SELECT count(*) FROM tasks WHERE result IS NOT NULL),
    (SELECT count(*) FROM tasks WHERE status = 6 AND CAST(CAST(payload AS TEXT) AS INTEGER) % 4 = 0),
    (SELECT count(*) FROM attempts), (SELECT coalesce(max(upto), 0) FROM events),
    queued, running, retrying, succeeded, dead_lettered FROM queue_states";

const LOOK_ON_POSTGRES: &str = "SELECT * FROM (
        SELECT count(*), count(position), count(lease), count(due_at), count(*) FILTER (WHERE status = 'succeeded'),
            count(*) FILTER (WHERE status = 'dead_lettered'), count(result),
            count(*) FILTER (WHERE status = 'succeeded' AND encode(payload, 'escape')::int % 4 = 0),
                coalesce(sum(cardinality(failures)), 0),
            (SELECT sum(events) FROM totals) + (SELECT count(event) FROM changes, unnest(subjects))
        FROM tasks) AS counted,
    jsonb_to_record(jsonb_build_object('retrying', 0, 'dead_lettered', 0) || (SELECT counts_of(queues) FROM queues))
        AS (queued int, running int, retrying int, succeeded int, dead_lettered int)";

/// Reads once. Returns the number of running tasks, and of tasks that ended or wait for a retry.
fn look(tables: &Tables) -> (i64, i64) {
    let seen = tables.numbers(if let Tables::Sqlite(_) = tables { LOOK } else { LOOK_ON_POSTGRES });
    let [all, queued, running, retrying, succeeded, dead, results, with_result, attempts, events] = seen[..10] else {
        panic!("{seen:?}")
    };
    assert_eq!(seen[10..], [queued, running, retrying, succeeded, dead], "the queue's counts are those of its rows");
    let settled = retrying + succeeded + dead;
    assert_eq!(all, queued + running + settled);
    assert_eq!(results, with_result, "a result is there with its status");
    assert_eq!(attempts, retrying + dead, "a failed attempt is noted with the status it led to");
    assert_eq!(events, all + running + 2 * settled, "each step writes its events");
    (running, settled)
}

async fn round(w: &World) -> usize {
    let tables = w.tables();
    let done = Arc::new(AtomicBool::new(false));
    let stop = done.clone();
    let before = look(&tables).1;
    let observer = std::thread::spawn(move || {
        let mut halfway = 0;
        while !stop.load(Ordering::Acquire) {
            let settled = look(&tables).1 - before;
            halfway += usize::from((1..i64::try_from(TASKS).unwrap()).contains(&settled));
        }
        assert_eq!(look(&tables), (0, before + i64::try_from(TASKS).unwrap()));
        halfway
    });
    let tasks: Vec<_> = (0..TASKS).map(|n| task("a").payload(n.to_string()).build()).collect();
    let mut workers = JoinSet::new();
    for (n, tasks) in tasks.chunks(TASKS / 4).enumerate() {
        workers.spawn(traffic(w.store(), format!("w{n}"), tasks.to_vec()));
    }
    promptly("the tasks go their ways", workers.join_all()).await;
    done.store(true, Ordering::Release);
    observer.join().unwrap()
}

pub(super) async fn within_enqueue_claim_and_settle_nothing_can_be_seen(w: &World) {
    // The queue has its row before the first read.
    let first = w.running(task("a").payload("0")).await;
    w.succeed(&first).await;
    let mut looks = 0;
    for n in 0.. {
        looks += round(w).await;
        if looks >= LOOKS {
            return;
        }
        assert!(n < 200, "it looked only {looks} times in the midst of {n} rounds");
    }
}
