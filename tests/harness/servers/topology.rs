//! The Redis servers behind a [`World`](crate::World).

use super::{Cluster, RedisServer, Sentinels};

const SENTINEL_PASSWORD: &str = "watcher";

/// Servers that were started with [`ServerConfig::for_tests`](super::ServerConfig::for_tests).
#[derive(Debug)]
pub enum Topology {
    /// One server.
    Single(RedisServer),
    /// A primary behind a sentinel.
    Sentinel(Sentinels),
    /// Several nodes.
    Cluster(Cluster),
}

#[cfg(feature = "standard")]
impl Topology {
    /// Starts one primary and one sentinel. To cover more in the same run, both use TLS, the sentinel has a password,
    /// and the primary has no functions.
    pub(crate) fn sentinel() -> anyhow::Result<Self> {
        use super::ServerConfig;

        let primary = ServerConfig::for_tests_without_functions().tls("server").start()?;
        let sentinel = ServerConfig::default().tls("server").args(&["--tls-replication", "yes"]);
        let sentinel = sentinel.args(&["--requirepass", SENTINEL_PASSWORD]);
        Sentinels::monitor(vec![primary], &sentinel, 1).map(Self::Sentinel)
    }

    /// Starts three nodes without replicas.
    pub(crate) fn cluster() -> anyhow::Result<Self> {
        Cluster::launch(&super::ServerConfig::for_tests(), 3, 0).map(Self::Cluster)
    }

    /// Prepares the servers for another check.
    pub(super) fn reset(&mut self) {
        let password = uuid::Uuid::new_v4().simple().to_string();
        let primaries = match self {
            Self::Single(server) => std::slice::from_mut(server),
            Self::Sentinel(sentinels) => std::slice::from_mut(sentinels.primary_mut()),
            Self::Cluster(cluster) => cluster.nodes_mut(),
        };
        primaries.iter_mut().for_each(|server| server.reset(&password));
    }

    /// Returns the primaries and the sentinel.
    pub(super) fn all(&self) -> impl Iterator<Item = &RedisServer> {
        let sentinel = if let Self::Sentinel(sentinels) = self { Some(sentinels.first_sentinel()) } else { None };
        self.primaries().iter().chain(sentinel)
    }
}

impl Topology {
    /// Returns the URL for the `dtq` user. It names only one node of a cluster, so the store must discover the others.
    pub(crate) fn worker_url(&self) -> String {
        let credentials = self.primaries()[0].credentials("dtq");
        match self {
            Self::Single(server) => server.worker_url(),
            Self::Sentinel(sentinels) => {
                let url = sentinels.first_sentinel().preferred_url(&credentials).replace("://", "+sentinel://");
                url.replace("/?", &format!("/{}?", super::PRIMARY_NAME)) + "&sentinel_password=" + SENTINEL_PASSWORD
            }
            Self::Cluster(cluster) => cluster.url().replace("://", &format!("://{credentials}@")),
        }
    }

    pub(crate) fn primaries(&self) -> &[RedisServer] {
        match self {
            Self::Single(server) => std::slice::from_ref(server),
            Self::Sentinel(sentinels) => std::slice::from_ref(sentinels.primary()),
            Self::Cluster(cluster) => cluster.nodes(),
        }
    }

    /// Returns the server that has a queue. Other nodes may be down.
    pub(crate) fn server_of(&self, queue: &str) -> &RedisServer {
        let has_queue = |node: &&RedisServer| node.try_command::<i64>(&["EXISTS", queue]).is_ok();
        match self.primaries() {
            [only] => only,
            nodes => nodes.iter().find(has_queue).expect("a node with this queue"),
        }
    }
}
