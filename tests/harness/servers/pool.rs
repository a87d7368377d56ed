//! Servers that one check has finished with, and that the next one can use. Starting a server and loading the Lua
//! library takes longer than most checks.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use super::Topology;

/// All servers in the pool have the topology of this run.
static IDLE: Mutex<Vec<IdleServers>> = Mutex::new(Vec::new());

struct IdleServers {
    servers: Topology,
    /// Stops the servers if the test program exits first, because a static is never dropped.
    reaper: Child,
}

/// Returns servers without data, or `None` if none are idle.
pub(crate) fn take() -> Option<Topology> {
    let IdleServers { servers, mut reaper } = IDLE.lock().unwrap().pop()?;
    reaper.kill().and_then(|()| reaper.wait()).expect("stop the reaper");
    Some(servers)
}

/// Resets the servers, and keeps them for another check.
pub(crate) fn put(mut servers: Topology) {
    servers.reset();
    let reaper = start_reaper("KILL", servers.all().map(|server| (server.process_id(), server.dir())));
    IDLE.lock().unwrap().push(IdleServers { servers, reaper });
}

/// Starts a shell that kills the servers and deletes their folders when this process closes its standard input.
pub(super) fn start_reaper<'a>(signal: &str, servers: impl IntoIterator<Item = (u32, &'a Path)>) -> Child {
    const SCRIPT: &str = r#"read -r _; while [ $# -gt 0 ]; do kill -s "$0" "$1"; rm -rf "$2"; shift 2; done"#;
    let mut command = Command::new("/bin/sh");
    command.args(["-c", SCRIPT, signal]);
    for (process, dir) in servers {
        command.arg(process.to_string()).arg(dir);
    }
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("start the reaper")
}
