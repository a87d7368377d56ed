//! The store, the features and the faults of a run. They depend only on the seed and the command line.

mod faults;

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::soak;
pub(crate) use faults::{Fault, Kind};

pub(crate) const WORKERS: usize = 3;

/// What the command line fixes. The seed chooses the rest.
#[derive(Debug, Args)]
pub(crate) struct Choices {
    /// The store [default: each seed uses the next one]
    #[arg(long, value_enum)]
    store: Option<Store>,
    /// Which confirmed writes the store may lose
    #[arg(long, value_enum, default_value = "full")]
    durability: Durability,
    /// Exactly these features, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    features: Vec<Feature>,
    /// Every feature
    #[arg(long, conflicts_with = "features")]
    all_features: bool,
    /// Exactly these kinds of faults, separated by commas
    #[arg(long, value_enum, value_delimiter = ',')]
    faults: Vec<Kind>,
    /// Inject the faults again and again for this long [default: once or twice each]. With --soak, the length of a
    /// round
    #[arg(long)]
    seconds: Option<u64>,
    /// Whether workers have the default timeouts and are never restarted [default: in a third of the runs]
    #[arg(long)]
    defaults: Option<bool>,
    /// Run all features for this many minutes, with default timeouts and new faults in each round
    #[arg(long, value_name = "MINUTES", conflicts_with_all = ["durability", "features", "faults", "defaults"])]
    soak: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Store {
    Sqlite,
    Redis,
    Sentinel,
    Cluster,
    Postgres,
}

impl Store {
    /// Returns true if one transition can change several queues, for example to end a workflow and cancel its steps.
    pub(crate) fn spans_queues(self) -> bool {
        self != Self::Cluster
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Durability {
    /// `synchronous = FULL`, `appendfsync always`, or an enqueue that waits for the replica
    Full,
    /// `synchronous = NORMAL`, `appendfsync everysec`, or an enqueue that does not wait for the replica
    Relaxed,
    /// A single Redis server without an append-only file
    None,
}

/// `workload/` has the calls of each feature, and `handlers.rs` its functions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Feature {
    Tasks,
    Delays,
    Retries,
    Failures,
    Cancellation,
    Expiry,
    PlainFunctions,
    Groups,
    Rates,
    IdempotencyKeys,
    OrderedGroups,
    OnFailure,
    Batches,
    Debounce,
    UniqueKeys,
    Checkpoints,
    Outbox,
    Workflows,
    Schedules,
    Streams,
    Claiming,
    ReliableLists,
    OperatorActions,
}

impl Feature {
    /// Returns true if the producer process makes the calls of this feature. The main process makes the others.
    pub(crate) fn is_produced(self) -> bool {
        use Feature::*;
        match self {
            Tasks | Delays | Retries | Failures | Cancellation | Expiry | PlainFunctions | Groups | Rates
            | IdempotencyKeys | OrderedGroups | OnFailure => true,
            Batches | Debounce | UniqueKeys | Checkpoints | Outbox | Workflows | Schedules | Streams | Claiming
            | ReliableLists | OperatorActions => false,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) store: Store,
    pub(crate) durability: Durability,
    /// True if workers have the default timeouts.
    pub(crate) defaults: bool,
    pub(crate) features: Vec<Feature>,
    pub(crate) faults: Vec<Fault>,
    /// The duration of a soak test.
    pub(crate) soak: Option<Duration>,
    /// How long the workload of a round lasts, unless its faults take longer.
    pub(crate) span: Duration,
    /// The current round of a soak test. The first is 0.
    pub(crate) round: u64,
}

const FILE: &str = "plan.json";

impl Plan {
    pub(crate) fn new(seed: u64, choices: &Choices) -> anyhow::Result<Self> {
        let mut rng = Rng::with_seed(seed);
        let stores = Store::value_variants();
        let store = choices.store.unwrap_or(stores[seed as usize % stores.len()]);
        let durability = choices.durability;
        ensure!(durability != Durability::None || store == Store::Redis, "--durability none needs --store redis");
        ensure!(
            durability == Durability::Full || store != Store::Postgres,
            "--store postgres has only --durability full"
        );
        let soak = choices.soak.map(|minutes| Duration::from_secs(60 * minutes));
        let ends_workers = choices.faults.iter().any(|kind| kind.ends_a_worker());
        let defaults = soak.is_some() || choices.defaults.unwrap_or(rng.u8(..3) == 0 && !ends_workers);
        let share = if choices.all_features || soak.is_some() { 1.0 } else { 0.5 };
        let features = subset(&mut rng, &choices.features, Feature::value_variants(), share);
        let span = choices.seconds.map(Duration::from_secs).or(soak.map(|_| soak::ROUND)).unwrap_or_default();
        let mut plan = Self { seed, store, durability, defaults, features, faults: Vec::new(), soak, span, round: 0 };

        let possible = plan.possible_faults();
        if let Some(kind) = choices.faults.iter().find(|kind| !possible.contains(kind)) {
            bail!("{} does not suit the other options, which allow {}", name(kind), names(&possible));
        }
        let kinds = subset(&mut rng, &choices.faults, &possible, 0.3);
        plan.faults = match choices.seconds {
            _ if soak.is_some() => plan.soak_faults(),
            Some(_) => faults::constant(&plan, kinds, &mut rng),
            None => faults::occasional(&plan, kinds, &mut rng),
        };
        Ok(plan)
    }

