//! The examples `agent`, `dashboard` and `tenants` in a real browser.

mod truth;
mod workflow;

use std::process::Command;

use dtq_tests::{example, stdout_of, workspace_dir};

use crate::installed::python;

fn script(name: &str) -> Command {
    let mut command = python("playwright");
    command.current_dir(workspace_dir()).arg(format!("tests/extended/browser/{name}"));
    command
}

fn run_script(name: &str) {
    stdout_of(script(name).env("DASHBOARD_EXAMPLE", example("dashboard")));
}

#[test]
fn an_operator_resolves_the_incident() {
    run_script("incident.py");
}

#[test]
fn an_answer_is_streamed_again_after_its_worker_was_killed() {
    let programs = [("TENANTS_EXAMPLE", example("tenants")), ("TENANTS_WORKER", example("tenants-worker"))];
    stdout_of(script("tenants.py").envs(programs));
}

#[test]
fn an_agent_repeats_no_finished_call_after_its_worker_was_killed() {
    let programs = [("AGENT_EXAMPLE", example("agent")), ("AGENT_WORKER", example("agent-worker"))];
    stdout_of(script("agent.py").envs(programs));
}

#[test]
#[ignore = "overwrites docs/images"]
fn record_screenshots() {
    run_script("screenshots.py");
}
