//! The kinds of faults, and when a plan injects them.

use std::time::Duration;

use clap::ValueEnum;
use fastrand::Rng;
use serde::{Deserialize, Serialize};

use super::{Durability, Plan, Store, WORKERS};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// SIGKILL for a worker
    Kill,
    /// SIGTERM for a worker
    Deploy,
    /// Tasks in two queues that abort their worker, among slow ones
    Poison,
    /// SIGSTOP for a worker, for longer than its lease
    FrozenWorker,
    /// The connections of a worker are reset, lose a reply, and then pass no data
    Network,
    /// The connections of a worker are reset, and new ones are refused
    Refusal,
    /// The connections of a worker have 150 ms of latency in each direction
    Latency,
    /// A worker receives half of a reply
    TornReply,
    /// SIGKILL for the producer
    KillProducer,
    /// SIGSTOP for the producer
    FrozenProducer,
    /// The connections of the producer are reset, lose a reply, and then pass no data
    ProducerNetwork,
    /// SIGSTOP for a server, or a long write lock on an SQL database
    FrozenServer,
    /// A server has no free memory, or on Postgres no free connection
    FullServer,
    /// A server rejects all writes
    ReadOnlyServer,
    /// SIGKILL for the server, which starts again with its data
    Restart,
    /// SIGKILL for the server, which starts again without the writes that it had not synced
    PowerLoss,
    /// SIGKILL for a primary, which the sentinels or the other nodes must replace by themselves
    Failover,
    /// A primary loses its replica for a while. Then it gets SIGKILL, and the replica is promoted
    LossyFailover,
    /// A slot moves to another node, key by key
    SlotMove,
    /// The clock jumps back by an hour
    ClockBack,
    /// The clock jumps forward by ten minutes
    ClockForward,
    /// One transaction enqueues thousands of calls, and cancels them
    LargeTransaction,
    /// A transaction keeps its snapshot and its locks, as `pg_dump` does
    OldSnapshot,
    /// Each flush of Postgres's log takes 20 ms
    SlowFlush,
    /// All functions of the Postgres store are replaced
    Upgrade,
    /// Not injected: the machine itself has paused a process, the disk or a server.
    #[value(skip)]
    Stall,
}

impl Kind {
    /// Returns true if the fault can be injected with the store, the timeouts and the features of a plan.
    pub(super) fn suits(self, plan: &Plan) -> bool {
        let is_single_server = matches!(plan.store, Store::Redis | Store::Postgres);
        let has_producer = plan.features.iter().any(|feature| feature.is_produced());
        match self {
            Self::Kill | Self::Deploy => !plan.defaults || plan.soak.is_some(),
            Self::Poison => !plan.defaults,
            Self::FrozenWorker | Self::FrozenServer => true,
            Self::Network | Self::Refusal | Self::Latency | Self::TornReply => is_single_server,
            Self::KillProducer | Self::FrozenProducer => has_producer,
            Self::ProducerNetwork => has_producer && is_single_server,
            Self::FullServer | Self::ReadOnlyServer => plan.store != Store::Sqlite,
            Self::Restart => is_single_server && plan.durability != Durability::None,
            Self::PowerLoss => is_single_server && plan.durability != Durability::Full,
            Self::Failover | Self::LossyFailover => matches!(plan.store, Store::Sentinel | Store::Cluster),
            Self::SlotMove => plan.store == Store::Cluster,
            // Sentinels and nodes detect failures by the clock, so a jump would cause failovers of its own. A server
            // that loses writes after a jump back can reuse task ids. In a soak test, a jump would distort the
            // retention.
            Self::ClockBack | Self::ClockForward => {
                matches!(plan.store, Store::Sqlite | Store::Redis | Store::Postgres)
                    && plan.durability == Durability::Full
                    && plan.soak.is_none()
            }
            Self::LargeTransaction | Self::OldSnapshot | Self::SlowFlush | Self::Upgrade => {
                plan.store == Store::Postgres
            }
            Self::Stall => false,
        }
    }

    pub(crate) fn ends_a_worker(self) -> bool {
        matches!(self, Self::Kill | Self::Deploy | Self::Poison)
    }

