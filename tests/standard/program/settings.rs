//! Settings: their sources, and the errors for wrong ones.

use std::path::Path;
use std::process::Command;

use dtq_tests::{ProcessOutput, Program, eventually, example, run, stdout_of, temp_dir};
use tempfile::TempDir;

/// A folder with this dtq.toml.
pub(super) fn folder(toml: &str) -> TempDir {
    let dir = temp_dir();
    std::fs::write(dir.path().join("dtq.toml"), toml).unwrap();
    dir
}

/// The first log line of a worker with these settings.
async fn start_line(toml: Option<&str>, variables: &[(&str, &str)], arguments: &[&str]) -> String {
    let dir = toml.map_or_else(temp_dir, folder);
    let program = Program::start_in(dir, Program::command(arguments).envs(variables.iter().copied()));
    program.logs("worker started", 1).await;
    program.lines("worker started").remove(0)
}

const TOML: Option<&str> = Some("concurrency = 3\nqueues = [\"from-file\"]\n");

#[tokio::test]
async fn a_flag_wins_over_the_environment_over_the_file_over_the_default() {
    let variable = [("DTQ_CONCURRENCY", "5"), ("DTQ_QUEUES", "from-variable,second")];
    let flags = ["--concurrency", "7", "--queues", "from-flag"];
    for (line, concurrency, queue) in [
        (start_line(None, &[], &[]).await, "concurrency=64", "\"default\""),
        (start_line(TOML, &[], &[]).await, "concurrency=3", "\"from-file\""),
        (start_line(TOML, &variable, &[]).await, "concurrency=5", "\"from-variable, second\""),
        (start_line(TOML, &variable, &flags).await, "concurrency=7", "\"from-flag\""),
        (start_line(TOML, &[], &["--concurrency=7", "worker"]).await, "concurrency=7", "\"from-file\""),
    ] {
        assert!(line.contains(concurrency) && line.contains(queue), "{line}");
    }
}

#[tokio::test]
async fn every_place_may_name_the_store() {
    let dir = folder("url = \"sqlite:from-file.db\"\n");
    let path = dir.path().to_path_buf();
    let program = Program::start_in(dir, &mut Program::command(&[]));
    program.logs("worker started", 1).await;
    assert!(path.join("from-file.db").exists() && !path.join("dtq.db").exists());
    let dir = temp_dir();
    let path = dir.path().to_path_buf();
    // An empty variable counts as not set, as for clients.
    let program = Program::start_in(dir, Program::command(&[]).env("DTQ_URL", ""));
    program.logs("worker started", 1).await;
    assert!(path.join("dtq.db").exists());
    // So the value of the file applies.
    let dir = folder("url = \"sqlite:from-file.db\"\n");
    let path = dir.path().to_path_buf();
    let program = Program::start_in(dir, Program::command(&[]).env("DTQ_URL", ""));
    program.logs("worker started", 1).await;
    assert!(path.join("from-file.db").exists() && !path.join("dtq.db").exists());
}

/// Runs a program in this folder as a deployment does, without Cargo.
fn deployed(command: &mut Command, folder: &Path) -> ProcessOutput {
    run(command.env_remove("CARGO_MANIFEST_DIR").current_dir(folder))
}

#[test]
fn a_forgotten_url_creates_no_store() {
    let dir = temp_dir();
    let enqueue = || Program::command(&["enqueue", "chore"]);
    let producer = Program::command_of(env!("CARGO_BIN_EXE_e2e_producer"), &[]);
    for mut command in [producer, Program::command(&["--until-idle"]), enqueue()] {
        let ended = deployed(&mut command, dir.path());
        assert!(ended.code != Some(0) && ended.err.contains("DTQ_URL is not set"), "{ended:?}");
    }
    assert_eq!(deployed(&mut Program::command(&["tasks"]), dir.path()).code, Some(0));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);

    let error = deployed(&mut enqueue(), dir.path()).err;
    let remedy = format!("{}; exec \"$0\" enqueue chore", error.split('`').nth(1).unwrap());
    let mut shell = Program::command_of("/bin/sh", &["-c", &remedy, env!("CARGO_BIN_EXE_e2e_worker")]);
    assert_eq!(deployed(&mut shell, dir.path()).code, Some(0));
    assert_eq!(deployed(&mut enqueue(), dir.path()).code, Some(0), "an existing dtq.db opens");
}

