//! The messages of programs for `--help`, and when they cannot start.

use dtq_tests::{Program, run};

#[test]
fn the_worker_help_names_settings_and_variables_and_no_secret() {
    let ended = run(Program::command(&["worker", "--help"]).env("DTQ_URL", "redis://:hunter2@host/"));
    assert_eq!((ended.code, ended.err.as_str()), (Some(0), ""));
    let flags = [
        "--url",
        "--queues",
        "--concurrency",
        "--lease",
        "--drain-timeout",
        "--cancel-grace",
        "--subscribe-url",
        "--ready-file",
        "--ready-threshold",
        "--stall-timeout",
        "--retention-size",
    ];
    for word in ["Exit codes:", "Worker settings:", "DTQ_URL", "DTQ_READY_FILE", "e2e_worker"].iter().chain(&flags) {
        assert!(ended.out.contains(word), "{word} is not in {}", ended.out);
    }
    assert!(!ended.out.contains("hunter2"), "{}", ended.out);
}

#[test]
fn a_set_up_that_fails_says_so() {
    let ended = run(Program::command(&[]).env("E2E_SET_UP", "the database is not there"));
    assert_eq!(ended.code, Some(3));
    assert_eq!(ended.err, "e2e_worker: set-up: the database is not there\n");
}
