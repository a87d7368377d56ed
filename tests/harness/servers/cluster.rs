//! A Redis Cluster on loopback.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::server::{free_port, retry_port_conflicts};
use super::{RedisServer, ServerConfig, addresses, replication, retry};

const SLOTS: usize = 16_384;

/// Nodes without persistence. All are stopped when dropped.
///
/// A node is an index into [`nodes`](Self::nodes). The cluster fails over only on request, so that a busy machine
/// causes no failover. A crash is [`kill`](Self::kill), [`fail_over`](Self::fail_over) and [`heal`](Self::heal).
/// Methods block, and fail if the nodes do not reach the expected state within a minute.
#[derive(Debug)]
pub struct Cluster {
    primaries: Vec<RedisServer>,
    /// Empty, or one for each primary.
    replicas: Vec<RedisServer>,
}

impl Cluster {
    /// Starts `nodes` primaries with equal ranges of slots.
    pub fn start(nodes: usize) -> anyhow::Result<Self> {
        Self::launch(&ServerConfig::default(), nodes, 0)
    }

    /// Starts `nodes` primaries with one replica each.
    pub fn with_replicas(nodes: usize) -> anyhow::Result<Self> {
        Self::launch(&ServerConfig::default(), nodes, nodes)
    }

    /// Starts `nodes` primaries, and either no replicas or one for each primary.
    pub fn launch(config: &ServerConfig, nodes: usize, replicas: usize) -> anyhow::Result<Self> {
        // No node may count as failed, however busy the machine is and however far a test moves the clocks.
        let timeout_ms = if config.movable_clock { "1000000000000000" } else { "3600000" };
        let config = config.clone().args(&["--cluster-enabled", "yes", "--cluster-node-timeout", timeout_ms]);

        let mut primaries = retry_port_conflicts(|| start_members(&config, &plan_members(nodes, replicas)?))?;
        let replicas = primaries.split_off(nodes);
        let this = Self { primaries, replicas };

        if config.movable_clock {
            // Skip the two seconds for which a new node refuses commands.
            retry(|| {
                this.servers().for_each(|server| server.advance(Duration::from_secs(2)));
                this.servers().try_for_each(ensure_ready)
            })?;
        }
        this.await_agreement()?;
        this.await_replicas()?;
        Ok(this)
    }

    /// Returns the store URL, which lists the current primaries.
    pub fn url(&self) -> String {
        format!("redis+cluster://{}", addresses(&self.primaries))
    }

    /// Returns the primaries.
    pub fn nodes(&self) -> &[RedisServer] {
        &self.primaries
    }

    #[cfg(feature = "standard")]
    pub(super) fn nodes_mut(&mut self) -> &mut [RedisServer] {
        &mut self.primaries
    }

    /// Returns the replicas in the order of their primaries.
    pub fn replicas(&self) -> &[RedisServer] {
        &self.replicas
    }

    /// Returns the node that has the slot of `key`. The keys of the queue `high` are in the slot of `{high}`.
    pub fn node_of(&self, key: &str) -> anyhow::Result<usize> {
        let slot = self.slot_of(key)?;
        for range in self.primaries[0].query::<Vec<Vec<redis::Value>>>("CLUSTER SLOTS")? {
            if let [redis::Value::Int(first), redis::Value::Int(last), redis::Value::Array(owner), ..] = &range[..]
                && (*first..=*last).contains(&slot)
            {
                let owns = |node: &RedisServer| owner.get(1) == Some(&redis::Value::Int(node.port().into()));
                return self.primaries.iter().position(owns).with_context(|| format!("a replica has slot {slot}"));
            }
        }
        anyhow::bail!("no node has slot {slot}")
    }

    fn slot_of(&self, key: &str) -> anyhow::Result<i64> {
        self.primaries[0].query(&format!("CLUSTER KEYSLOT {key}"))
    }