#[test]
fn the_programs_of_a_workspace_share_the_default_store() {
    let dir = temp_dir();
    std::fs::write(dir.path().join("Cargo.lock"), "").unwrap();
    let cargo_run = |package: &str, arguments: &[&str]| {
        let folder = dir.path().join(package);
        std::fs::create_dir(&folder).unwrap();
        stdout_of(Program::command(arguments).env("CARGO_MANIFEST_DIR", &folder).current_dir(&folder))
    };
    let id = cargo_run("web", &["enqueue", "chore"]);
    assert!(cargo_run("worker", &["list"]).contains(id.trim()));
    assert!(dir.path().join("dtq.db").exists());
}

#[test]
fn a_windows_line_end_is_no_part_of_a_setting() {
    let dir = folder("");
    let variables = [("DTQ_URL", "sqlite:shop.db\r"), ("DTQ_CONFIG", "dtq.toml\r"), ("DTQ_CONCURRENCY", "3\r")];
    stdout_of(Program::command(&["--until-idle"]).envs(variables).current_dir(dir.path()));
    stdout_of(Program::command(&["enqueue", "chore", "--url", "sqlite:shop.db\r"]).current_dir(dir.path()));
    let list = stdout_of(Program::command(&["list", "--url", "sqlite:shop.db"]).current_dir(dir.path()));
    assert!(list.contains("chore") && !dir.path().join("shop.db\r").exists(), "{list}");
}

#[tokio::test]
async fn another_settings_file_may_be_named() {
    let dir = temp_dir();
    std::fs::write(dir.path().join("other.toml"), "concurrency = 9").unwrap();
    let program = Program::start_in(dir, &mut Program::command(&["--config", "other.toml"]));
    program.logs("concurrency=9", 1).await;
}

#[tokio::test]
async fn a_producer_uses_the_store_of_the_named_settings_file() {
    let dir = temp_dir();
    std::fs::write(dir.path().join("other.toml"), "url = \"sqlite:named.db\"").unwrap();
    let mut producer = Program::command_of(example("producer"), &["1"]);
    let file = dir.path().join("named.db");
    let _producer = Program::start_in(dir, producer.env("DTQ_CONFIG", "other.toml"));
    eventually("the named store is used", || async { file.exists().then_some(()) }).await;
}

pub(super) fn refused(toml: &str, variables: &[(&str, &str)], arguments: &[&str]) -> ProcessOutput {
    let dir = folder(toml);
    let ended = run(Program::command(arguments).envs(variables.iter().copied()).current_dir(dir.path()));
    assert_eq!(ended.code, Some(2), "{ended:?}");
    assert!(ended.out.is_empty(), "{ended:?}");
    ended
}

