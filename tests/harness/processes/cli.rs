//! Runs the `dtq` command.

use std::process::Command;

use serde_json::Value;

use super::{ProcessOutput, Program, ProgramFixture, binary, run};

/// The `dtq` command, without the environment of the test.
pub fn dtq_command(arguments: &[&str]) -> Command {
    Program::command_of(binary("dtq"), arguments)
}

impl ProgramFixture {
    /// Runs `dtq` on this desk's store.
    pub fn dtq(&self, arguments: &[&str]) -> ProcessOutput {
        run(dtq_command(arguments).env("DTQ_URL", &self.url))
    }

    /// Runs `dtq`, which must succeed without printing to standard error.
    pub fn stdout(&self, arguments: &[&str]) -> String {
        let ended = self.dtq(arguments);
        assert_eq!((ended.code, ended.err.as_str()), (Some(0), ""), "{arguments:?}: {ended:?}");
        ended.out
    }

    /// The same with `--json`: an object for each line.
    pub fn json(&self, arguments: &[&str]) -> Vec<Value> {
        json_lines(&self.stdout(&[arguments, &["--json"]].concat()))
    }
}

/// Parses each line as JSON.
pub fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error} in {line:?}"))).collect()
}