    /// Returns false if workers must keep their leases and settle their attempts despite the fault.
    pub(crate) fn may_end_a_lease(self, store: Store) -> bool {
        match self {
            Self::ClockBack => false,
            // There, a renewal takes several round trips.
            Self::Latency => store == Store::Postgres,
            _ => true,
        }
    }

    /// Returns true if the fault can undo the latest transitions of the store.
    pub(crate) fn rolls_back(self) -> bool {
        matches!(self, Self::PowerLoss | Self::Failover | Self::LossyFailover)
    }

    /// Returns the mean time between two constant faults of this kind.
    fn period(self) -> Duration {
        Duration::from_secs(match self {
            Self::SlotMove => 1,
            Self::Kill => 2,
            Self::FrozenServer | Self::Failover => 30,
            _ => 10,
        })
    }

    fn duration(self, plan: &Plan, is_constant: bool, rng: &mut Rng) -> Duration {
        // Longer than the time limits of a call and of the next connection together, and than two leases.
        let long = if plan.defaults { 26_000 } else { 8_000 };
        let is_brief = is_constant && !plan.defaults;
        Duration::from_millis(match self {
            Self::FrozenWorker | Self::FrozenProducer if is_brief => rng.u64(2_500..4_500),
            Self::Network | Self::ProducerNetwork if is_brief => rng.u64(500..4_500),
            Self::Restart if is_brief => rng.u64(50..800),
            Self::FrozenWorker | Self::FrozenProducer | Self::Network | Self::ProducerNetwork => long / 2,
            Self::FrozenServer | Self::OldSnapshot | Self::SlowFlush => long,
            Self::Restart | Self::FullServer | Self::ReadOnlyServer => 3_000,
            Self::Kill | Self::KillProducer | Self::PowerLoss | Self::SlotMove => rng.u64(..800),
            Self::Refusal | Self::Latency | Self::LossyFailover => rng.u64(500..3_000),
            _ => 0,
        })
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Fault {
    /// When it begins, from the start of the workload. It waits for an earlier fault of the same target.
    pub(crate) at: Duration,
    pub(crate) kind: Kind,
    /// Selects a worker, a node or a slot, modulo their number.
    pub(crate) target: usize,
    pub(crate) lasts: Duration,
}

/// Returns one or two faults of each kind, a few seconds apart.
pub(super) fn occasional(plan: &Plan, mut kinds: Vec<Kind>, rng: &mut Rng) -> Vec<Fault> {
    // One fault enqueues all poison tasks.
    let repeated: Vec<_> = kinds.iter().copied().filter(|kind| *kind != Kind::Poison && rng.u8(..3) == 0).collect();
    kinds.extend(repeated);
    rng.shuffle(&mut kinds);

    let mut at = Duration::ZERO;
    let fault = |kind: Kind| {
        at += Duration::from_millis(rng.u64(1_000..4_000));
        Fault { at, kind, target: rng.usize(..60), lasts: kind.duration(plan, false, rng) }
    };
    kinds.into_iter().map(fault).collect()
}

/// Returns faults that overlap throughout the run. Each kind occurs at least once, and visits its targets in turn.
pub(super) fn constant(plan: &Plan, kinds: Vec<Kind>, rng: &mut Rng) -> Vec<Fault> {
    let mut faults = Vec::new();
    for kind in kinds {
        let mut at = kind.period().min(plan.span).mul_f64(0.1 + 0.8 * rng.f64());
        for target in rng.usize(..WORKERS).. {
            faults.push(Fault { at, kind, target, lasts: kind.duration(plan, true, rng) });
            at += kind.period().mul_f64(0.5 + rng.f64());
            if at >= plan.span || kind == Kind::Poison {
                break;
            }
        }
    }
    faults.sort_by_key(|fault| fault.at);
    faults
}

/// Returns the faults of a round of a soak test. The first worker is never restarted, so that a leak can accumulate.
pub(super) fn of_soak_round(plan: &Plan, kinds: Vec<Kind>, rng: &mut Rng) -> Vec<Fault> {
    let fault = |kind: Kind| Fault {
        at: (plan.span / 2).mul_f64(rng.f64()),
        kind,
        target: rng.usize(usize::from(kind.ends_a_worker())..WORKERS),
        lasts: kind.duration(plan, false, rng),
    };
    kinds.into_iter().map(fault).collect()
}
