//! What a waiting command sees when its task is purged.

use std::time::Duration;

use dtq_tests::{World, on_simulated_time, task};

async fn a_command_that_waits_for_a_purged_task_shows_it_as_cancelled(w: &World) {
    let (client, id) = (w.client(), w.enqueue(task("a")).await.to_string());
    let app = dtq::App::new();
    let arguments = ["get", &id, "--wait", "20s", "--json"];
    let purge = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        w.tasks().purge_backlog("").await.unwrap();
    };
    let (output, ()) = tokio::join!(dtq::run_command(&client, &app, &arguments), purge);
    assert!(output.as_ref().is_ok_and(|json| json.contains(r#""status":"cancelled""#)), "{output:?}");
}

on_simulated_time! {
    a_command_that_waits_for_a_purged_task_shows_it_as_cancelled,
}
