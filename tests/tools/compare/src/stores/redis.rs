//! A Redis server on a free local port.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context;
use rustix::process::Signal;

use super::{Process, Usage, free_port, when_ready};

/// The commands that the clients send. The server's statistics also count those that scripts call.
const CLIENT_COMMANDS: [&str; 4] = ["fcall", "evalsha", "bzpopmin", "xread"];

pub(super) struct Redis {
    pub(super) port: u16,
    _process: Process,
}

impl Redis {
    pub(super) fn start(folder: &Path, appendfsync: Option<&str>) -> anyhow::Result<Self> {
        let port = free_port()?;
        let child = Command::new("redis-server")
            .args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""])
            .args(["--appendonly", if appendfsync.is_some() { "yes" } else { "no" }])
            .args(["--appendfsync", appendfsync.unwrap_or("no"), "--auto-aof-rewrite-percentage", "0"])
            .current_dir(folder)
            .stdout(Stdio::null())
            .spawn()
            .context("redis-server could not be started; is it on the PATH?")?;

        let server = Self { port, _process: Process { child, stop_signal: Signal::KILL } };
        when_ready(|| server.usage())?;
        Ok(server)
    }

    pub(super) fn usage(&self) -> anyhow::Result<Usage> {
        let mut connection = redis::Client::open(("127.0.0.1", self.port))?.get_connection()?;
        let info: String = redis::cmd("INFO").arg("everything").query(&mut connection)?;
        let number = |prefix: &str| {
            let text = info.lines().find_map(|line| line.strip_prefix(prefix)?.split(',').next());
            text.and_then(|text| text.parse::<f64>().ok()).unwrap_or(0.0)
        };
        Ok(Usage {
            cpu_us: (number("used_cpu_user:") + number("used_cpu_sys:")) * 1e6,
            calls: CLIENT_COMMANDS.iter().map(|name| number(&format!("cmdstat_{name}:calls="))).sum(),
            set_additions: number("cmdstat_sadd:calls="),
            network_bytes: Some(number("total_net_input_bytes:") + number("total_net_output_bytes:")),
            buffers: None,
            wal_bytes: None,
            connections: number("connected_clients:") - 1.0,
            stored_bytes: number("used_memory:"),
        })
    }
}
