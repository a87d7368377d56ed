//! Programs with their own flags, services and command line.

use std::process::Stdio;

use clap::{Arg, Args, Command};
use dtq_tests::{Program, ProgramFixture, World, eventually, example, on_all_stores, queue, run, stdout_of, temp_dir};

const MOUNTED: &str = env!("CARGO_BIN_EXE_e2e_mounted");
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
    assert_eq!(w.record(&id.trim().parse().unwrap()).await.policy.timeout, Some(std::time::Duration::ZERO));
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

#[test]
fn the_help_adapts_to_the_program() {
    let help = stdout_of(&mut Program::command_of(SERVICE, &["--help"]));
    assert!(help.contains("--port") && !help.contains("--lease"), "{help}");
    let help = stdout_of(Program::command_of(MOUNTED, &["jobs", "--help"]).env("SHOP_URL", "redis://shop-host:1"));
    assert!(help.contains("Inspect:") && !help.contains("completions"), "{help}");
}

#[test]
fn the_help_shows_the_store_of_the_program_without_its_password() {
    for url in [
        "redis://me:hunter2@shop-host:1",
        "postgres://me:hunter2@shop-host:1/shop",
        "postgres://me@shop-host:1/shop?password=hunter2",
    ] {
        for arguments in [&["jobs", "--help"][..], &["jobs", "queue", "purge", "--help"]] {
            let help = stdout_of(Program::command_of(MOUNTED, arguments).env("SHOP_URL", url));
            assert!(help.contains("shop-host:1") && !help.contains("hunter2") && !help.contains("dtq.db"), "{help}");
        }
    }
}

async fn all_subcommands_use_the_store_of_the_program(w: &World) {
    const OTHER: &str = "sqlite:other.db";
    let (url, folder) = (ProgramFixture::new(w).url, temp_dir());
    let shop = |arguments: &[&str]| {
        let mut command = Program::command_of(MOUNTED, arguments);
        command.env("SHOP_URL", &url).current_dir(folder.path());
        command
    };
    stdout_of(&mut shop(&["order"]));
    stdout_of(&mut shop(&["--config-dir=x", "jobs", "enqueue", "ship"]));
    stdout_of(shop(&["jobs", "enqueue", "ship"]).env("DTQ_URL", &url));

    std::fs::write(folder.path().join("other.toml"), format!("url = {OTHER:?}")).unwrap();
    for (ended, words) in [
        (run(shop(&["order"]).env("DTQ_URL", OTHER)), "DTQ_URL has a different URL"),
        (run(shop(&["order"]).env("DTQ_CONFIG", "other.toml")), "the settings file has a different URL"),
        (run(&mut shop(&["jobs", "--url", OTHER, "enqueue", "ship"])), "--url has a different URL"),
        (run(&mut shop(&["jobs", "--config", "other.toml", "enqueue", "ship"])), "other.toml has a different URL"),
        (run(&mut shop(&["--config=other.toml", "jobs", "enqueue", "ship"])), "`--config` collides"),
        (run(&mut shop(&["--dry-run", "jobs", "queue", "purge", "default", "--yes"])), "`--dry-run` collides"),
        (run(&mut shop(&["switch-store"])), "already has a store"),
    ] {
        assert!(ended.code != Some(0) && ended.err.contains(words), "{words}: {ended:?}");
    }
    assert_eq!(w.stats().await.queued, 3);
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1, "no store was created");
}

on_all_stores!(all_subcommands_use_the_store_of_the_program);