    fn possible_faults(&self) -> Vec<Kind> {
        Kind::value_variants().iter().copied().filter(|kind| kind.suits(self)).collect()
    }

    fn soak_faults(&self) -> Vec<Fault> {
        let mut rng = self.rng("faults");
        faults::of_soak_round(self, subset(&mut rng, &[], &self.possible_faults(), 0.5), &mut rng)
    }

    /// Replaces the faults with those of the next round of a soak test.
    pub(crate) fn next_round(&mut self) {
        self.round += 1;
        self.faults = self.soak_faults();
    }

    /// Returns a generator that depends only on the seed, the round and `purpose`.
    pub(crate) fn rng(&self, purpose: &str) -> Rng {
        let mut hasher = DefaultHasher::new();
        (self.seed, self.round, purpose).hash(&mut hasher);
        Rng::with_seed(hasher.finish())
    }

    pub(crate) fn write(&self, folder: &Path) -> anyhow::Result<()> {
        Ok(std::fs::write(folder.join(FILE), serde_json::to_vec(self)?)?)
    }

    pub(crate) fn read(folder: &Path) -> anyhow::Result<Self> {
        Ok(serde_json::from_slice(&std::fs::read(folder.join(FILE))?)?)
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn injects(&self, kind: Kind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }

    /// Returns true if a fault may undo claims, settlements and cancellations.
    pub(crate) fn may_roll_back(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind.rolls_back())
    }

    /// Returns true if a fault may also undo an enqueue or a signal that the store has confirmed.
    pub(crate) fn may_lose_accepted(&self) -> bool {
        self.may_roll_back() && self.durability != Durability::Full
    }

    /// Returns how long finished tasks and their idempotency keys are kept.
    pub(crate) fn retention(&self) -> Duration {
        if self.soak.is_some() { soak::RETENTION } else { Duration::from_secs(86_400) }
    }

    /// Returns the attempts of a task that must succeed. The budget is tight, so that a run fails if an outage uses up
    /// attempts: a poison task can take two from its neighbours, each other fault one, and the rest is a margin for a
    /// busy machine. The poison task has as many, so that neighbours which stay with it become dead letters, too.
    ///
    /// Constant faults overlap and can take any number of attempts, so their budget is generous. A poison task would
    /// need minutes to use that up.
    pub(crate) fn max_attempts(&self) -> u32 {
        let has_constant_faults = !self.span.is_zero() && self.soak.is_none();
        if has_constant_faults && !self.injects(Kind::Poison) { 100 } else { self.max_crashes() }
    }

    /// Returns how many attempts such a task may lose with its worker.
    pub(crate) fn max_crashes(&self) -> u32 {
        self.faults.len() as u32 + 5
    }

    /// Returns the queues that each worker reads.
    pub(crate) fn queues(&self) -> Vec<&'static str> {
        let limited = (self.has(Feature::Groups) || self.has(Feature::Rates)).then_some("limited");
        let threads = self.has(Feature::PlainFunctions).then_some("threads");
        ["main", "other"].into_iter().chain(limited).chain(threads).collect()
    }
}

/// Returns the name of a value on the command line.
pub(crate) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

fn names(values: &[impl ValueEnum]) -> String {
    values.iter().map(name).collect::<Vec<_>>().join(",")
}

/// Returns the given items, or else at least one random item of `all`.
fn subset<T: Copy>(rng: &mut Rng, given: &[T], all: &[T], probability: f64) -> Vec<T> {
    let mut chosen = given.to_vec();
    while chosen.is_empty() {
        chosen.extend(all.iter().filter(|_| rng.f64() < probability));
    }
    chosen
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (store, durability) = (name(&self.store), name(&self.durability));
        let timeouts = if self.defaults { "default" } else { "short" };
        writeln!(f, "seed {} on {store}, durability {durability}, {timeouts} timeouts", self.seed)?;
        writeln!(f, "  features: {}", names(&self.features))?;
        let fault = |Fault { at, kind, .. }: &Fault| format!("{} at {:.1} s", name(kind), at.as_secs_f64());
        write!(f, "  faults: {}", self.faults.iter().map(fault).collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
impl Plan {
    /// Returns the plan of a command line.
    pub(crate) fn of(arguments: &str) -> Self {
        let cli: crate::Cli = clap::Parser::parse_from(["swarm"].into_iter().chain(arguments.split_whitespace()));
        Self::new(cli.seed, &cli.choices).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_replays_its_faults_and_its_workload() {
        for options in ["", "--store redis --seconds 6", "--soak 1"] {
            let describe = |seed| {
                let plan = Plan::of(&format!("{options} --seed {seed}"));
                (format!("{:?} {:?}", plan.features, plan.faults), plan.rng("Tasks-0-1").u64(..))
            };
            assert_eq!(describe(1), describe(1));
            assert!(describe(1).0 != describe(2).0 && describe(1).1 != describe(2).1);
        }
    }

    #[test]
    fn each_chosen_fault_is_planned() {
        for options in ["", "--seconds 1"] {
            let plan = Plan::of(&format!("--store redis --faults kill,restart,poison {options}"));
            assert!([Kind::Kill, Kind::Restart, Kind::Poison].into_iter().all(|kind| plan.injects(kind)), "{plan}");
        }
    }
}
