//! A Redis server on a free local port.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;

/// The commands that the clients send. The server's statistics also count those that scripts call.
const CLIENT_COMMANDS: [&str; 4] = ["fcall", "evalsha", "bzpopmin", "xread"];

/// The server stops when this is dropped.
pub(crate) struct Server {
    pub(crate) port: u16,
    process: Child,
}

/// What a server has used since it started.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) cpu_us: f64,
    pub(crate) calls: f64,
    /// With `SADD`, a dtq producer registers a new queue. Scripts call it, too.
    pub(crate) set_additions: f64,
    pub(crate) network_bytes: f64,
    pub(crate) memory_bytes: f64,
}

impl Server {
    pub(crate) fn start(folder: &Path, appendfsync: Option<&str>) -> anyhow::Result<Self> {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let process = Command::new("redis-server")
            .args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", ""])
            .args(["--appendonly", if appendfsync.is_some() { "yes" } else { "no" }])
            .args(["--appendfsync", appendfsync.unwrap_or("no"), "--auto-aof-rewrite-percentage", "0"])
            .current_dir(folder)
            .stdout(Stdio::null())
            .spawn()
            .context("redis-server could not be started; is it on the PATH?")?;

        let server = Self { port, process };
        let began = Instant::now();
        while let Err(error) = server.usage() {
            anyhow::ensure!(began.elapsed() < Duration::from_secs(10), "the server does not reply: {error}");
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(server)
    }

    pub(crate) fn usage(&self) -> anyhow::Result<Usage> {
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
            network_bytes: number("total_net_input_bytes:") + number("total_net_output_bytes:"),
            memory_bytes: number("used_memory:"),
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