    /// Begins to move the slot of `key` to another node, as `redis-cli --cluster reshard` does.
    pub fn begin_move(&self, key: &str, to: usize) -> anyhow::Result<SlotMove<'_>> {
        let slot = self.slot_of(key)?;
        let source = &self.primaries[self.node_of(key)?];
        let target = &self.primaries[to];
        target.query::<()>(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(source)?))?;
        source.query::<()>(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", id(target)?))?;
        Ok(SlotMove { cluster: self, slot, source, target })
    }

    /// Moves the slot of `key` to the node `to`, unless it is there.
    pub fn move_slot(&self, key: &str, to: usize) -> anyhow::Result<()> {
        if self.node_of(key)? == to { Ok(()) } else { self.begin_move(key, to)?.finish() }
    }

    /// Kills a primary with SIGKILL.
    pub fn kill(&mut self, node: usize) -> anyhow::Result<()> {
        self.primaries[node].kill()
    }

    /// Promotes the replica of `node` at once. Writes that the replica lacks are lost.
    pub fn fail_over(&mut self, node: usize) -> anyhow::Result<()> {
        let replica = self.replicas.get_mut(node).context("the node has no replica: use Cluster::with_replicas")?;
        replica.query::<()>("CLUSTER FAILOVER TAKEOVER")?;
        std::mem::swap(replica, &mut self.primaries[node]);
        Ok(())
    }

    /// Kills the primary of `node`, and waits until the other nodes have noticed that and promoted its replica by
    /// themselves. The killed server returns as a replica.
    pub fn crash_primary(&mut self, node: usize) -> anyhow::Result<()> {
        self.await_replicas()?;
        self.kill(node)?;
        let others = || self.servers().filter(|server| server.port() != self.primaries[node].port());
        let detect_within = |millis: u32| {
            others().try_for_each(|server| server.query::<()>(&format!("CONFIG SET cluster-node-timeout {millis}")))
        };
        self.replicas[node].query::<()>("CONFIG SET cluster-replica-validity-factor 0")?;
        detect_within(3000)?;
        // A node forgets a failure only after a multiple of the timeout, so the timeout stays short until all are
        // ready.
        retry(|| {
            anyhow::ensure!(self.replicas[node].info("role")? == "master", "the replica was not promoted");
            others().try_for_each(ensure_ready)
        })?;
        detect_within(3_600_000)?;
        std::mem::swap(&mut self.replicas[node], &mut self.primaries[node]);
        self.heal()
    }

    /// Starts killed servers again, and waits until all servers agree and the replicas have caught up.
    pub fn heal(&mut self) -> anyhow::Result<()> {
        for server in self.primaries.iter_mut().chain(&mut self.replicas) {
            if server.has_exited()? {
                server.start_again()?;
            }
        }
        self.await_agreement()?;
        self.await_replicas()
    }

    /// Waits until the replicas have all that their primaries have written so far.
    pub fn await_replicas(&self) -> anyhow::Result<()> {
        self.replicas
            .iter()
            .zip(&self.primaries)
            .try_for_each(|(replica, primary)| replication::catch_up(replica, primary))
    }

    fn servers(&self) -> impl Iterator<Item = &RedisServer> {
        self.primaries.iter().chain(&self.replicas)
    }

    /// Makes each server send its state to all others. By itself, it sends to one server per second.
    fn meet(&self) -> anyhow::Result<()> {
        for server in self.servers() {
            let mut commands = redis::pipe();
            for other in self.servers().filter(|other| other.port() != server.port()) {
                commands.cmd("CLUSTER").arg(&["MEET", "127.0.0.1"]).arg(other.port());
            }
            commands.cmd("PING").exec(&mut server.connection()?)?;
        }
        Ok(())
    }

    fn await_agreement(&self) -> anyhow::Result<()> {
        retry(|| {
            let views = self.servers().map(view).collect::<anyhow::Result<BTreeSet<_>>>()?;
            if views.len() > 1 {
                self.meet()?;
                anyhow::bail!("the nodes disagree: {views:#?}");
            }
            self.servers().try_for_each(ensure_ready)
        })
    }
}

/// A slot that is being moved key by key.
#[derive(Debug)]
#[must_use = "the move lasts until `finish`"]
pub struct SlotMove<'a> {
    cluster: &'a Cluster,
    slot: i64,
    source: &'a RedisServer,
    target: &'a RedisServer,
}

