//! Random operations: how they are generated, and how they shrink.

use dtq::store::{ClaimKind, RequeueFrom};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

/// The unit of time of the model. The clock moves by even numbers of ticks, and delays, leases, times to live and
/// retentions are odd. So they end between two changes of the clock, and the real time that passes on a server makes no
/// difference.
pub(super) type Ticks = u64;

pub(super) const QUEUES: [&str; 2] = ["default", "other"];
pub(super) const WORKERS: [&str; 3] = ["w0", "w1", "w2"];

/// Only a few keys of each kind, so that they conflict.
const KEYS: usize = 2;

/// A claim with this limit returns all tasks.
pub(super) const ALL: usize = 100;

/// The arguments that several tasks have. Those of any other task are its number.
pub(super) const COMMON_ARGUMENTS: usize = 1_000_000;

/// Longer than the retention of a dead letter, in ticks of 50 seconds.
const TWO_MONTHS: Ticks = 60 * 24 * 3600 / 50;

/// A generated operation. It names tasks and leases by how many came after them; if there are not that many, the first
/// one is used. So an operation stays valid when shrinking removes earlier ones.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Operation {
    Enqueue(Vec<New>),
    Claim(ClaimRequest),
    Settle(Vec<(usize, End)>),
    /// The attempt of a workflow calls these tasks as one step.
    Call(usize, Vec<New>),
    Signal(usize),
    /// One of the running tasks acts as a workflow: it calls these tasks as one step, unless there are none, and ends
    /// its attempt.
    Activation {
        running: usize,
        /// It continues its latest failed step, as after a requeue.
        reopens: bool,
        steps: Vec<New>,
        end: Option<End>,
    },
    ContinueAsNew(usize),
    /// An attempt of a workflow with unfinished steps cancels them.
    CancelSteps {
        back: usize,
        may_be_stale: bool,
        only_latest: bool,
        force: bool,
    },
    /// An action on one of the started workflows.
    OnWorkflow(usize, WorkflowAction),
    /// `None`: by the worker of the first lease.
    Renew {
        worker: Option<usize>,
        leases: Vec<usize>,
        lease: Ticks,
    },
    Cancel(usize),
    Pause(usize, bool),
    Purge(usize),
    /// A manual action on a task that may be finished.
    TaskAction(usize, Action),
    Advance(Ticks),
    /// Every handle is dropped and a new one is opened.
    Reopen,
}

/// The options of a new task.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct New {
    pub(super) queue: usize,
    pub(super) priority: u8,
    pub(super) delay: Delay,
    pub(super) max_attempts: u32,
    pub(super) dead_letter: bool,
    pub(super) retention: Ticks,
    pub(super) ttl: Option<Ticks>,
    /// The number of its idempotency key.
    pub(super) key: Option<usize>,
    pub(super) unique: Option<UniqueKey>,
    pub(super) has_common_arguments: bool,
}

impl New {
    /// Its queue and its unique key, if that merges calls.
    pub(super) fn merge_key(&self) -> Option<(usize, usize)> {
        self.unique
            .filter(|unique| matches!(unique.mode, KeyMode::Latest | KeyMode::Debounce(_)))
            .map(|unique| (self.queue, unique.key))
    }

    fn into_step(self) -> Self {
        Self { unique: self.unique.filter(|_| self.merge_key().is_none()), ..self }
    }

    /// The arguments of the task with this number.
    pub(super) fn payload(&self, number: usize) -> usize {
        if self.has_common_arguments { COMMON_ARGUMENTS } else { number }
    }
}

/// A unique key by its number.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct UniqueKey {
    pub(super) key: usize,
    pub(super) mode: KeyMode,
}

/// How long a unique key is owned.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum KeyMode {
    /// Calls are merged.
    Latest,
    /// The same, with this `max_wait`. The call has its own delay.
    Debounce(Ticks),
    Finished,
    Period(Ticks),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Delay {
    Now,
    After(Ticks),
    /// At an instant, stored as its distance from now.
    At(i64),
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct ClaimRequest {
    pub(super) kind: ClaimKind,
    pub(super) queue: usize,
    pub(super) worker: usize,
    pub(super) max: usize,
    pub(super) lease: Ticks,
    pub(super) sweep: bool,
}

impl ClaimRequest {
    /// Only a claim without a maximum does, because it has a slot for each reclaimed task, too.
    pub(super) fn accepts_suspect(&self) -> bool {
        self.max == ALL
    }
}

/// The result of an attempt.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum End {
    Succeed {
        result: bool,
    },
    Retry(Ticks),
    Snooze(Ticks),
    Fail,
    Drop,
    Release,
    /// A workflow waits for entries of its history, and until a time.
    Suspend {
        until: Option<Ticks>,
        /// An entry came after the attempt had read the history.
        misses_an_entry: bool,
    },
}

