//! The store under test: a server, several servers or a file.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dtq::Client;
use dtq_tests::{Appendonly, Cluster, RedisServer, Sentinels, ServerConfig};

use crate::args::{Options, Persistence, StoreKind};
use crate::topology::{NODES, Topology};
use crate::worker;

/// The emulated power failure removes the writes of this time, because `appendfsync everysec` has synced older ones.
const UNSYNCED: Duration = Duration::from_secs(1);
/// How often the size of the append-only file is recorded.
const SAMPLE: Duration = Duration::from_millis(10);

/// The store.
#[derive(Clone)]
pub(crate) enum Place {
    Redis(Arc<Redis>),
    Topology { topology: Arc<tokio::sync::Mutex<Topology>>, url: String, servers: Vec<String> },
    Sqlite { file: PathBuf, normal: bool },
}

pub(crate) struct Redis {
    server: Mutex<RedisServer>,
    pub(crate) port: u16,
    url: String,
    persistence: Persistence,
    power_loss: bool,
    sizes: Arc<Mutex<Sizes>>,
}

/// The sizes of the append-only file, oldest first.
#[derive(Default)]
struct Sizes(Vec<(Instant, u64)>);

impl Place {
    pub(crate) fn open(options: &Options, folder: &Path) -> anyhow::Result<Self> {
        let persistence = options.persistence();
        match options.store {
            StoreKind::Sqlite => {
                Ok(Self::Sqlite { file: folder.join("chaos.db"), normal: persistence == Persistence::Normal })
            }
            StoreKind::Redis => Ok(Self::Redis(Arc::new(Redis::start(persistence, options.power_loss)?))),
            StoreKind::Sentinel => Ok(Self::of(Topology::Sentinel(Sentinels::start(1)?), options)),
            StoreKind::Cluster => Ok(Self::of(Topology::Cluster(Cluster::with_replicas(NODES)?), options)),
        }
    }

    fn of(topology: Topology, options: &Options) -> Self {
        let url = topology.url() + if options.is_replicated() { "?replicas=1" } else { "" };
        Self::Topology { url, servers: topology.servers(), topology: Arc::new(topology.into()) }
    }

    /// The URLs of all Redis servers that have data, without a proxy.
    pub(crate) fn servers(&self) -> &[String] {
        match self {
            Self::Redis(redis) => std::slice::from_ref(&redis.url),
            Self::Topology { servers, .. } => servers,
            Self::Sqlite { .. } => &[],
        }
    }

    /// A client without a proxy.
    pub(crate) fn client(&self) -> anyhow::Result<Client> {
        worker::open(&self.url(None), self.is_normal())
    }

    /// The address, through a proxy on that port if there is one.
    pub(crate) fn url(&self, proxy: Option<u16>) -> String {
        match (self, proxy) {
            (Self::Redis(_), Some(port)) => format!("redis://127.0.0.1:{port}"),
            (Self::Redis(redis), None) => redis.url.clone(),
            (Self::Topology { url, .. }, _) => url.clone(),
            (Self::Sqlite { file, .. }, _) => format!("sqlite:{}", file.display()),
        }
    }

    pub(crate) fn is_normal(&self) -> bool {
        matches!(self, Self::Sqlite { normal: true, .. })
    }

    pub(crate) fn redis(&self) -> Option<&Arc<Redis>> {
        match self {
            Self::Redis(redis) => Some(redis),
            Self::Topology { .. } | Self::Sqlite { .. } => None,
        }
    }
}

impl Redis {
    fn start(persistence: Persistence, power_loss: bool) -> anyhow::Result<Self> {
        let appendonly = match persistence {
            Persistence::Everysec => Appendonly::Everysec,
            Persistence::None => Appendonly::No,
            _ => Appendonly::Always,
        };
        let server = ServerConfig::default().appendonly(appendonly).start()?;
        let port = server.port();
        let url = server.url();
        let sizes = Arc::default();
        if power_loss {
            write_one_log(&server)?;
            note_sizes(server.dir().to_owned(), Arc::downgrade(&sizes))?;
        }
        Ok(Self { server: Mutex::new(server), port, url, persistence, power_loss, sizes })
    }

    /// Kills the server, waits, and starts it again with its files. Blocks. Returns the number of removed bytes.
    pub(crate) fn restart(&self, down: Duration) -> anyhow::Result<u64> {
        let mut server = self.server.lock().unwrap_or_else(PoisonError::into_inner);
        server.kill()?;
        let dropped = self.drop_unsynced(server.dir())?;
        std::thread::sleep(down);
        server.start_again()?;
        if self.power_loss {
            write_one_log(&server)?;
        }
        Ok(dropped)
    }

    /// With `always` every acknowledged write is synced, and without AOF there is nothing to remove.
    fn drop_unsynced(&self, folder: &Path) -> anyhow::Result<u64> {
        if !self.power_loss || self.persistence != Persistence::Everysec {
            return Ok(0);
        }
        let Some(log) = log_of(folder) else { return Ok(0) };
        let mut sizes = self.sizes.lock().unwrap_or_else(PoisonError::into_inner);
        let all = std::fs::metadata(&log)?.len();
        let synced = sizes.before(UNSYNCED);
        std::fs::OpenOptions::new().write(true).open(&log)?.set_len(synced.min(all))?;
        sizes.0.clear();
        Ok(all.saturating_sub(synced))
    }
}

impl Sizes {
    /// The size at that time.
    fn before(&self, ago: Duration) -> u64 {
        let old = self.0.iter().rev().find(|(at, _)| at.elapsed() >= ago);
        old.or(self.0.first()).map_or(0, |(_, size)| *size)
    }
}

/// A rewrite of the append-only file would move its end to another file.
fn write_one_log(server: &RedisServer) -> anyhow::Result<()> {
    let command = ["SET", "auto-aof-rewrite-percentage", "0"];
    Ok(redis::cmd("CONFIG").arg(&command).exec(&mut server.connection()?)?)
}

/// The current append-only file.
fn log_of(folder: &Path) -> Option<PathBuf> {
    let files = std::fs::read_dir(folder.join("appendonlydir")).ok()?;
    let mut logs: Vec<_> = files.filter_map(|file| Some(file.ok()?.path())).collect();
    logs.retain(|path| path.to_string_lossy().ends_with(".incr.aof"));
    logs.sort();
    logs.pop()
}

/// Records the sizes until the receiver is gone.
fn note_sizes(folder: PathBuf, sizes: std::sync::Weak<Mutex<Sizes>>) -> std::io::Result<()> {
    let note = move || {
        while let Some(sizes) = sizes.upgrade() {
            let size = log_of(&folder).and_then(|log| std::fs::metadata(log).ok()).map(|meta| meta.len());
            let mut sizes = sizes.lock().unwrap_or_else(PoisonError::into_inner);
            sizes.0.extend(size.map(|size| (Instant::now(), size)));
            drop(sizes);
            std::thread::sleep(SAMPLE);
        }
    };
    std::thread::Builder::new().name("sizes".into()).spawn(note).map(drop)
}
