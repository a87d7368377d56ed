//! Programs with their own flags, services and command line.

use std::process::Stdio;

use clap::{Arg, Args, Command};
use dtq_tests::{Program, World, eventually, example, queue, run, stdout_of};

const SERVICE: &str = env!("CARGO_BIN_EXE_e2e_service");

fn service(arguments: &[&str]) -> Program {
    Program::start(Program::command_of(SERVICE, arguments).stdin(Stdio::piped()))
}

#[tokio::test]
async fn a_service_drains_with_the_worker() {
    for (arguments, code) in [(&["--port=7"][..], 0), (&["worker", "--port=7", "--drain-timeout=100ms"], 4)] {
        let program = service(arguments);
        program.logs("serving on 7", 1).await;
        program.logs("worker started", 1).await;
        program.signal("TERM");
        program.logs("draining", 1).await;
        if code == 0 {
            program.touch("last-request-ends");
        }
        assert_eq!((program.exits().await.0, program.log().contains("request answered")), (Some(code), code == 0));
    }
}

#[tokio::test]
async fn flags_set_up_and_services_have_their_own_exit_codes() {
    for (arguments, code, text) in [
        (&["--port=0"][..], 1, "the port is taken"),
        (&[], 2, "--port <PORT>"),
        (&["--port=7", "worker", "--port=8"], 2, "after `worker`"),
        (&["--port=http"], 3, "invalid digit"),
        (&["tasks"], 0, ""),
    ] {
        let program = service(arguments);
        assert_eq!(program.exits().await.0, Some(code), "{}", program.log());
        assert!(program.log().contains(text), "{}", program.log());
    }
}

#[tokio::test]
async fn mounted_commands_know_the_tasks_of_their_program() {
    let w = World::redis().await;
    let jobs = |arguments: &[&str]| {
        let mut command = Program::command_of(example("registry"), &["jobs"]);
        command.args(arguments).env("DTQ_URL", w.server().url());
        command
    };
    assert!(stdout_of(&mut jobs(&["--help"])).contains("Usage: registry jobs"));
    assert!(run(&mut jobs(&["enqueue", "render_readme", r#"{"package": 1}"#])).err.contains("expected a string"));
    for _ in 0..2 {
        stdout_of(&mut jobs(&["enqueue", "render_readme", r#"{"package": "serde"}"#]));
    }
    let id = stdout_of(&mut jobs(&[
        "enqueue",
        "update_index",
        r#"{"package": "serde", "version": "1"}"#,
        "--timeout",
        "none",
    ]));
    assert_eq!(w.record(&id.trim().parse().unwrap()).await.policy.timeout, None);
    stdout_of(&mut jobs(&["tasks", "--check"]));
    assert_eq!(w.stats().await.queued, 1);

    let worker = Program::start(&mut jobs(&["--concurrency", "2"]));
    worker.logs("worker started", 1).await;
    eventually("the task has run", || async { (w.stats().await.succeeded == 1).then_some(()) }).await;
    worker.signal("TERM");
    assert_eq!(worker.exits().await.0, Some(0));
}

#[tokio::test]
async fn a_declared_queue_regains_its_limit_in_an_emptied_store() {
    let w = World::redis().await;
    let _worker = Program::start(Program::command_of(example("registry"), &["jobs"]).env("DTQ_URL", w.server().url()));
    for _ in 0..2 {
        let limit = || async { w.store().limits(&queue("index")).await.ok()?.concurrency };
        assert_eq!(eventually("the queue is limited", limit).await, 1);
        w.server().command::<()>(&["FLUSHALL"]);
    }
}

#[test]
fn a_flag_that_collides_with_the_mounted_commands_is_refused() {
    let shop = || Command::new("shop").subcommand(dtq::Cli::augment_args(Command::new("jobs")));
    let own = || Arg::new("own").long("own");
    for (flag, name) in [
        (own().long("config"), "`--config`"),
        (own().long("dry-run"), "`--dry-run`"),
        (own().alias("url"), "`--url`"),
        (own().short('y'), "`-y`"),
        (own().short_alias('q'), "`-q`"),
        (own().env("DTQ_URL"), "`DTQ_URL`"),
    ] {
        for program in [shop().arg(flag.clone().global(true)), shop().mut_subcommand("jobs", |jobs| jobs.arg(flag))] {
            for words in ["shop jobs", "shop jobs --config staging.toml queue purge default --yes"] {
                let error = program.clone().try_get_matches_from(words.split(' ')).unwrap_err();
                assert!(error.exit_code() == 2 && error.to_string().contains(name), "{words}: {error}");
            }
        }
    }
    shop().arg(own().global(true)).try_get_matches_from(["shop", "--own=1", "jobs", "status"]).unwrap();
}