/// New options for a task.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Changes {
    pub(super) priority: Option<u8>,
    pub(super) delay: Option<Ticks>,
    pub(super) max_attempts: Option<u32>,
}

/// A manual action.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Action {
    Requeue(RequeueFrom),
    RunNow,
    Change(Changes),
    Discard,
    Purge,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum WorkflowAction {
    Signal,
    Cancel { force: bool },
    Requeue,
}

impl Operation {
    /// The same operation with any one task or lease removed.
    pub(super) fn lesser(&self) -> Vec<Self> {
        match self {
            Self::Enqueue(tasks) if tasks.len() > 1 => without_each(tasks).map(Self::Enqueue).collect(),
            Self::Settle(ends) if ends.len() > 1 => without_each(ends).map(Self::Settle).collect(),
            Self::Call(lease, steps) if steps.len() > 1 => {
                without_each(steps).map(|steps| Self::Call(*lease, steps)).collect()
            }
            &Self::Activation { running, reopens, ref steps, end } => {
                without_each(steps).map(|steps| Self::Activation { running, reopens, steps, end }).collect()
            }
            _ => vec![],
        }
    }
}

/// All but any one of these.
pub(super) fn without_each<T: Clone>(all: &[T]) -> impl Iterator<Item = Vec<T>> {
    (0..all.len()).map(|at| [&all[..at], &all[at + 1..]].concat())
}

impl End {
    /// The same kind of result: everything that a store compares when it recognises a repeated settlement.
    pub(super) fn is_like(self, other: Self) -> bool {
        std::mem::discriminant(&self) == std::mem::discriminant(&other)
    }
}

/// A sequence of up to `most` operations. Some are mostly about workflows, whose states take many operations to reach.
pub(super) fn sequence(most: usize) -> impl Strategy<Value = Vec<Operation>> {
    let resume = request(ClaimKind::Resumptions).prop_map(Operation::Claim);
    let of_tasks = vec(prop_oneof![20 => operation(), 1 => resume], 1..=most);
    let phrase =
        prop_oneof![12 => workflow_operation().prop_map(|operation| vec![operation]), 1 => step_called_twice()];
    let of_workflows = vec(phrase, 1..=most / 2).prop_map(|phrases| phrases.concat());
    prop_oneof![3 => of_tasks, 2 => of_workflows]
}

/// A sequence without claims of resumptions.
pub(super) fn task_sequence(most: usize) -> impl Strategy<Value = Vec<Operation>> {
    vec(operation(), 1..=most)
}

/// A workflow calls a step, which may become a workflow itself, and calls it again after it has ended.
fn step_called_twice() -> impl Strategy<Value = Vec<Operation>> {
    let step_end = prop_oneof![2 => Just(End::Fail), 1 => end()];
    let resume = request(ClaimKind::Resumptions).prop_map(Operation::Claim);
    let cancel = (resume, cancel_steps()).prop_map(<[_; 2]>::from).prop_map(Vec::from);
    let operations =
        (prop_oneof![2 => vec(workflow_operation(), 0..=1), 1 => cancel], vec(workflow_operation(), 0..=1));
    (new(), vec(step(), 1..=2), any::<bool>(), step_end, operations).prop_map(
        |(workflow, steps, is_nested, end, (before, after))| {
            let claim =
                |kind| Operation::Claim(ClaimRequest { kind, queue: 0, worker: 0, max: ALL, lease: 7, sweep: false });
            let activation = |reopens, steps, end| Operation::Activation { running: 0, reopens, steps, end };
            let suspend = End::Suspend { until: None, misses_an_entry: true };
            let workflow = New { queue: 0, priority: 0, delay: Delay::Now, key: None, unique: None, ..workflow };

            let mut all = vec![Operation::Enqueue(vec![workflow]), claim(ClaimKind::Tasks)];
            all.extend([activation(false, steps.clone(), Some(suspend)), claim(ClaimKind::Tasks)]);
            all.extend(is_nested.then(|| activation(false, Vec::new(), None)));
            all.extend(before);
            all.push(activation(false, Vec::new(), Some(end)));
            all.extend(after);
            all.extend([claim(ClaimKind::Resumptions), activation(true, steps, None)]);
            all
        },
    )
}

