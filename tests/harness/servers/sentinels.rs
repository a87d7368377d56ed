//! A primary, its replicas and their sentinels on loopback.

use std::collections::HashMap;

use anyhow::{Context, ensure};

use super::{RedisServer, ServerConfig, addresses, replication, retry};

/// The name of the primary in the sentinels.
pub const PRIMARY_NAME: &str = "main";

/// Servers without persistence, and their sentinels. All are stopped when dropped.
///
/// The sentinels fail over only on request, so that a busy machine causes no failover. A crash is
/// [`kill_primary`](Self::kill_primary), [`fail_over`](Self::fail_over) and [`heal`](Self::heal). Methods block, and
/// fail if the servers do not reach the expected state within a minute.
#[derive(Debug)]
pub struct Sentinels {
    sentinels: Vec<RedisServer>,
    /// The primary is the first.
    servers: Vec<RedisServer>,
}

impl Sentinels {
    /// Starts a primary, its replicas and three sentinels, and waits until the sentinels know the replicas and each
    /// other.
    pub fn start(replicas: usize) -> anyhow::Result<Self> {
        let mut servers = vec![ServerConfig::default().start()?];
        for _ in 0..replicas {
            let replica = replica_of(servers[0].port()).start()?;
            replication::catch_up(&replica, &servers[0])?;
            servers.push(replica);
        }

        let this = Self::monitor(servers, &ServerConfig::default(), 3)?;
        for sentinel in &this.sentinels {
            // By default, a sentinel that was not scheduled for 2 s does nothing for 30 s ("TILT").
            sentinel.query::<()>("SENTINEL DEBUG tilt-trigger 3600000 publish-period 100")?;
        }
        this.await_sentinels()?;
        for sentinel in &this.sentinels {
            // The default. A sentinel reverts a promotion that no other sentinel announces within four periods.
            sentinel.query::<()>("SENTINEL DEBUG publish-period 2000")?;
        }
        Ok(this)
    }

    /// Starts `count` sentinels for running servers, the first of which is the primary.
    pub(super) fn monitor(servers: Vec<RedisServer>, config: &ServerConfig, count: usize) -> anyhow::Result<Self> {
        const FILE: &str = "sentinel.conf";
        let port = servers[0].preferred_port();
        let quorum = count / 2 + 1;
        let settings = format!(
            "sentinel monitor {PRIMARY_NAME} 127.0.0.1 {port} {quorum}\n\
             sentinel down-after-milliseconds {PRIMARY_NAME} 3600000\n"
        );
        let mut config = config.clone().file(FILE, settings);
        // A sentinel syncs its file after each change.
        config.folder_in_memory = true;
        config.arguments.splice(..0, [FILE.into(), "--sentinel".into()]);

        let sentinels = (0..count).map(|_| config.start()).collect::<Result<_, _>>()?;
        Ok(Self { sentinels, servers })
    }

    pub(super) fn first_sentinel(&self) -> &RedisServer {
        &self.sentinels[0]
    }

    /// Returns the store URL.
    pub fn url(&self) -> String {
        format!("redis+sentinel://{}/{PRIMARY_NAME}", addresses(&self.sentinels))
    }

    /// Returns the server that the sentinels name.
    pub fn primary(&self) -> &RedisServer {
        &self.servers[0]
    }

    #[cfg(feature = "standard")]
    pub(super) fn primary_mut(&mut self) -> &mut RedisServer {
        &mut self.servers[0]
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
        let leader = self.first_sentinel();
        let promoted = retry(|| {
            let view = View::of(leader)?;
            if view.port == self.primary().port() && !view.failing_over {
                leader.query::<()>(&format!("SENTINEL FAILOVER {PRIMARY_NAME}"))?;
            }
            self.replicas().iter().position(|replica| replica.port() == view.port).context("no replica was promoted")
        })?;
        self.servers.swap(0, promoted + 1);
        self.await_sentinels()
    }

    /// Kills the primary, and waits until the sentinels have noticed that and promoted a replica by themselves. The
    /// killed server returns as a replica.
    pub fn crash_primary(&mut self) -> anyhow::Result<()> {
        let detect_within = |sentinels: &[RedisServer], millis: u32| {
            let command = format!("SENTINEL SET {PRIMARY_NAME} down-after-milliseconds {millis} failover-timeout 5000");
            sentinels.iter().try_for_each(|sentinel| sentinel.query::<()>(&command))
        };
        self.await_replicas()?;
        self.kill_primary()?;
        detect_within(&self.sentinels, 2000)?;
        let promoted = retry(|| {
            let view = View::of(self.first_sentinel())?;
            self.replicas().iter().position(|replica| replica.port() == view.port).context("no replica was promoted")
        })?;
        detect_within(&self.sentinels, 3_600_000)?;
        self.servers.swap(0, promoted + 1);
        self.await_sentinels()?;
        self.heal()
    }

    /// Makes a former primary a replica, starts it if it was killed, and waits for the replicas.
    pub fn heal(&mut self) -> anyhow::Result<()> {
        let port = self.primary().port();
        for server in &mut self.servers[1..] {
            server.config = replica_of(port);
            if server.has_exited()? {
                server.start_again()?;
            }
            // A sentinel that demotes the server at the same time closes the connection.
            retry(|| server.query::<()>(&format!("REPLICAOF 127.0.0.1 {port}")))?;
        }
        self.await_replicas()
    }

    /// Waits until the replicas have all that the primary has written so far.
    pub fn await_replicas(&self) -> anyhow::Result<()> {
        self.replicas().iter().try_for_each(|replica| replication::catch_up(replica, self.primary()))
    }

    fn await_sentinels(&self) -> anyhow::Result<()> {
        let port = self.primary().port();
        let replicas = self.replicas().len();
        let expected = View { port, failing_over: false, replicas, other_sentinels: self.sentinels.len() - 1 };
        retry(|| {
            for sentinel in &self.sentinels {
                let view = View::of(sentinel)?;
                ensure!(view == expected, "a sentinel reports {view:?} instead of {expected:?}");
            }
            Ok(())
        })
    }
}

fn replica_of(port: u16) -> ServerConfig {
    ServerConfig::default().args(&["--replicaof", "127.0.0.1", &port.to_string()])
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
        let fields: HashMap<String, String> = sentinel.query(&format!("SENTINEL MASTER {PRIMARY_NAME}"))?;
        let field = |name: &str| fields.get(name).with_context(|| format!("SENTINEL MASTER has no {name}"));
        Ok(Self {
            port: field("port")?.parse()?,
            failing_over: field("flags")?.contains("failover_in_progress"),
            replicas: field("num-slaves")?.parse()?,
            other_sentinels: field("num-other-sentinels")?.parse()?,
        })
    }
}
