//! `test.sh` and `.ci/run` name the programs that they run, so a new one could be forgotten.

use std::process::Command;

use serde_json::Value;

const SCRIPTS: &str = concat!(include_str!("../../../test.sh"), include_str!("../../../.ci/run"));

#[test]
fn the_gate_runs_every_test_program() {
    let metadata = Command::new(env!("CARGO")).args(["metadata", "--no-deps", "--format-version=1"]).output().unwrap();
    let metadata: Value = serde_json::from_slice(&metadata.stdout).unwrap();
    let words: Vec<_> = SCRIPTS
        .lines()
        .filter(|line| !line.contains("--no-run"))
        .flat_map(|line| line.split([' ', '(', ')']))
        .collect();

    // The extended tier tests the tools.
    for package in metadata["packages"].as_array().unwrap().iter().filter(|package| package["name"] != "dtq-tools") {
        for target in package["targets"].as_array().unwrap().iter().filter(|target| target["test"] == true) {
            let (kind, name) = (target["kind"][0].as_str().unwrap(), target["name"].as_str().unwrap());
            let flag = format!("--{kind}");
            let is_run = matches!(kind, "lib" | "proc-macro") || words.windows(2).any(|pair| pair == [&flag, name]);
            assert!(is_run, "add `{flag} {name}` to .ci/run");
        }
    }
}
