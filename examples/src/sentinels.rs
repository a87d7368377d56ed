//! A primary, its replicas and three sentinels on loopback.

use std::collections::HashMap;

use anyhow::{Context, ensure};

use crate::replication;
use crate::server::{Appendonly, Mode, RedisServer, addresses, eventually};

/// The name of the primary in the sentinels.
pub const NAME: &str = "main";

/// Servers without persistence, and their sentinels. All are stopped when dropped.
///
/// The sentinels fail over only on request, so that a busy machine causes no failover. A crash is
/// [`kill_primary`](Self::kill_primary), [`fail_over`](Self::fail_over) and [`heal`](Self::heal). Methods block, and fail
/// if the servers do not reach the expected state within a minute.
#[derive(Debug)]
pub struct Sentinels {
    sentinels: Vec<RedisServer>,
    /// The primary is the first.
    servers: Vec<RedisServer>,
}

impl Sentinels {
    /// Starts all processes, and waits until the sentinels know the replicas and each other.
    pub fn start(replicas: usize) -> anyhow::Result<Self> {
        let mut this = Self { sentinels: Vec::new(), servers: vec![RedisServer::start(Appendonly::No)?] };
        let port = this.primary().port();
        for _ in 0..replicas {
            this.servers.push(RedisServer::start_as(Mode::ReplicaOf(port))?);
        }
        this.await_replicas()?;
        for _ in 0..3 {
            let sentinel = RedisServer::start_as(Mode::Sentinel)?;
            // By default, a sentinel that was not scheduled for 2 s does nothing for 30 s ("TILT").
            sentinel.query::<()>("SENTINEL DEBUG tilt-trigger 3600000 publish-period 100")?;
            sentinel.query::<()>(&format!("SENTINEL MONITOR {NAME} 127.0.0.1 {port} 2"))?;
            sentinel.query::<()>(&format!("SENTINEL SET {NAME} down-after-milliseconds 3600000"))?;
            this.sentinels.push(sentinel);
        }
        this.await_sentinels()?;
        for sentinel in &this.sentinels {
            // The default. A sentinel reverts a promotion that no other sentinel announces within four periods.
            sentinel.query::<()>("SENTINEL DEBUG publish-period 2000")?;
        }
        Ok(this)
    }

    /// Returns the store URL.
    pub fn url(&self) -> String {
        format!("redis+sentinel://{}/{NAME}", addresses(&self.sentinels))
    }

    /// Returns the server that the sentinels name.
    pub fn primary(&self) -> &RedisServer {
        &self.servers[0]
    }

    /// Returns the other servers, including a former primary.
    pub fn replicas(&self) -> &[RedisServer] {
        &self.servers[1..]
    }

    /// Returns the sentinels. A failover needs all of them.
    pub fn sentinels(&mut self) -> &mut [RedisServer] {
        &mut self.sentinels
    }

    /// Kills the primary with SIGKILL.
    pub fn kill_primary(&mut self) -> anyhow::Result<()> {
        self.servers[0].kill()
    }

    /// Promotes a replica with `SENTINEL FAILOVER`, and waits until all sentinels name it.
    ///
    /// A former primary that still runs accepts writes until [`heal`](Self::heal), or until the sentinels demote it.
    pub fn fail_over(&mut self) -> anyhow::Result<()> {
        let leader = &self.sentinels[0];
        let promoted = eventually(|| {
            let view = View::of(leader)?;
            if view.port == self.primary().port() && !view.failing_over {
                leader.query::<()>(&format!("SENTINEL FAILOVER {NAME}"))?;
            }
            self.replicas().iter().position(|replica| replica.port() == view.port).context("no replica was promoted")
        })?;
        self.servers.swap(0, promoted + 1);
        self.await_sentinels()
    }

    /// Makes a former primary a replica, starts it if it was killed, and waits for the replicas.
    pub fn heal(&mut self) -> anyhow::Result<()> {
        let port = self.primary().port();
        for server in &mut self.servers[1..] {
            server.mode = Mode::ReplicaOf(port);
            if server.has_exited()? {
                server.start_again()?;
            }
            // A sentinel that demotes the server at the same time closes the connection.
            eventually(|| server.query::<()>(&format!("REPLICAOF 127.0.0.1 {port}")))?;
        }
        self.await_replicas()
    }

    /// Waits until the replicas have all that the primary has written so far.
    pub fn await_replicas(&self) -> anyhow::Result<()> {
        self.replicas().iter().try_for_each(|replica| replication::catch_up(replica, self.primary()))
    }

    fn await_sentinels(&self) -> anyhow::Result<()> {
        let (port, replicas) = (self.primary().port(), self.replicas().len());
        let expected = View { port, failing_over: false, replicas, other_sentinels: self.sentinels.len() - 1 };
        eventually(|| {
            for sentinel in &self.sentinels {
                let view = View::of(sentinel)?;
                ensure!(view == expected, "a sentinel reports {view:?} instead of {expected:?}");
            }
            Ok(())
        })
    }
}

/// What one sentinel reports about the primary.
#[derive(Debug, PartialEq, Eq)]
struct View {
    port: u16,
    failing_over: bool,
    replicas: usize,
    other_sentinels: usize,
}

impl View {
    fn of(sentinel: &RedisServer) -> anyhow::Result<Self> {
        let fields: HashMap<String, String> = sentinel.query(&format!("SENTINEL MASTER {NAME}"))?;
        let field = |name: &str| fields.get(name).with_context(|| format!("SENTINEL MASTER has no {name}"));
        Ok(Self {
            port: field("port")?.parse()?,
            failing_over: field("flags")?.contains("failover_in_progress"),
            replicas: field("num-slaves")?.parse()?,
            other_sentinels: field("num-other-sentinels")?.parse()?,
        })
    }
}
