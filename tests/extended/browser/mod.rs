//! The `dashboard` example in a real browser.

use dtq_tests::{build_example, stdout_of, workspace_dir};

use crate::installed::python;

fn run_script(name: &str) {
    let mut command = python("playwright");
    command.current_dir(workspace_dir()).arg(format!("tests/extended/browser/{name}"));
    stdout_of(command.env("DASHBOARD_EXAMPLE", build_example("dashboard")));
}

#[test]
fn an_operator_resolves_the_incident() {
    run_script("incident.py");
}

#[test]
#[ignore = "overwrites docs/images"]
fn record_screenshots() {
    run_script("screenshots.py");
}