#[test]
fn a_wrong_setting_is_named_with_the_place_it_came_from() {
    for (toml, variables, arguments, words) in [
        (
            "",
            vec![],
            vec!["--lease", "soon"],
            vec!["lease (from --lease)", "\"soon\" is not a duration: write a duration with units"],
        ),
        ("", vec![("DTQ_LEASE", "soon")], vec![], vec!["lease (from DTQ_LEASE)"]),
        ("lease = \"soon\"", vec![], vec![], vec!["lease (from dtq.toml)"]),
        ("", vec![("DTQ_DRAIN_TIMEOUT", "-1s")], vec![], vec!["drain-timeout (from DTQ_DRAIN_TIMEOUT)"]),
        ("", vec![("DTQ_LEASE", "18446744073709551615s 999999999ns 1ns")], vec![], vec!["DTQ_LEASE", "too long"]),
        ("", vec![], vec!["--lease=10ms"], vec!["lease (from --lease)", "between 100ms and 1day"]),
        ("concurrency = 0", vec![], vec![], vec!["concurrency (from dtq.toml)", "at least 1"]),
        ("", vec![("DTQ_CONCURRENCY", "0")], vec![], vec!["concurrency (from DTQ_CONCURRENCY)"]),
        ("", vec![("DTQ_CONCURRENCY", "many")], vec![], vec!["concurrency (from DTQ_CONCURRENCY)", "\"many\""]),
        ("", vec![], vec!["--queues", "a,b c"], vec!["queues (from --queues)", "\"b c\""]),
        (
            "queues = [\"a=2\", \"b=x\"]",
            vec![],
            vec![],
            vec!["queues (from dtq.toml)", "a weight must be a whole number"],
        ),
        ("", vec![("DTQ_QUEUES", "a=0")], vec![], vec!["queues (from DTQ_QUEUES)", "a weight must be a whole number"]),
        ("", vec![], vec!["--log-format", "xml"], vec!["log-format (from --log-format)", "neither text nor json"]),
        ("lease = \"30s\"\nlaese = 1\n", vec![], vec![], vec!["dtq.toml", "line 2", "laese"]),
        ("max-result = \"big\"", vec![], vec![], vec!["max-result (from dtq.toml)", "not a size"]),
        ("lease = 30", vec![], vec![], vec!["dtq.toml", "line 1", "string"]),
        ("lease = ", vec![], vec![], vec!["dtq.toml", "line 1"]),
        ("", vec![], vec!["--config", "none.toml"], vec!["none.toml cannot be read"]),
        ("", vec![], vec!["--url", "amqp://host"], vec!["url (from --url)", "sqlite:FILE"]),
        ("", vec![("DTQ_URL", "redis://")], vec!["--nonsense"], vec!["--nonsense"]),
        ("url = \"sqlite:\"", vec![], vec![], vec!["url (from dtq.toml)", "names no file"]),
        (
            "url = \"sqlite:a.db\"",
            vec![("DTQ_URL", "sqlite:b.db")],
            vec!["--config", "dtq.toml"],
            vec!["DTQ_URL differs"],
        ),
        ("", vec![], vec!["wroker"], vec!["wroker", "worker"]),
    ] {
        let ended = refused(toml, &variables, &arguments);
        for word in words {
            assert!(ended.err.contains(word), "{toml:?} {variables:?} {arguments:?}: {word:?} is not in {}", ended.err);
        }
    }
}

/// An invalid value for each setting.
const WRONG: [(&str, &str); 12] = [
    ("url", "amqp://host"),
    ("queues", "a b"),
    ("concurrency", "0"),
    ("lease", "soon"),
    ("drain-timeout", "soon"),
    ("cancel-grace", "soon"),
    ("ready-threshold", "soon"),
    ("stall-timeout", "soon"),
    ("retention-size", "large"),
    ("ready-file", "no/such/folder/ready"),
    ("log-format", "xml"),
    ("task-log-level", "loud"),
];

#[test]
fn every_setting_is_read_from_each_place_and_the_stronger_one_wins() {
    for (setting, wrong) in WRONG {
        let variable = format!("DTQ_{}", setting.replace('-', "_").to_uppercase());
        let flag = format!("--{setting}={wrong}");
        let toml = match setting {
            "queues" => format!("queues = [\"{wrong}\"]"),
            "concurrency" => format!("concurrency = {wrong}"),
            _ => format!("{setting} = \"{wrong}\""),
        };
        let variables = [(variable.as_str(), wrong)];
        let said = |ended: ProcessOutput, place: &str| {
            let words = format!("{setting} (from {place})");
            assert!(ended.err.contains(&words), "{words:?} is not in {}", ended.err);
        };
        said(refused(&toml, &variables, &[&flag]), &format!("--{setting}"));
        said(refused(&toml, &variables, &[]), &variable);
        said(refused(&toml, &[], &[]), "dtq.toml");
    }
}

#[test]
fn a_wrong_url_is_not_repeated_wherever_it_came_from() {
    const SECRET: &str = "hunter2";
    for url in ["amqp://me:hunter2@host/", "redis://:hunter2@host:port/", "redis://:hunter2@ho st/", "hunter2"] {
        for ended in [
            refused("", &[], &["--url", url]),
            refused("", &[("DTQ_URL", url)], &[]),
            refused(&format!("url = \"{url}\""), &[], &[]),
            refused(&format!("url = \"{url}\"\nurl = 1"), &[], &[]),
            refused(&format!("url = {url}"), &[], &[]),
        ] {
            assert!(!ended.err.contains(SECRET), "{ended:?}");
        }
    }
}

