//! `tasks --check` covers everything stored that names code or an encryption key.

use std::time::Duration;

use dtq::prelude::*;
use dtq::types::{FailureHandler, NewTask};
use dtq::{NewSchedule, Recurrence};
use dtq_tests::{World, on_all_stores, queue, with};

use crate::fixture::Fixture;
use crate::tasks::{Explosive, echo, explode, order};

async fn the_check_finds_missing_names_and_keys_wherever_they_are(w: &World) {
    let fixture = Fixture::new(w).await;
    let client = &fixture.client;
    let call = NewTask::new(queue("default"), "echo", r#"{"text":"","number":1}"#);
    client
        .enqueue_raw(vec![with!(call, on_failure = Some(FailureHandler::new("renamed", "failed").into()))])
        .await
        .unwrap();
    let hourly = Recurrence::every(Duration::from_secs(3600)).unwrap();
    client.schedules().add(NewSchedule::new("hourly", hourly, &explode::enqueue(Explosive)).unwrap()).await.unwrap();
    let workflow = order::enqueue(1).on(client).await.unwrap();
    workflow.signal(Signal::new("later"), Secret::new(1)).await.unwrap();
    order::enqueue(2).on(client).await.unwrap().signal(Signal::new("approved"), 17).await.unwrap();

    // The new version has neither the encryption key, nor the scheduled task, nor the old handler.
    let mut app = App::new();
    app.only_registered().register::<echo>().register::<order>();
    let found = dtq::run_command(&w.client(), &app, &["tasks", "--check", "--json"]).await.unwrap();
    let expected = [
        ["its `on_failure` task `renamed`", "no task with this name"],
        ["in a schedule", "no task with this name"],
        ["in its history", "encryption key"],
        ["in its history", "cannot be decoded"],
    ];
    assert_eq!(found.lines().count(), expected.len(), "{found}");
    for words in expected {
        assert!(
            found.lines().any(|line| words.iter().all(|words| line.contains(words))),
            "{words:?} are not in {found}"
        );
    }
}

on_all_stores! { the_check_finds_missing_names_and_keys_wherever_they_are }
