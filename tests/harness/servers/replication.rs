//! Controls the link between a replica and its primary. All functions block, and fail if a server does not reply.

use anyhow::ensure;

use super::{RedisServer, retry};

/// Disconnects `replica` from its primary until [`restore`]. Both still reply to clients.
pub fn cut(replica: &RedisServer) -> anyhow::Result<()> {
    replica.query::<()>("CONFIG SET masterauth wrong")?;
    replica.query("CLIENT KILL TYPE master")
}

/// Lets `replica` connect to its primary again.
pub fn restore(replica: &RedisServer) -> anyhow::Result<()> {
    Ok(redis::cmd("CONFIG").arg(&["SET", "masterauth", ""]).exec(&mut replica.connection()?)?)
}

/// Waits until `replica` has all that `primary` has written so far.
pub fn catch_up(replica: &RedisServer, primary: &RedisServer) -> anyhow::Result<()> {
    let written: u64 = primary.info("master_repl_offset")?.parse()?;
    let port = replica.port();
    retry(|| {
        let listed = primary.query::<String>("INFO replication")?.contains(&format!("port={port},state=online"));
        ensure!(listed && replica.info("master_link_status")? == "up", "the replica on port {port} is not connected");
        ensure!(replica.info("slave_repl_offset")?.parse::<u64>()? >= written, "the replica on port {port} is behind");
        Ok(())
    })
}
