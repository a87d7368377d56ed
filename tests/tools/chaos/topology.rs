//! Sentinel or Cluster as the store under test, and their faults.

use std::thread::sleep;
use std::time::Duration;

use dtq_tests::{Cluster, RedisServer, Sentinels, replication};

/// The primaries of the cluster.
pub(crate) const NODES: usize = 3;

/// Each primary has one replica. All methods block.
pub(crate) enum Topology {
    Sentinel(Sentinels),
    Cluster(Cluster),
}

impl Topology {
    pub(crate) fn url(&self) -> String {
        match self {
            Self::Sentinel(sentinels) => sentinels.url(),
            Self::Cluster(cluster) => cluster.url(),
        }
    }

    /// Returns the URLs of the primaries and the replicas.
    pub(crate) fn servers(&self) -> Vec<String> {
        let (primaries, replicas) = match self {
            Self::Sentinel(sentinels) => (std::slice::from_ref(sentinels.primary()), sentinels.replicas()),
            Self::Cluster(cluster) => (cluster.nodes(), cluster.replicas()),
        };
        primaries.iter().chain(replicas).map(RedisServer::url).collect()
    }

    /// Disconnects the primary of a hash tag from its replica, kills it after `cut`, and promotes the replica. The writes
    /// of that time are lost, and no earlier ones. The killed server returns as a replica.
    pub(crate) fn fail_over(&mut self, tag: &str, cut: Duration) -> anyhow::Result<()> {
        match self {
            Self::Sentinel(sentinels) => {
                sentinels.await_replicas()?;
                replication::cut(&sentinels.replicas()[0])?;
                sleep(cut);
                sentinels.kill_primary()?;
                replication::restore(&sentinels.replicas()[0])?;
                sentinels.fail_over()?;
                sentinels.heal()
            }
            Self::Cluster(cluster) => {
                let node = cluster.node_of(tag)?;
                cluster.await_replicas()?;
                replication::cut(&cluster.replicas()[node])?;
                sleep(cut);
                cluster.kill(node)?;
                replication::restore(&cluster.replicas()[node])?;
                cluster.fail_over(node)?;
                cluster.heal()
            }
        }
    }

    /// Moves the slot of a hash tag to the next node, or `back` to the previous one. Both have some of its keys for `lasts`.
    pub(crate) fn move_slot(&self, tag: &str, back: bool, lasts: Duration) -> anyhow::Result<()> {
        const STEPS: u32 = 8;
        let Self::Cluster(cluster) = self else { anyhow::bail!("only a cluster has slots") };
        let to = (cluster.node_of(tag)? + if back { NODES - 1 } else { 1 }) % NODES;
        let moving = cluster.begin_move(tag, to)?;
        for step in 0..STEPS {
            sleep(lasts / STEPS);
            moving.move_keys(1 << step)?;
        }
        moving.finish()
    }
}