#[tokio::test]
async fn a_password_is_in_no_log_line_of_a_worker_that_waits_for_its_store() {
    let mut command = Program::command(&[]);
    command.env("DTQ_URL", "redis://me:hunter2@127.0.0.1:1/").env("RUST_LOG", "debug");
    let program = Program::start(&mut command);
    program.logs("the worker will wait for it", 1).await;
    program.logs("store still failing", 2).await;
    assert!(!program.log().contains("hunter2"), "{}", program.log());
    program.signal("TERM");
    assert_eq!(program.exits().await.0, Some(0), "{}", program.log());
}

#[test]
fn an_unknown_url_option_is_refused_by_name() {
    for (url, words) in [
        ("redis://127.0.0.1:1/?timeout=3", ["unknown option \"timeout\"", "known options are replicas"]),
        ("unix:///nowhere.sock?db=1&timeout=3", ["unknown option \"timeout\"", "known options are db, user, pass"]),
        ("sqlite:dtq.db?mode=ro", ["unknown option \"mode\"", "SQLite URLs take no options"]),
    ] {
        for arguments in [&["queue", "list"][..], &["doctor"]] {
            let ended = run(Program::command(arguments).env("DTQ_URL", url));
            assert_eq!(ended.code, Some(2), "{url}: {ended:?}");
            assert!(words.iter().all(|word| ended.err.contains(word)), "{url}: {ended:?}");
        }
    }
}

#[test]
fn values_have_one_grammar_in_the_file_and_in_flags() {
    let dir = folder("[tasks.keyed]\ntimeout = \"1.5H\"\nretention = \"1w\"\nttl = \"None\"\nrate = \"100/15 min\"\n");
    let app = |arguments: &[&str]| run(Program::command(arguments).current_dir(dir.path()));
    let enqueue = |delay| app(&["enqueue", "quick", r#"{"n": 1}"#, "--delay", delay]);
    let id = enqueue("10 Min").out;
    assert_eq!(app(&["queue", "limits", "default", "--rate", "100/hour"]).code, Some(0));
    let listed = app(&["list", "--status", "Delayed"]);
    assert!(!id.is_empty() && listed.out.contains(id.trim()), "{listed:?}");
    let ambiguous = enqueue("10M");
    assert!(ambiguous.code == Some(2) && ambiguous.err.contains("minutes or months"), "{ambiguous:?}");
}

#[tokio::test]
async fn the_log_format_may_have_capitals() {
    assert!(start_line(None, &[("DTQ_LOG_FORMAT", "JSON")], &[]).await.starts_with('{'));
}

#[test]
fn a_file_may_have_a_byte_order_mark_and_is_read_only_up_to_a_limit() {
    let dir = temp_dir();
    std::fs::write(dir.path().join("marked"), "\u{feff}{\"n\": 1}\r\n").unwrap();
    std::fs::File::create(dir.path().join("large")).unwrap().set_len(17 << 20).unwrap();
    let app = |arguments: &[&str], input: &str| {
        let input = std::fs::File::open(dir.path().join(input)).unwrap();
        run(Program::command(arguments).current_dir(dir.path()).stdin(input))
    };
    for ended in
        [app(&["enqueue", "quick", "--payload-file", "marked"], "large"), app(&["enqueue", "quick", "-"], "marked")]
    {
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    for ended in [
        app(&["enqueue", "quick", "--payload-file", "large"], "marked"),
        app(&["enqueue", "quick", "-"], "large"),
        app(&["--config", "large", "status"], "marked"),
    ] {
        assert!(ended.code == Some(2) && ended.err.contains("exceeds the limit of 16 MiB"), "{ended:?}");
    }
}

#[test]
fn an_error_shortens_and_escapes_the_input_that_it_repeats() {
    let long = "x".repeat(100_000);
    for arguments in
        [&["--concurrency", &long][..], &["list", "--limit", &long], &["get", "a\nforged\u{9b}2J"], &[&long]]
    {
        let ended = run(&mut Program::command(arguments));
        assert!(ended.code == Some(2) && (1..5000).contains(&ended.err.len()), "{:?} {}", ended.code, ended.err.len());
        assert!(!ended.err.contains("\nforged") && !ended.err.contains('\u{9b}'), "{ended:?}");
    }
}
