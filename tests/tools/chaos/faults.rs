//! The faults with their times and durations, all from the seed.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use fastrand::Rng;

use crate::args::{Options, StoreKind};
use crate::plan::QUEUES;

/// The target of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Target {
    Worker(usize),
    Producer,
    Server,
    /// The slot of a hash tag, or the primary that has it.
    Slot(&'static str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// SIGKILL, and a new process after a while.
    Kill,
    /// SIGSTOP for longer than a lease, then SIGCONT.
    Stop,
    /// SIGTERM with a short drain timeout, and a new process.
    Deploy,
    /// The server: SIGKILL, and a new process on the same files.
    Restart,
    /// A primary loses its replica for a while, then SIGKILL, and the replica is promoted.
    Failover,
    /// A slot moves key by key to the next node.
    Move,
    /// A slot moves to the previous node.
    MoveBack,
    /// All connections are reset once.
    Cut,
    /// All connections are reset for a while, including new ones.
    Refuse,
    /// No data passes for a while.
    BlackHole,
    /// All data is delayed for a while.
    Delay,
    /// Half of a reply arrives, then the connection ends.
    Tear,
    /// A script is executed and its reply is lost.
    LoseReply,
}

impl Kind {
    /// True when the fault is between a process and the server, so that it can coincide with a fault of the process.
    fn is_network(self) -> bool {
        matches!(self, Self::Cut | Self::Refuse | Self::BlackHole | Self::Delay | Self::Tear | Self::LoseReply)
    }

    fn lasts(self, rng: &mut Rng) -> Duration {
        Duration::from_millis(match self {
            Self::Kill => rng.u64(..1_000),
            Self::Stop => rng.u64(2_500..4_500),
            Self::Restart | Self::Move | Self::MoveBack => rng.u64(50..800),
            Self::Failover => rng.u64(500..3_000),
            Self::Refuse => rng.u64(300..2_000),
            Self::BlackHole => rng.u64(500..4_500),
            Self::Delay => rng.u64(500..2_500),
            Self::Deploy | Self::Cut | Self::Tear | Self::LoseReply => 0,
        })
    }
}

/// One fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fault {
    /// When, from the start of the run.
    pub(crate) at: Duration,
    pub(crate) target: Target,
    pub(crate) kind: Kind,
    pub(crate) lasts: Duration,
}

/// The faults of a run. Each kind occurs once before any occurs again. A target has only one fault at a time.
pub(crate) fn faults(options: &Options) -> Vec<Fault> {
    let mut rng = Rng::with_seed(options.seed ^ 0xFA17_5EED);
    let mut busy = HashMap::new();
    let mut all = Vec::new();
    let mut deck = Vec::new();
    let mut at = Duration::from_millis(500);
    while at < options.span() {
        if deck.is_empty() {
            deck = kinds(options);
            rng.shuffle(&mut deck);
        }
        let Some((kind, of_producer)) = deck.pop() else { break };
        let target = match kind {
            Kind::Restart => Target::Server,
            _ if of_producer => Target::Producer,
            _ => Target::Worker(rng.usize(..options.workers)),
        };
        let lasts = kind.lasts(&mut rng);
        let free_at = busy.entry((target, kind.is_network())).or_insert(Duration::ZERO);
        if *free_at <= at {
            // Time to recover, so that each fault affects a working process.
            *free_at = at + lasts + Duration::from_millis(300);
            all.push(Fault { at, target, kind, lasts });
        }
        at += Duration::from_millis(rng.u64(250..1_000));
    }
    all.extend(of_topology(options, &mut rng));
    all.sort_by_key(|fault| fault.at);
    all
}

/// A failover every 10 s and, on a cluster, a move every second. The hash tags take turns.
fn of_topology(options: &Options, rng: &mut Rng) -> Vec<Fault> {
    let tags = || QUEUES.into_iter().chain(["@fleet"]);
    let seconds = 0..options.span().as_secs();
    let mut planned = Vec::new();
    if options.fails_over() {
        planned.extend(seconds.clone().skip(3).step_by(10).zip(tags().map(|tag| (Kind::Failover, tag)).cycle()));
    }
    if options.store == StoreKind::Cluster {
        let moves = [Kind::Move, Kind::MoveBack].into_iter().flat_map(|kind| tags().map(move |tag| (kind, tag)));
        planned.extend(seconds.zip(moves.cycle()));
    }
    let fault = |(second, (kind, tag))| Fault {
        at: Duration::from_secs(second),
        target: Target::Slot(tag),
        kind,
        lasts: kind.lasts(rng),
    };
    planned.into_iter().map(fault).collect()
}

/// The kinds of faults in random order; true means a fault of the producer.
fn kinds(options: &Options) -> Vec<(Kind, bool)> {
    let worker = |kind| (kind, false);
    let producer = |kind| (kind, true);
    let mut deck = vec![worker(Kind::Kill); 3];
    deck.extend([worker(Kind::Stop), worker(Kind::Deploy), producer(Kind::Kill)]);
    // A stopped producer would enqueue nothing that a failover could lose.
    if !options.fails_over() {
        deck.push(producer(Kind::Stop));
    }
    if options.store == StoreKind::Redis {
        let network = [Kind::Cut, Kind::Refuse, Kind::BlackHole, Kind::Delay, Kind::Tear, Kind::LoseReply];
        deck.extend(network.map(worker));
        deck.extend([Kind::Cut, Kind::BlackHole, Kind::LoseReply].map(producer));
    }
    if options.restarts_server() {
        deck.push(worker(Kind::Restart));
    }
    deck
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at.as_secs_f64();
        let lasts = self.lasts.as_millis();
        write!(f, "{at:7.3} s  {:?} {:?}", self.target, self.kind)?;
        if lasts > 0 { write!(f, " for {lasts} ms") } else { Ok(()) }
    }
}
