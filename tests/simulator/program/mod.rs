//! Turns the functions of a scenario into a dtq application.
//!
//! The macro needs its options at compile time. So `functions.rs` has one real task function of each kind, which
//! interprets the scenario, and a program registers it under definitions that it builds at run time.

mod calls;
mod functions;
mod inline;
pub(crate) mod names;
mod workflow;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dtq::types::QueueName;
use dtq::types::limits::{DeclaredQueueLimits, GroupLimits, Rate};
use dtq::types::schedule::{MissedRunPolicy, OverlapPolicy};
use dtq::types::{Backoff, OnDeadLetter, TaskId, UniqueMode};
use dtq::{App, Task, TaskDef};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub(crate) use calls::{Input, Prepared, SECRET, identify};
pub(crate) use functions::{MAX_RESULT, ON_PURPOSE};
pub(crate) use workflow::signal;

use crate::ledger::Ledger;
use crate::platform::transaction::{Database, Transaction};
use crate::promises::Witness;
use crate::scenario::{
    Change, Function, FunctionId, Kind, Missed, Mode, Queue, Scenario, Schedule, TaskOption, Version,
};

const NAMES: [&str; 4] = ["f0", "f1", "f2", "f3"];
const NEW_NAMES: [&str; 4] = ["g0", "g1", "g2", "g3"];

/// The cron expression of all schedules without an interval.
pub(crate) const HOURLY: &str = "0 * * * *";

/// What the driver and the task functions of one run share.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    programs: [Program; 2],
    /// Divides the durations that a worker measures on its own clock.
    speed: u32,
    database: Option<Database>,
    ledger: Mutex<Ledger>,
}

/// What one worker has run.
pub(crate) type Witnessed = Arc<Mutex<BTreeSet<Witness>>>;

/// One version of the application.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) tasks: Vec<Definition>,
    failure_handlers: [&'static TaskDef; 2],
}

#[derive(Debug)]
pub(crate) struct Definition {
    pub(crate) function: Function,
    pub(crate) def: &'static TaskDef,
    has_added_argument: bool,
}

// A workflow function takes no state, so it finds its run here.
thread_local! {
    static SIMULATED_RUN: RefCell<Option<Arc<Run>>> = const { RefCell::new(None) };
}
static REAL_RUN: Mutex<Option<Arc<Run>>> = Mutex::new(None);

impl Run {
    /// Begins a run on this thread.
    pub(crate) fn simulated(scenario: &Scenario) -> Arc<Self> {
        let run = Self::new(scenario, 1, None);
        SIMULATED_RUN.set(Some(run.clone()));
        run
    }

    /// Begins a run on all threads that have no simulated one. There can be only one at a time.
    pub(crate) fn real(scenario: &Scenario, speed: u32, database: Option<Database>) -> Arc<Self> {
        let run = Self::new(scenario, speed, database);
        SIMULATED_RUN.set(None);
        *REAL_RUN.lock().unwrap() = Some(run.clone());
        run
    }

    fn new(scenario: &Scenario, speed: u32, database: Option<Database>) -> Arc<Self> {
        assert!(
            scenario.is_valid(),
            "the application of this scenario would not compile, see `Scenario::is_valid`:\n{scenario}"
        );
        assert!(scenario.functions.iter().all(|function| usize::from(function.id) < NAMES.len()), "ids end at 3");
        let programs = [Version::V1, Version::V2].map(|version| Program::new(scenario, version, speed));
        Arc::new(Self { scenario: scenario.clone(), programs, speed, database, ledger: Mutex::default() })
    }

