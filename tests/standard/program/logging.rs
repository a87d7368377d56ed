//! Spans, middleware, and a program's own `tracing` subscriber.

use dtq_tests::Program;

const PROGRAM: &str = env!("CARGO_BIN_EXE_e2e_observed");

#[tokio::test]
async fn log_lines_of_handlers_show_their_task() {
    // The filter names only the program.
    let program = Program::start(Program::command_of(PROGRAM, &[]).env("RUST_LOG", "e2e_observed=info"));
    for (task, line) in [("works", "working"), ("works", "through the log crate"), ("computes", "computing")] {
        program.logs(line, 1).await;
        let line = program.lines(line).remove(0);
        for words in [format!("task=\"{task}\""), "id=default:5-".into(), "attempt=1".into(), "queue=default".into()] {
            assert!(line.contains(&words), "{words:?} is not in {line}");
        }
    }
    assert_eq!(program.lines("set-up begins").len(), 1);
    program.logs("measured works attempt 1: None", 1).await;
    assert!(program.lines("through the log crate")[0].contains(" e2e_observed: "), "the line has its own target");
    assert_eq!(program.lines("below the level").len(), 0);
    program.logs("measured computes attempt 1: Some(\"no result\")", 1).await;
}

#[tokio::test]
async fn the_subscriber_of_the_program_gets_the_spans_and_ends_last() {
    let program = Program::start(Program::command_of(PROGRAM, &[]).env("E2E_EXPORTER", "1"));
    program.logs("exported attempt task=\"works\" id=default:5-", 1).await;
    program.logs("exported attempt task=\"computes\" id=default:5-", 1).await;
    assert_eq!(program.lines("worker started").len(), 0, "dtq has installed its own subscriber");
    program.signal("TERM");
    assert_eq!(program.exits().await.0, Some(0));
    assert_eq!(program.log().lines().last(), Some("flushed, runtime: true"));
}

#[tokio::test]
async fn a_client_without_a_worker_reports_its_store() {
    // This program enqueues through the client that `DTQ_URL` selects.
    let program = Program::start(Program::command_of(env!("CARGO_BIN_EXE_e2e_producer"), &[]).env("RUST_LOG", "info"));
    program.exits().await;
    let line = program.lines("created a new store").remove(0);
    assert!(line.contains("dtq.db"), "{line}");
}

#[tokio::test]
async fn text_from_a_task_cannot_forge_log_lines_or_fields() {
    for format in ["text", "json"] {
        let dir = dtq_tests::temp_dir();
        let client = dtq::Client::connect(&format!("sqlite:{}/dtq.db", dir.path().display())).unwrap();
        let payload = serde_json::json!({ "text": "a\nFORGED \u{1b}[2J\u{9b}2J\u{202e}" }).to_string();
        let mut task = dtq_tests::task("repeats").payload(payload).max_attempts(1).build();
        task.metadata = [("a", r#"x error="forged""#), ("kind", "forged")].into_iter().collect();
        client.enqueue_raw(vec![task]).await.unwrap();
        let mut command = Program::command_of(PROGRAM, &["--log-format", format]);
        let program = Program::start_in(dir, &mut command);
        // The program enqueues a failing task of its own.
        program.logs("task failed", 2).await;

        let log = program.log();
        assert!(log.contains("repeating a\\nFORGED") && program.lines("thread '").len() == 1, "{log}");
        assert!(!log.contains("\nFORGED") && !log.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{log}");
        assert!(log.contains(r#""a=\"x error=\\\"forged\\\"\" kind=forged""#), "{log}");
    }
}

#[tokio::test]
async fn a_log_in_a_file_has_no_colours_and_may_be_json() {
    let program = Program::start(&mut Program::command(&[]));
    program.logs("worker started", 1).await;
    assert!(!program.log().contains('\u{1b}'), "{}", program.log());
    let program = Program::start(&mut Program::command(&["--log-format", "json"]));
    program.logs("worker started", 1).await;
    let line: serde_json::Value = serde_json::from_str(&program.lines("worker started")[0]).unwrap();
    assert_eq!(line["fields"]["message"], "worker started");
}

/// Runs the task `works`, and returns its own log and that of the program.
async fn logs_of_works(arguments: &[&str], rust_log: &str) -> (Vec<String>, String) {
    let dir = dtq_tests::temp_dir();
    let client = dtq::Client::connect(&format!("sqlite:{}/dtq.db", dir.path().display())).unwrap();
    let task = dtq_tests::task("works").payload("{}".to_owned()).build();
    let handle = client.enqueue_raw(vec![task]).await.unwrap().remove(0).unwrap();
    let program = Program::start_in(dir, Program::command_of(PROGRAM, arguments).env("RUST_LOG", rust_log));
    handle.result(dtq_tests::TIMEOUT).await.unwrap();
    let record = handle.record().await.unwrap().unwrap();
    (record.log.into_iter().map(|line| line.text).collect(), program.log())
}

#[tokio::test]
async fn the_task_log_is_off_by_default_and_independent_of_rust_log() {
    let (stored, _) = logs_of_works(&[], "info").await;
    assert!(stored.is_empty(), "{stored:?}");

    let (stored, printed) = logs_of_works(&["--task-log-level", "info"], "off").await;
    assert_eq!(stored, ["INFO working", "ERROR through the log crate"]);
    assert!(!printed.contains("working"), "{printed}");

    let (stored, printed) = logs_of_works(&["--task-log-level", "warn"], "info").await;
    assert_eq!(stored, ["ERROR through the log crate"]);
    assert!(printed.contains("working") && !printed.contains("has no effect"), "{printed}");
}
