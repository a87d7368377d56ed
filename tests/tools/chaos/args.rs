//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::{Args, Parser, Subcommand, ValueEnum};

/// Runs workers under many kinds of faults, and checks every accepted task
#[derive(Debug, Parser)]
#[command(name = "chaos", args_conflicts_with_subcommands = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) options: Options,
    #[command(subcommand)]
    pub(crate) member: Option<Member>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct Options {
    /// The store to test
    #[arg(long, value_enum, default_value = "sqlite")]
    pub(crate) store: StoreKind,
    /// How durable a reply of the store is: always, everysec or none (Redis), full or normal (SQLite)
    #[arg(long, value_enum)]
    persistence: Option<Persistence>,
    /// The seed of all random choices: the same seed makes the same plan
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// How many tasks
    #[arg(long, default_value_t = 5_000)]
    pub(crate) tasks: usize,
    /// How long tasks are enqueued and faults happen
    #[arg(long, conflicts_with = "minutes")]
    seconds: Option<f64>,
    /// The same, in minutes
    #[arg(long)]
    minutes: Option<f64>,
    /// Worker processes
    #[arg(long, default_value_t = 4)]
    pub(crate) workers: usize,
    /// How long the workers may take to finish after the last fault, in seconds
    #[arg(long, default_value_t = 60)]
    drain: u64,
    /// A restart of the server loses writes that were not synced, as a power failure does; exits with 3 when that lost
    /// tasks
    #[arg(long)]
    pub(crate) power_loss: bool,
    /// On Sentinel and Cluster: enqueue without `?replicas=1`; exits with 3 when a failover lost tasks
    #[arg(long)]
    unreplicated: bool,
    /// On Sentinel and Cluster: omit the failover every 10 s, so that no write may be lost
    #[arg(long)]
    no_failovers: bool,
    /// Print the plan and do nothing
    #[arg(long)]
    pub(crate) plan: bool,
    /// Keep ledgers and logs in this folder; they are always kept after a failure
    #[arg(long)]
    pub(crate) keep: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum StoreKind {
    Sqlite,
    Redis,
    /// A primary, a replica and three sentinels
    Sentinel,
    /// Three primaries with a replica each; a slot moves every second
    Cluster,
}

impl StoreKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sqlite => "sqlite",
            Self::Redis => "redis",
            Self::Sentinel => "sentinel",
            Self::Cluster => "cluster",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Persistence {
    Always,
    Everysec,
    None,
    Full,
    Normal,
}

/// The mode of the processes that the program starts.
#[derive(Debug, Subcommand)]
pub(crate) enum Member {
    #[command(hide = true)]
    Worker(WorkerArgs),
    #[command(hide = true)]
    Producer(ProducerArgs),
}

#[derive(Debug, Args)]
pub(crate) struct WorkerArgs {
    #[command(flatten)]
    pub(crate) place: PlaceArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ProducerArgs {
    #[command(flatten)]
    pub(crate) place: PlaceArgs,
    #[arg(long)]
    pub(crate) seed: u64,
    #[arg(long)]
    pub(crate) tasks: usize,
    #[arg(long)]
    pub(crate) span_ms: u64,
    /// When the run started, in microseconds since the Unix epoch: a restarted producer continues the same plan
    #[arg(long)]
    pub(crate) began: u64,
}

/// The folder and store of a process.
#[derive(Debug, Args)]
pub(crate) struct PlaceArgs {
    #[arg(long)]
    pub(crate) url: String,
    #[arg(long)]
    pub(crate) normal: bool,
    /// The name of this process, one for each start
    #[arg(long)]
    pub(crate) name: String,
    #[arg(long)]
    pub(crate) ledger: PathBuf,
}

impl Options {
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let fits = match self.persistence() {
            Persistence::Always | Persistence::Everysec => self.store == StoreKind::Redis,
            Persistence::None => self.store != StoreKind::Sqlite,
            Persistence::Full | Persistence::Normal => self.store == StoreKind::Sqlite,
        };
        ensure!(fits, "--persistence does not fit --store");
        ensure!(
            self.has_replicas() || !(self.unreplicated || self.no_failovers),
            "--unreplicated and --no-failovers are for --store sentinel and --store cluster"
        );
        ensure!(self.store == StoreKind::Redis || !self.power_loss, "--power-loss is for --store redis");
        ensure!(self.tasks > 0 && self.workers > 1, "there must be tasks, and at least two workers");
        ensure!(self.span() >= Duration::from_secs(1), "the run must last a second at least");
        Ok(())
    }

    pub(crate) fn persistence(&self) -> Persistence {
        self.persistence.unwrap_or(match self.store {
            StoreKind::Redis => Persistence::Always,
            StoreKind::Sqlite => Persistence::Full,
            StoreKind::Sentinel | StoreKind::Cluster => Persistence::None,
        })
    }

    fn has_replicas(&self) -> bool {
        matches!(self.store, StoreKind::Sentinel | StoreKind::Cluster)
    }

    /// True when an enqueue waits for the replica.
    pub(crate) fn is_replicated(&self) -> bool {
        self.has_replicas() && !self.unreplicated
    }

    pub(crate) fn fails_over(&self) -> bool {
        self.has_replicas() && !self.no_failovers
    }

    /// True if a fault may lose an enqueue or a signal that the store has accepted.
    pub(crate) fn may_lose_accepted(&self) -> bool {
        self.power_loss || self.fails_over() && !self.is_replicated()
    }

    /// How long tasks are enqueued and faults happen.
    pub(crate) fn span(&self) -> Duration {
        let seconds = self.seconds.or(self.minutes.map(|minutes| minutes * 60.0)).unwrap_or(30.0);
        Duration::try_from_secs_f64(seconds).unwrap_or_default()
    }

    pub(crate) fn drain(&self) -> Duration {
        Duration::from_secs(self.drain)
    }

    /// True when a restart of the server does not lose everything, or when that is wanted.
    pub(crate) fn restarts_server(&self) -> bool {
        self.store == StoreKind::Redis && (self.persistence() != Persistence::None || self.power_loss)
    }
}