    fn current() -> Arc<Self> {
        SIMULATED_RUN.with_borrow(Clone::clone).or_else(|| REAL_RUN.lock().unwrap().clone()).expect("a run")
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a transaction, if the store is on Postgres.
    pub(crate) fn begin(&self) -> Option<Transaction> {
        Some(self.database.as_ref()?.begin(self.scenario.seed))
    }

    pub(crate) const fn program(&self, version: Version) -> &Program {
        &self.programs[version as usize]
    }

    /// Returns the versions of a function.
    pub(crate) fn versions_of(&self, id: FunctionId) -> impl Iterator<Item = &Function> {
        self.programs.iter().filter_map(move |program| Some(&program.task(id)?.function))
    }

    pub(crate) fn batch_size_of(&self, id: FunctionId) -> Option<u32> {
        self.programs.iter().find_map(|program| Some(program.task(id)?.def.batch?.size))
    }

    /// Returns the group of a task, unless a merged call may have changed it.
    pub(crate) fn fixed_group_of(&self, ledger: &Ledger, id: &TaskId) -> Option<u8> {
        let call = ledger.call_of(id)?;
        let is_fixed = !call.is_ambiguous && !self.versions_of(call.function.id).any(Function::merges_calls);
        (is_fixed && call.function.options.contains(&TaskOption::Grouped)).then_some(call.group)
    }

    /// Returns the application of a worker. A task that crashes the worker cancels `exit`.
    pub(crate) fn app(
        self: &Arc<Self>,
        version: Version,
        exit: CancellationToken,
        witnessed: Witnessed,
        slots: usize,
        own_slots: &BTreeMap<QueueName, usize>,
    ) -> App {
        let mut app = App::new();
        if self.scenario.changes.contains(&Change::QueueInlineStepsIn(version)) {
            app.only_registered().register::<inline::formerly_inline>();
        } else {
            app.only_registered().register::<inline::inline_step>();
        }
        let program = self.program(version);
        for Definition { function, def, has_added_argument } in &program.tasks {
            match (&function.kind, version) {
                (Kind::Async(_), _) if *has_added_argument => app.register_as::<functions::with_added_argument>(def),
                (Kind::Async(_), _) => app.register_as::<functions::asynchronous>(def),
                (Kind::Plain, _) => app.register_as::<functions::plain>(def),
                (Kind::Batch, _) => app.register_as::<functions::batch>(def),
                (Kind::Workflow(_), Version::V1) => app.register_as::<workflow::first_version>(def),
                (Kind::Workflow(_), Version::V2) => app.register_as::<workflow::second_version>(def),
            };
        }
        for def in program.failure_handlers {
            app.register_as::<functions::on_failure>(def);
        }
        let process = functions::Process {
            run: self.clone(),
            version,
            exit,
            witnessed,
            free_slots: Arc::new(Semaphore::new(slots)),
            own_slots: Arc::new(
                own_slots.iter().map(|(queue, slots)| (queue.clone(), Semaphore::new(*slots))).collect(),
            ),
        };
        app.state(process.clone()).middleware(move |ctx, next| process.clone().observe(ctx, next));
        app
    }
}

impl Program {
    fn new(scenario: &Scenario, version: Version, speed: u32) -> Self {
        let changes = if version == Version::V2 { &scenario.changes[..] } else { &[] };
        let names = if changes.contains(&Change::RenameFailureHandlers) {
            ["on_failure_new_low", "on_failure_new_high"]
        } else {
            ["on_failure_low", "on_failure_high"]
        };
        let failure_handlers = Queue::ALL.map(|queue| {
            let mut def = functions::on_failure::DEF;
            (def.name, def.queue) = (names[queue as usize], queue.name());
            leak(def)
        });

        let define = |function: Function| {
            let mut def = definition(&function, failure_handlers[function.queue() as usize], speed);
            def.queue_limits = Some(queue_limits(scenario, version, function.queue()));
            for change in changes {
                if let Change::Rename { function: id, with_alias } = *change
                    && id == function.id
                {
                    let id = usize::from(id);
                    def.name = NEW_NAMES[id];
                    def.aliases = if with_alias { &NAMES[id..=id] } else { &[] };
                }
            }
            let has_added_argument = changes.contains(&Change::AddArgument(function.id));
            Definition { function, def: leak(def), has_added_argument }
        };
        Self { tasks: scenario.functions_of(version).into_iter().map(define).collect(), failure_handlers }
    }

    pub(crate) fn task(&self, id: FunctionId) -> Option<&Definition> {
        self.tasks.iter().find(|task| task.function.id == id)
    }

    /// Returns true if its workers can run a task with this stored name.
    pub(crate) fn knows(&self, name: &str) -> bool {
        let mut defs = self.tasks.iter().map(|task| task.def).chain(self.failure_handlers);
        name == inline::inline_step::DEF.name || defs.any(|def| def.name == name || def.aliases.contains(&name))
    }
}

/// Returns the function that has a name in either version, or `None` for an `on_failure` task.
pub(crate) fn function_named(name: &str) -> Option<FunctionId> {
    let position = |names: [&str; 4]| names.iter().position(|known| *known == name);
    position(NAMES).or(position(NEW_NAMES))?.try_into().ok()
}

/// Returns the limits that the functions of a version declare for their queue.
fn queue_limits(scenario: &Scenario, version: Version, queue: Queue) -> DeclaredQueueLimits {
    let mut limits = DeclaredQueueLimits::default();
    let declares =
        |function: &Function| function.queue() == queue && function.options.contains(&TaskOption::DeclaresQueue);
    if scenario.functions_of(version).iter().any(declares) {
        (limits.concurrency, limits.max_depth) = (Some(1), Some(6));
    }
    if let Some((concurrency, rate)) = scenario.shared_limits(version, queue) {
        limits.groups = GroupLimits::new(concurrency, rate.map(Rate::per_minute));
    }
    limits
}

/// Calls refer to their definition for as long as they like, as they would to a constant.
fn leak(def: TaskDef) -> &'static TaskDef {
    Box::leak(Box::new(def))
}