fn cancel_steps() -> impl Strategy<Value = Operation> {
    (0..2_usize, prop::bool::weighted(0.3), any::<(bool, bool)>()).prop_map(
        |(back, may_be_stale, (only_latest, force))| Operation::CancelSteps { back, may_be_stale, only_latest, force },
    )
}

fn workflow_operation() -> impl Strategy<Value = Operation> {
    let action = prop_oneof![
        2 => Just(WorkflowAction::Signal),
        2 => prop::bool::weighted(0.3).prop_map(|force| WorkflowAction::Cancel { force }),
        2 => Just(WorkflowAction::Requeue),
    ];
    let suspend = option::of(odd(3)).prop_map(|until| End::Suspend { until, misses_an_entry: false });
    let end = option::weighted(0.8, prop_oneof![2 => suspend, 1 => Just(End::Fail), 3 => end()]);
    let activation = (0..4_usize, any::<bool>(), vec(step(), 0..=3), end);
    prop_oneof![
        6 => operation(),
        1 => vec(step(), 1..=3).prop_map(Operation::Enqueue),
        2 => request(ClaimKind::Tasks).prop_map(Operation::Claim),
        3 => request(ClaimKind::Resumptions).prop_map(Operation::Claim),
        4 => activation
            .prop_map(|(running, reopens, steps, end)| Operation::Activation { running, reopens, steps, end }),
        1 => (0..4_usize).prop_map(Operation::ContinueAsNew),
        2 => cancel_steps(),
        3 => (0..3_usize, action).prop_map(|(back, action)| Operation::OnWorkflow(back, action)),
    ]
}

/// A task that often has the key and the arguments of another one.
fn step() -> impl Strategy<Value = New> {
    (new().prop_map(New::into_step), option::weighted(0.4, 0..KEYS), prop::bool::weighted(0.8))
        .prop_map(|(new, key, has_common_arguments)| New { key, has_common_arguments, ..new })
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        4 => vec(new(), 1..=3).prop_map(Operation::Enqueue),
        3 => row().prop_map(Operation::Enqueue),
        5 => request(ClaimKind::Tasks).prop_map(Operation::Claim),
        4 => vec((recent(), end()), 1..=3).prop_map(Operation::Settle),
        3 => alike().prop_map(Operation::Settle),
        3 => (recent(), vec(new().prop_map(New::into_step), 1..=3))
            .prop_map(|(lease, steps)| Operation::Call(lease, steps)),
        1 => (0..20_usize).prop_map(Operation::Signal),
        2 => renewal(),
        2 => (0..20_usize).prop_map(Operation::Cancel),
        // A resume is more frequent than a pause, because nothing starts in a paused queue.
        2 => (0..QUEUES.len(), prop::bool::weighted(0.3)).prop_map(|(queue, pause)| Operation::Pause(queue, pause)),
        1 => prop_oneof![3 => Just(1_usize), 1 => Just(0)].prop_map(Operation::Purge),
        3 => (0..10_usize, action()).prop_map(|(back, action)| Operation::TaskAction(back, action)),
        4 => (1..=5_u64).prop_map(|steps| Operation::Advance(2 * steps)),
        1 => Just(Operation::Reopen),
        // Rare, because few tasks are left after it.
        1 => Just(Operation::Advance(TWO_MONTHS)),
    ]
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        2 => Just(Action::Requeue(RequeueFrom::DeadLetters)),
        2 => Just(Action::Requeue(RequeueFrom::Unsuccessful)),
        1 => Just(Action::Requeue(RequeueFrom::Finished)),
        3 => Just(Action::RunNow),
        8 => changes().prop_map(Action::Change),
        2 => Just(Action::Discard),
        1 => Just(Action::Purge),
    ]
}

fn changes() -> impl Strategy<Value = Changes> {
    use proptest::option::of;
    (of(0..=9_u8), of(0..=4_u64), of(1..=4_u32)).prop_map(|(priority, delay, max_attempts)| Changes {
        priority,
        delay,
        max_attempts,
    })
}

