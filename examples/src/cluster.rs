//! A Redis Cluster on loopback.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};

use crate::replication;
use crate::server::{Mode, RedisServer, addresses, eventually};

const SLOTS: usize = 16_384;

/// Nodes without persistence. All are stopped when dropped.
///
/// A node is an index into [`nodes`](Self::nodes). The cluster fails over only on request, so that a busy machine causes
/// no failover. A crash is [`kill`](Self::kill), [`fail_over`](Self::fail_over) and [`heal`](Self::heal). Methods block,
/// and fail if the nodes do not reach the expected state within a minute.
#[derive(Debug)]
pub struct Cluster {
    primaries: Vec<RedisServer>,
    /// Empty, or one for each primary.
    replicas: Vec<RedisServer>,
}

impl Cluster {
    /// Starts `nodes` primaries with equal ranges of slots.
    pub fn start(nodes: usize) -> anyhow::Result<Self> {
        Self::form(nodes, 0)
    }

    /// Starts `nodes` primaries with one replica each.
    pub fn with_replicas(nodes: usize) -> anyhow::Result<Self> {
        Self::form(nodes, nodes)
    }

    fn form(nodes: usize, replicas: usize) -> anyhow::Result<Self> {
        let start = |count| (0..count).map(|_| RedisServer::start_as(Mode::ClusterNode)).collect::<Result<_, _>>();
        let this = Self { primaries: start(nodes)?, replicas: start(replicas)? };
        for (n, server) in this.servers().enumerate() {
            server.query::<()>(&format!("CLUSTER SET-CONFIG-EPOCH {}", nodes + replicas - n))?;
        }
        for (n, primary) in this.primaries.iter().enumerate() {
            let (first, end) = (n * SLOTS / nodes, (n + 1) * SLOTS / nodes);
            primary.query::<()>(&format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1))?;
        }
        this.meet()?;
        for (replica, primary) in this.replicas.iter().zip(&this.primaries) {
            eventually(|| replica.query::<()>(&format!("CLUSTER REPLICATE {}", id(primary)?)))?;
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
        let (slot, source, target) = (self.slot_of(key)?, &self.primaries[self.node_of(key)?], &self.primaries[to]);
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
        eventually(|| {
            let views = self.servers().map(view).collect::<anyhow::Result<BTreeSet<_>>>()?;
            if views.len() > 1 {
                self.meet()?;
                anyhow::bail!("the nodes disagree: {views:#?}");
            }
            for server in self.servers() {
                let info: String = server.query("CLUSTER INFO")?;
                ensure!(info.contains("cluster_state:ok"), "the node on port {} reports {info}", server.port());
            }
            Ok(())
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