/// Returns what the macro would generate for a function. The keys and the group of a call are set in `calls.rs`.
fn definition(function: &Function, failure_handler: &'static TaskDef, speed: u32) -> TaskDef {
    let seconds = Duration::from_secs;
    let mut def = match function.kind {
        Kind::Async(_) if function.takes_period() => functions::with_period::DEF,
        Kind::Async(_) => functions::asynchronous::DEF,
        Kind::Plain => functions::plain::DEF,
        Kind::Batch => functions::batch::DEF,
        Kind::Workflow(_) => workflow::first_version::DEF,
    };
    (def.name, def.queue) = (NAMES[usize::from(function.id)], function.queue().name());
    def.batch.iter_mut().for_each(|batch| batch.wait /= speed);
    def.unique = function.unique().map(|_| "{key}");
    // With the default, each task that always fails prolongs a run by 18 hours.
    if function.schedule().is_none() && !function.options.contains(&TaskOption::DefaultRetries) {
        def.policy.max_attempts = Some(5);
    }

    for option in &function.options {
        match *option {
            TaskOption::InQueue(_) | TaskOption::DefaultRetries | TaskOption::Transactional => {}
            TaskOption::Priority(level) => def.priority = level,
            TaskOption::MaxAttempts(attempts) => def.policy.max_attempts = Some(attempts),
            TaskOption::FixedBackoff(delay) => def.backoff = Backoff::Fixed(seconds(delay)),
            TaskOption::LinearBackoff(step) => def.backoff = Backoff::linear(seconds(step), seconds(600)),
            TaskOption::Timeout(timeout) => def.policy.timeout = Some(seconds(timeout) / speed),
            TaskOption::Ttl(ttl) => def.policy.ttl = Some(seconds(ttl)),
            TaskOption::Retention(retention) => {
                (def.policy.retention, def.policy.keeps_record) = (seconds(retention), true);
            }
            TaskOption::NoDeadLetter => def.policy.dead_letter = false,
            TaskOption::OnFailure => def.on_failure = Some(failure_handler),
            TaskOption::Concurrency(limit) => def.concurrency = Some(limit),
            TaskOption::RatePerMinute(starts) => def.rate = Some(Rate::per_minute(starts)),
            TaskOption::Burst(size) => def.burst = Some(size),
            TaskOption::Grouped => def.group = Some("{group}"),
            TaskOption::GroupConcurrency(limit) => def.group_concurrency = Some(limit),
            TaskOption::GroupRatePerMinute(starts) => def.group_rate = Some(Rate::per_minute(starts)),
            TaskOption::Ordered { holds: true } => def.ordered = Some(OnDeadLetter::Hold),
            TaskOption::Ordered { holds: false } => def.ordered = Some(OnDeadLetter::Release),
            TaskOption::IdempotencyKey { .. } => def.idempotency_key = Some("{key}"),
            TaskOption::Unique(Mode::Latest) => {}
            TaskOption::Unique(Mode::Finished) => def.unique_mode = UniqueMode::UntilFinished,
            TaskOption::Unique(Mode::Period(period)) => def.unique_mode = UniqueMode::Period(seconds(period)),
            TaskOption::Debounce(wait) => def.unique_mode = UniqueMode::debounce(seconds(wait)),
            TaskOption::MaxCrashes(crashes) => def.policy.max_crashes = crashes,
            TaskOption::DeclaresQueue | TaskOption::SharesGroups(..) => {}
            TaskOption::SingleBatch => def.batch = def.batch.map(|batch| batch.concurrency(1)),
            TaskOption::Scheduled(schedule) => {
                def.every = schedule.every.map(seconds);
                def.cron = schedule.every.is_none().then_some(HOURLY);
                (def.missed, def.overlap) = policies(schedule);
            }
        }
    }
    def
}

pub(crate) const fn policies(schedule: Schedule) -> (MissedRunPolicy, OverlapPolicy) {
    let missed = match schedule.missed {
        Missed::SkipAll => MissedRunPolicy::Skip,
        Missed::RunOnce | Missed::EachPeriod => MissedRunPolicy::Once,
        Missed::RunAll => MissedRunPolicy::All,
    };
    (missed, if schedule.may_overlap { OverlapPolicy::Allow } else { OverlapPolicy::Skip })
}
