//! The Redis servers of a [`World`](crate::World). They start within milliseconds and have clocks that tests move, but no
//! replicas. Tests of failovers use the servers of `dtq_examples`.

use std::time::Duration;

use crate::redis_server::{SENTINEL_FILE, free_port, with_tls, with_users};
use crate::{RedisServer, ServerKind, TempDir, certificate, eventually};

/// The slots of the three nodes of a cluster.
const RANGES: [&str; 3] = ["0-5460", "5461-10922", "10923-16383"];

pub(crate) struct Servers {
    /// The URL for a worker.
    pub(crate) url: String,
    pub(crate) primaries: Vec<RedisServer>,
    _sentinel: Option<RedisServer>,
}

impl Servers {
    pub(crate) fn single(server: RedisServer) -> Self {
        Self { url: server.worker_url(), primaries: vec![server], _sentinel: None }
    }

    /// Starts a sentinel with a password for a server with TLS.
    pub(crate) async fn behind_sentinel(primary: RedisServer) -> Self {
        let monitor = format!("sentinel monitor main 127.0.0.1 {} 1", primary.tls_port());
        let spawn = || {
            let dir = TempDir::new();
            let settings = format!("{monitor}\ntls-replication yes\nrequirepass watcher\n");
            std::fs::write(dir.path().join(SENTINEL_FILE), settings).expect("write the sentinel's settings");
            vec![RedisServer::spawn(ServerKind::System, dir, free_port(), with_tls("server"))]
        };
        let sentinel = RedisServer::start_all(spawn).await.remove(0);
        let (port, ca) = (sentinel.tls_port(), certificate("ca.pem"));
        let url = format!("rediss+sentinel://dtq:pw@127.0.0.1:{port}/main?ca={ca}&sentinel_password=watcher");
        Self { url, primaries: vec![primary], _sentinel: Some(sentinel) }
    }

    /// Starts a cluster of three nodes. The URL names only one of them.
    pub(crate) async fn cluster(kind: ServerKind) -> Self {
        let primaries = RedisServer::start_all(|| spawn_nodes(kind)).await;
        let is_ready = |node: &RedisServer| node.command::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok");
        eventually("the cluster is ready", || async {
            // A node refuses commands during its first two seconds.
            primaries.iter().for_each(|node| node.advance(Duration::from_secs(2)));
            primaries.iter().all(is_ready).then_some(())
        })
        .await;
        Self { url: format!("redis+cluster://dtq:pw@127.0.0.1:{}", primaries[0].port()), primaries, _sentinel: None }
    }

    /// Returns the server that has a queue.
    pub(crate) fn of(&self, queue: &str) -> &RedisServer {
        let has_queue = |node: &&RedisServer| node.try_command::<i64>(&["EXISTS", queue]).is_ok();
        match &self.primaries[..] {
            [only] => only,
            nodes => nodes.iter().find(has_queue).expect("a node with this queue"),
        }
    }
}

/// Starts nodes that know each other from their files, because it takes seconds until new nodes have met.
fn spawn_nodes(kind: ServerKind) -> Vec<RedisServer> {
    let nodes = RANGES.map(|slots| (uuid::Uuid::new_v4().as_u128(), free_port(), free_port(), slots));
    let spawn = |(own_id, own_port, own_bus, _)| {
        let lines = (1..).zip(nodes).map(|(epoch, (id, port, bus, slots))| {
            let flags = if id == own_id { "myself,master" } else { "master" };
            format!("{id:040x} 127.0.0.1:{port}@{bus} {flags} - 0 0 {epoch} connected {slots}\n")
        });
        let dir = TempDir::new();
        std::fs::write(dir.path().join("nodes.conf"), lines.collect::<String>()).expect("write the node's file");
        // No node counts as failed, however far a test moves the clocks.
        let words = format!("--cluster-enabled yes --cluster-port {own_bus} --cluster-node-timeout 1000000000000000");
        RedisServer::spawn(kind, dir, own_port, with_users(&words.split(' ').collect::<Vec<_>>()))
    };
    nodes.map(spawn).into()
}
