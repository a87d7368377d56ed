//! An error inside the Lua library names its operation, its queue, its task or schedule, and its file.

use std::time::Duration;

use dtq::store::{Settlement, StoreError, Transition};
use dtq_tests::{World, claim_request, due_run, every, failure, queue, task};

/// Returns a store that calls functions, and one that calls scripts.
async fn worlds() -> [World; 2] {
    [World::redis().await, World::sentinel().await]
}

/// Replaces a key of the queue with a string.
fn overwrite(w: &World, key: &str, value: &str) {
    w.server_of("default").command::<()>(&["SET", &format!("dtq:{{default}}:{key}"), value]);
}

#[track_caller]
fn assert_names(error: &StoreError, operation: &str, file: &str, subject: &str) {
    let text = error.to_string();
    assert!(text.starts_with(&format!("{operation}: ")), "{text}");
    assert!(text.contains(&format!(" {file}:")), "{text}");
    assert!(text.ends_with(&format!(" ({subject})")), "{text}");
}

#[tokio::test]
async fn a_failed_command_names_the_task_of_a_batch_that_it_concerned() {
    for w in worlds().await {
        let healthy = w.running(task("a")).await;
        let failing = w.running(task("b")).await;
        let id = failing.lease.task_id.clone();
        overwrite(&w, "dead", "no stream");

        let settlements = vec![
            Settlement { delivery: healthy, transition: Transition::Release },
            Settlement { delivery: failing, transition: Transition::Failed { failure: failure("x") } },
        ];
        let error = w.store().settle(settlements).await.unwrap_err();
        assert!(matches!(&error, StoreError::Corrupt { detail, .. } if detail.contains("WRONGTYPE")), "{error}");
        assert_names(&error, "settle", "tasks.lua", &format!("queue default, task {id}"));
    }
}

#[tokio::test]
async fn an_error_of_lua_itself_names_the_task_that_a_claim_was_starting() {
    for w in worlds().await {
        let id = w.enqueue(task("a")).await;
        // A rate without numbers makes the arithmetic fail.
        overwrite(&w, "limits", r#"{"declared_rate":{"a":[]}}"#);

        let error = w.store().claim(claim_request(1)).await.unwrap_err();
        assert!(matches!(&error, StoreError::Rejected { detail, .. } if detail.contains("arithmetic")), "{error}");
        assert_names(&error, "claim", "limits/rate.lua", &format!("queue default, task {id}"));
    }
}

#[tokio::test]
async fn a_task_without_an_id_and_a_schedule_are_given_by_their_names() {
    let w = World::redis().await;
    w.add(every(60, "report")).await;
    let run = due_run(&w.due_schedule().await, 1, Duration::from_secs(60));
    overwrite(&w, "p5", "no stream");

    let error = w.store().enqueue(vec![task("charge").build()]).await.unwrap_err();
    assert_names(&error, "enqueue", "ready.lua", "queue default, task charge");
    let error = w.store().run_schedules(&queue("default"), vec![run]).await.unwrap_err();
    assert_names(&error, "run_schedules", "ready.lua", "queue default, schedule report");
}

#[tokio::test]
async fn a_write_for_the_whole_queue_blames_no_task() {
    let w = World::redis().await;
    w.enqueue_many(2, || task("a").ttl(Duration::from_secs(60))).await;
    overwrite(&w, "events", "no stream");

    let error = w.store().claim(claim_request(2)).await.unwrap_err();
    assert_names(&error, "claim", "queue.lua", "queue default");
}
