//! `status`.

use dtq::types::Status;
use dtq_tests::{info, task, temp_dir, with};

use super::same_in_a_users_program;
use super::*;

async fn status_shows_a_summary(w: &World) {
    let fixture = ProgramFixture::new(w);
    let empty = fixture.stdout(&["status"]);
    assert!(empty.ends_with("\n\nno queues yet: no task has been enqueued\n\nno live workers\n"), "{empty}");
    w.create_as(Status::Queued, task("a")).await;
    w.heartbeat(with!(info("w1"), concurrency = 8, running = 3), std::time::Duration::from_secs(3600)).await;
    let shown = fixture.stdout(&["status"]);
    let (first, rest) = shown.split_once('\n').unwrap();
    assert!(
        ["SQLite 3.", "Postgres ", "Redis ", "Valkey "].iter().any(|product| first.starts_with(product)),
        "{first}"
    );
    let expected = lines(
        "
        queue queued oldest running delayed retrying waiting dead letters
        default 1 SPAN 0 0 0 0 0

        1 worker, 3 of 8 slots busy
        worker running heartbeat queues
        w1 3 of 8 SPAN ago default
        ",
    );
    assert_eq!(tidy(rest), format!("\n{expected}"));
    same_in_a_users_program(&fixture, &["status"]);
    let status = fixture.json(&["status"]).remove(0);
    assert_eq!((&status["queues"][0]["queued"], &status["workers"][0]["id"]), (&1.into(), &"w1".into()));
    assert!(status["store"]["version"].is_string() && status["at"].is_string(), "{status}");
}

async fn it_may_be_shown_again_and_again(w: &World) {
    let fixture = ProgramFixture::new(w);
    let mut command = dtq_command(&["status", "--watch", "--interval", "100ms", "--json"]);
    w.enqueue(task("a")).await;
    let program = Program::start_in(temp_dir(), command.env("DTQ_URL", &fixture.url));
    program.logs(r#""queued":1"#, 2).await;
    w.enqueue(task("a")).await;
    program.logs(r#""queued":2"#, 1).await;
    program.signal("INT");
    assert_eq!(program.exits().await.0, Some(0), "{}", program.log());
}

async fn status_points_to_failures_while_tasks_are_retrying(w: &World) {
    let fixture = ProgramFixture::new(w);
    w.create_as(Status::Retrying, task("a")).await;
    let shown = fixture.stdout(&["status"]);
    assert!(shown.contains("1 task is retrying; run `dtq failures`"), "{shown}");
}

on_all_stores!(
    status_points_to_failures_while_tasks_are_retrying,
    status_shows_a_summary,
    it_may_be_shown_again_and_again
);
