//! A process that calls a store directly, so that a test can kill it in the middle of a call.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};

use super::test_program;
use crate::World;

/// What a child does until it is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Enqueues tasks one at a time, and reports each accepted one.
    Produce,
    /// Claims and settles until no task is left, and reports each settled one.
    Work,
    /// Claims three tasks, reports them, and does nothing more.
    Hold,
}

/// A running child. It is killed with SIGKILL when dropped.
pub struct StoreClient {
    child: Child,
    lines: BufReader<ChildStdout>,
}

impl StoreClient {
    /// Starts a child on a world's store.
    pub fn start(w: &World, role: Role) -> Self {
        let mut child = Command::new(test_program("e2e_store_client"))
            .args([format!("{role:?}"), w.place()])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap());
        Self { child, lines }
    }

    /// The next task that it reports; `None` when it has exited.
    pub fn next_report(&mut self) -> Option<String> {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        // A kill may leave the last line incomplete.
        line.strip_suffix('\n').map(str::to_owned)
    }

    /// Kills it while it works, and returns its remaining reports.
    pub fn kill(mut self) -> Vec<String> {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        std::iter::from_fn(|| self.next_report()).collect()
    }
}

impl Drop for StoreClient {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
