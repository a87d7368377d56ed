//! The unit, the Containerfile and the manifests in `examples/deploy`.

mod prometheus;

use std::fs;
use std::process::Command;

use dtq_tests::{Program, RedisServer, http, run, stdout_of, temp_dir, workspace_dir};
use serde_json::Value;

use crate::installed::{python, tool};

const UNIT: &str = include_str!("../../../examples/deploy/dtq-worker.service");
/// How many seconds a worker gets for its exit, after the drain timeout.
const EXIT: u64 = 15;

/// A worker that reads the variable refuses a wrong value.
async fn assert_is_a_setting(variable: &str) {
    let program = Program::start(Program::command(&["--listen", "127.0.0.1:0"]).env(variable, "wrong://value"));
    assert_eq!(program.exits().await.0, Some(2), "{variable}");
}

/// The worker program with these arguments, on a free port.
fn command<'a>(arguments: impl Iterator<Item = &'a str>) -> Command {
    let mut command = Program::command(&[]);
    command.args(arguments.map(|argument| argument.replace("0.0.0.0", "127.0.0.1").replace(":8420", ":0")));
    command
}

#[tokio::test]
async fn systemd_accepts_the_unit_and_its_command_starts_a_worker() {
    let dir = temp_dir();
    let file = dir.path().join("dtq-worker.service");
    fs::write(&file, UNIT.replace("/usr/local/bin/app", env!("CARGO_BIN_EXE_e2e_worker"))).unwrap();
    // With this option, a warning about the unit is an error.
    stdout_of(Command::new("systemd-analyze").args(["verify", "--recursive-errors=no"]).arg(file));

    let value = |name: &str| UNIT.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap();
    assert_is_a_setting(value("Environment").split('=').next().unwrap()).await;
    let drain = value("TimeoutStopSec").parse::<u64>().unwrap() - EXIT;
    assert!(value("ExecStart").contains(&format!("--drain-timeout {drain}s")));
    let program = Program::start(&mut command(value("ExecStart").split(' ').skip(1)));
    http::await_status(&program.http_address().await, "/readyz", 200).await;
    assert_eq!(run(&mut Program::command(&["--lease", "soon"])).code, value("RestartPreventExitStatus").parse().ok());
}

#[test]
fn hadolint_accepts_the_containerfile() {
    stdout_of(tool("deploy/bin/hadolint").arg("examples/deploy/Containerfile").current_dir(workspace_dir()));
}

#[tokio::test]
async fn the_manifests_match_their_schemas_and_their_programs_reply_to_probes_and_to_keda() {
    let mut python = python("deploy");
    python.args(["tests/extended/deploy/manifests.py", "examples/deploy/k8s.yaml"]);
    let manifests: Value = serde_json::from_str(&stdout_of(python.current_dir(workspace_dir()))).unwrap();
    let pod = |name: &str| &manifests[format!("Deployment {name}")]["spec"]["template"]["spec"];
    let arguments = |name| pod(name)["containers"][0]["args"].as_array().unwrap().iter().map(text);
    let variables = &manifests["Secret dtq"]["stringData"];
    for name in variables.as_object().unwrap().keys() {
        assert_is_a_setting(name).await;
    }

    let trigger = &manifests["ScaledObject dtq-worker"]["spec"]["triggers"][0]["metadata"];
    let (_, route) = text(&trigger["url"]).split_once(":8420").unwrap();
    for flag in [
        format!("--drain-timeout={}s", pod("dtq-worker")["terminationGracePeriodSeconds"].as_u64().unwrap() - EXIT),
        format!("--concurrency={}", text(&trigger["targetValue"])),
        format!("--queues={}", route.rsplit('/').nth(1).unwrap()),
    ] {
        assert!(arguments("dtq-worker").any(|argument| argument == flag), "{flag}");
    }

    let key = run(&mut Program::command(&["serve", "key", "keda", "--role", "read"]));
    let keys = text(&variables["DTQ_KEYS"]).replace("HASH", key.err.trim().rsplit(':').next().unwrap());
    let server = RedisServer::start();
    for name in ["dtq-worker", "dtq-serve"] {
        let program = Program::start(command(arguments(name)).env("DTQ_KEYS", &keys).env("DTQ_URL", server.url()));
        let address = program.http_address().await;
        for probe in ["livenessProbe", "readinessProbe"] {
            http::await_status(&address, text(&pod(name)["containers"][0][probe]["httpGet"]["path"]), 200).await;
        }
        let reply = http::get(&address, route, &[&format!("Authorization: Bearer {}", key.out.trim())]).await;
        assert!(reply.body[text(&trigger["valueLocation"])].is_number(), "{reply:?}");
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