/// Similar tasks, as in one `enqueue_many`.
fn row() -> impl Strategy<Value = Vec<New>> {
    (new(), 2..=6_usize).prop_map(|(new, count)| vec![New { key: None, unique: None, ..new }; count])
}

/// Leases that were issued one after another and end in the same way.
fn alike() -> impl Strategy<Value = Vec<(usize, End)>> {
    (0..8_usize, end(), 2..=6_usize)
        .prop_map(|(first, end, count)| (0..count).filter_map(|n| Some((first.checked_sub(n)?, end))).collect())
}

/// Usually a recent lease, sometimes an old one.
fn recent() -> impl Strategy<Value = usize> {
    prop_oneof![3 => 0..4_usize, 1 => 0..40_usize]
}

/// An odd number of ticks, from 1 on.
fn odd(up_to: u64) -> impl Strategy<Value = Ticks> {
    (0..=up_to).prop_map(|n| 2 * n + 1)
}

fn new() -> impl Strategy<Value = New> {
    let delay = prop_oneof![
        6 => Just(Delay::Now),
        1 => odd(3).prop_map(Delay::After),
        1 => Just(Delay::After(0)),
        1 => (-2..4_i64).prop_map(|n| Delay::At(2 * n + 1)),
    ];
    let queue = prop_oneof![4 => Just(0_usize), 1 => Just(1_usize)];
    let priority = prop_oneof![4 => Just(5_u8), 1 => Just(9), 1 => Just(0)];
    let retention = prop_oneof![3 => Just(2001), 1 => odd(3), 1 => Just(0)];
    let ttl = option::weighted(0.25, odd(5));
    let keys = (option::weighted(0.25, 0..KEYS), option::weighted(0.25, unique()));
    (queue, priority, delay, 1..=3_u32, prop::bool::weighted(0.75), retention, ttl, keys).prop_map(
        |(queue, priority, delay, max_attempts, dead_letter, retention, ttl, (key, unique))| New {
            queue,
            priority,
            delay,
            max_attempts,
            dead_letter,
            retention,
            ttl,
            key,
            unique,
            has_common_arguments: false,
        },
    )
}

fn unique() -> impl Strategy<Value = UniqueKey> {
    let mode = prop_oneof![
        Just(KeyMode::Finished),
        Just(KeyMode::Latest),
        Just(KeyMode::Latest),
        odd(3).prop_map(KeyMode::Debounce),
        odd(3).prop_map(KeyMode::Period)
    ];
    (0..KEYS, mode).prop_map(|(key, mode)| UniqueKey { key, mode })
}

fn request(kind: ClaimKind) -> impl Strategy<Value = ClaimRequest> {
    let queue = prop_oneof![4 => Just(0_usize), 1 => Just(1_usize)];
    let max = prop_oneof![2 => Just(ALL), 2 => 0..4_usize];
    (queue, 0..WORKERS.len(), max, lease(), any::<bool>())
        .prop_map(move |(queue, worker, max, lease, sweep)| ClaimRequest { kind, queue, worker, max, lease, sweep })
}

/// A quarter of the longest lease is less than one jump of the clock. So every claim after a jump checks for lost
/// tasks, as it must at least every quarter of a lease.
fn lease() -> impl Strategy<Value = Ticks> {
    odd(3)
}

fn renewal() -> impl Strategy<Value = Operation> {
    (option::weighted(0.2, 0..WORKERS.len()), vec(recent(), 1..=4), lease())
        .prop_map(|(worker, leases, lease)| Operation::Renew { worker, leases, lease })
}

fn end() -> impl Strategy<Value = End> {
    let delay = || prop_oneof![1 => Just(0), 3 => odd(2)];
    prop_oneof![
        3 => any::<bool>().prop_map(|result| End::Succeed { result }),
        2 => delay().prop_map(End::Retry),
        1 => delay().prop_map(End::Snooze),
        1 => Just(End::Fail),
        1 => Just(End::Drop),
        1 => Just(End::Release),
        3 => (option::of(odd(3)), prop::bool::weighted(0.2))
            .prop_map(|(until, misses_an_entry)| End::Suspend { until, misses_an_entry }),
    ]
}
