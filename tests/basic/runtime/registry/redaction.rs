//! `App::redact_errors`.

use dtq::Worker;
use dtq::prelude::*;
use dtq::types::Status;
use dtq_tests::{WorkerFixture, World, logs_of, on_all_stores};

#[dtq::task(max_attempts = 1)]
async fn leaks(how: String) -> Result<(), TaskError> {
    assert!(how != "panic", "token hunter2");
    Err(format!("{how} hunter2").into())
}

#[dtq::task(batch(size = 2, wait = "1ms"), max_attempts = 1)]
fn leaks_in_a_batch(#[each] numbers: Vec<u32>) -> Vec<Result<(), TaskError>> {
    numbers.iter().map(|_| Err("token hunter2".into())).collect()
}

#[dtq::task]
async fn leaks_in_a_workflow(_flow: &Flow) -> Result<(), TaskError> {
    Err("token hunter2".into())
}

fn redact(message: &str) -> String {
    assert!(!message.starts_with("bug"), "cannot redact {message}");
    message.replace("hunter2", "***")
}

async fn no_error_is_logged_or_stored_before_it_is_redacted(w: &World) {
    let fixture = WorkerFixture::new(w);
    let mut app = fixture.app();
    app.redact_errors(redact);
    let client = &fixture.client;
    let cases = [
        (leaks::enqueue("error".into()).on(client).await.unwrap(), "error ***"),
        (leaks::enqueue("panic".into()).on(client).await.unwrap(), "token ***"),
        (leaks::enqueue("bug".into()).on(client).await.unwrap(), "`App::redact_errors` function panicked]"),
        (leaks_in_a_batch::enqueue(1).on(client).await.unwrap(), "token ***"),
        (leaks_in_a_workflow::enqueue().on(client).await.unwrap(), "token ***"),
    ];

    let logs = logs_of(async {
        let worker = Worker::new(client.clone(), app, WorkerFixture::config()).unwrap().start().await.unwrap();
        for (handle, ending) in &cases {
            let record = fixture.reaches(handle, Status::DeadLettered).await;
            assert!(record.last_failure().unwrap().message.ends_with(ending), "{record:?}");
        }
        worker.stop().await;
    });
    assert!(logs.contains("token ***") && !logs.contains("hunter2"), "{logs}");
}

on_all_stores!(no_error_is_logged_or_stored_before_it_is_redacted);
