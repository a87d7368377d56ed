//! The resources that the store has used.

use std::path::Path;

use anyhow::Context;
use dtq_tests::{RedisServer, SqlSession};
use rusqlite::{Connection, OpenFlags};

/// Load and memory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    /// The memory of Redis, or the used pages of a database.
    pub(crate) bytes: u64,
    /// Only for Redis.
    pub(crate) server: Option<Server>,
}

/// The load of a server.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Server {
    /// CPU time in microseconds.
    pub(crate) cpu_us: f64,
    /// Commands from clients.
    pub(crate) sent: f64,
    /// Commands from scripts.
    pub(crate) called: f64,
    /// Blocking commands that returned, with a notification or at their timeout.
    pub(crate) waits: f64,
    /// Bytes received and sent, without the headers of TCP.
    pub(crate) network_bytes: f64,
}

impl Usage {
    /// Returns the sum of all servers.
    pub(crate) fn of(servers: &[RedisServer]) -> anyhow::Result<Self> {
        let mut bytes = 0;
        let mut sum = Server::default();
        for server in servers {
            let about = info(server)?;
            let (sent, called) = commands(&about);
            sum.cpu_us += (field(&about, "used_cpu_user")? + field(&about, "used_cpu_sys")?) * 1e6;
            sum.sent += sent;
            sum.called += called;
            sum.waits += calls(&about).find(|(name, _)| *name == "bzpopmin").map_or(0.0, |(_, calls)| calls);
            sum.network_bytes += field(&about, "total_net_input_bytes")? + field(&about, "total_net_output_bytes")?;
            bytes += field(&about, "used_memory")? as u64;
        }
        Ok(Self { bytes, server: Some(sum) })
    }

    pub(crate) fn of_database(url: &str) -> anyhow::Result<Self> {
        let size = SqlSession::open(url).run("SELECT pg_database_size(current_database())");
        Ok(Self { bytes: size.concat().parse()?, server: None })
    }

    pub(crate) fn of_file(path: &Path) -> anyhow::Result<Self> {
        let file = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        let ask = |what: &str| file.pragma_query_value(None, what, |row| row.get::<_, u32>(0)).map(u64::from);
        // The size of the file and its log depends on the last checkpoint, not on the used pages.
        let pages = ask("page_count")? - ask("freelist_count")?;
        Ok(Self { bytes: pages * ask("page_size")?, server: None })
    }
}

/// The total CPU time of the server in microseconds.
pub(crate) fn cpu_us(server: &RedisServer) -> anyhow::Result<f64> {
    let about = info(server)?;
    Ok((field(&about, "used_cpu_user")? + field(&about, "used_cpu_sys")?) * 1e6)
}

fn info(server: &RedisServer) -> anyhow::Result<String> {
    Ok(redis::cmd("INFO").arg("everything").query(&mut server.connection()?)?)
}

/// The commands of clients and of scripts, without those of this program's own measurements.
fn commands(about: &str) -> (f64, f64) {
    // No script calls these.
    const SENT: [&str; 9] =
        ["fcall", "evalsha", "eval", "bzpopmin", "publish", "subscribe", "smembers", "xread", "multi"];
    const OWN: [&str; 7] = ["info", "hello", "client|setinfo", "client|setname", "config|set", "ping", "flushall"];
    let mut sent = 0.0;
    let mut called = 0.0;
    for (name, calls) in calls(about) {
        match name {
            name if SENT.contains(&name) => sent += calls,
            name if OWN.contains(&name) => {}
            _ => called += calls,
        }
    }
    (sent, called)
}

/// How often each command was called.
fn calls(about: &str) -> impl Iterator<Item = (&str, f64)> {
    about.lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        Some((name, rest.split(',').next()?.parse().ok()?))
    })
}

fn field(info: &str, name: &str) -> anyhow::Result<f64> {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    Ok(value.with_context(|| format!("INFO has no {name}"))?.trim().parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_of_clients_scripts_and_this_program_are_counted_apart() {
        let about = "# Commandstats\r\ncmdstat_fcall:calls=3,usec=9\r\ncmdstat_bzpopmin:calls=2,usec=1\r\n\
                     cmdstat_xadd:calls=7,usec=1\r\ncmdstat_config|set:calls=5,usec=1\r\nused_cpu_sys:1.5\r\n";
        assert_eq!(commands(about), (5.0, 7.0));
        assert_eq!(field(about, "used_cpu_sys").unwrap(), 1.5);
        assert!(field(about, "used_cpu_user").is_err());
    }
}