impl SlotMove<'_> {
    /// Moves up to `count` keys and returns their number. Fails with `BUSYKEY` if a client created one on the target.
    pub fn move_keys(&self, count: usize) -> anyhow::Result<usize> {
        let keys: Vec<Vec<u8>> = self.source.query(&format!("CLUSTER GETKEYSINSLOT {} {count}", self.slot))?;
        if !keys.is_empty() {
            let mut migrate = redis::cmd("MIGRATE");
            migrate.arg("127.0.0.1").arg(self.target.port()).arg(&["", "0", "60000", "KEYS"]).arg(&keys);
            migrate.exec(&mut self.source.connection()?)?;
        }
        Ok(keys.len())
    }

    /// Moves the remaining keys, assigns the slot to the target, and waits until all servers agree.
    pub fn finish(self) -> anyhow::Result<()> {
        while self.move_keys(1_000)? > 0 {}
        let assign = format!("CLUSTER SETSLOT {} NODE {}", self.slot, id(self.target)?);
        self.target.query::<()>(&assign)?;
        self.source.query::<()>(&assign)?;
        self.cluster.await_agreement()
    }
}

/// A line of `nodes.conf`. Nodes that know each other from this file form a cluster at once, while `CLUSTER MEET` takes
/// seconds.
struct Member {
    id: String,
    port: u16,
    role: &'static str,
    /// The id of a replica's primary, or `-`.
    primary: String,
    epoch: usize,
    slots: String,
}

impl Member {
    /// Returns the line in the file of `reader`.
    fn line(&self, reader: &Self) -> String {
        let Self { id, port, role, primary, epoch, slots } = self;
        let myself = if *id == reader.id { "myself," } else { "" };
        format!("{id} 127.0.0.1:{port}@{} {myself}{role} {primary} 0 0 {epoch} connected {slots}\n", port + 10_000)
    }
}

/// Returns the primaries, followed by their replicas.
fn plan_members(nodes: usize, replicas: usize) -> anyhow::Result<Vec<Member>> {
    let new_id = || format!("{:040x}", uuid::Uuid::new_v4().as_u128());
    let mut members = Vec::new();
    for n in 0..nodes {
        let slots = format!("{}-{}", n * SLOTS / nodes, (n + 1) * SLOTS / nodes - 1);
        members.push(Member {
            id: new_id(),
            port: free_port()?,
            role: "master",
            primary: "-".into(),
            epoch: n + 1,
            slots,
        });
    }
    for n in 0..replicas {
        let primary = members[n].id.clone();
        members.push(Member {
            id: new_id(),
            port: free_port()?,
            role: "slave",
            primary,
            epoch: 0,
            slots: String::new(),
        });
    }
    Ok(members)
}

fn start_members(config: &ServerConfig, members: &[Member]) -> anyhow::Result<Vec<RedisServer>> {
    let mut servers = Vec::new();
    for member in members {
        let lines = members.iter().map(|other| other.line(member)).collect();
        servers.push(RedisServer::spawn(config.clone().file("nodes.conf", lines), member.port)?);
    }
    servers.iter_mut().try_for_each(RedisServer::await_ready)?;
    Ok(servers)
}

fn ensure_ready(server: &RedisServer) -> anyhow::Result<()> {
    let info: String = server.query("CLUSTER INFO")?;
    ensure!(info.contains("cluster_state:ok"), "the node on port {} reports {info}", server.port());
    Ok(())
}

fn id(server: &RedisServer) -> anyhow::Result<String> {
    server.query("CLUSTER MYID")
}

/// Returns the id, the primary, the epoch and the slots of each node that `server` knows.
fn view(server: &RedisServer) -> anyhow::Result<BTreeSet<String>> {
    let nodes: String = server.query("CLUSTER NODES")?;
    let describe = |line: &str| {
        // Only the source and the target list a moving slot, in brackets.
        let fields =
            line.split(' ').enumerate().filter(|(n, field)| matches!(n, 0 | 3 | 6 | 8..) && !field.starts_with('['));
        fields.map(|(_, field)| field).collect::<Vec<_>>().join(" ")
    };
    Ok(nodes.lines().filter(|line| !line.contains("handshake")).map(describe).collect())
}
