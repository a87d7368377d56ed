//! Concurrency, rate and depth limits hold at every event.

use std::collections::{BTreeMap, BTreeSet};

use dtq::types::event::EventKind;
use dtq::types::limits::{GroupLimits, Rate};
use dtq::types::{TaskId, Timestamp};

use super::{Promise, Violation};
use crate::ledger::{Event, Ledger};
use crate::program::{Run, function_named};
use crate::scenario::{Function, FunctionId, Queue, Version};

/// The tasks that share a limit: those of a queue or of a function in it, or of one group of either.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scope {
    pub(crate) queue: Queue,
    pub(crate) function: Option<FunctionId>,
    pub(crate) group: Option<u8>,
}

/// The limits of a scope.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bounds {
    pub(crate) concurrency: Option<u32>,
    pub(crate) rate: Option<Rate>,
    pub(crate) depth: Option<u32>,
}

/// A live worker of this version has run a task with this name in this queue, so its limits must apply there.
pub(crate) type Witness = (Version, Queue, String);

/// Follows the events of all tasks, and compares them with the limits.
#[derive(Default)]
pub(crate) struct LimitMonitor {
    /// What the operator has set.
    pub(crate) overrides: BTreeMap<Scope, Bounds>,
    /// The limits that the operator has set for a task name.
    pub(crate) named_overrides: BTreeMap<(Queue, &'static str), Bounds>,
    pub(crate) paused_groups: BTreeSet<(Queue, u8)>,
    running: BTreeMap<TaskId, Vec<Scope>>,
    backlog: BTreeSet<TaskId>,
    /// The times of the starts since the rates of a scope last changed, in milliseconds.
    starts: BTreeMap<Scope, (Vec<Rate>, Vec<i64>)>,
    /// Up to this time, in milliseconds, an event does not say when it happened.
    times_stand_still_until: Option<i64>,
}

impl LimitMonitor {
    /// Called when the clock was set back.
    pub(crate) fn forget_starts(&mut self) {
        self.starts.clear();
    }

    /// Called before the clock is set back from `now`, if the times of events then stand still.
    pub(crate) fn distrust_times_until(&mut self, now: Timestamp) {
        self.times_stand_still_until = self.times_stand_still_until.max(Some(now.as_millis()));
    }

    /// Checks the next event of a task. The `witnesses` were alive before and after it.
    pub(crate) fn check(&mut self, run: &Run, witnesses: &BTreeSet<Witness>, id: &TaskId, event: &Event) {
        let mut ledger = run.ledger();
        let mut problems = Vec::new();
        match event.kind {
            EventKind::DuplicateAbsorbed => {}
            EventKind::Started => {
                self.backlog.remove(id);
                let scopes = scopes_of(run, &ledger, id);
                self.running.insert(id.clone(), scopes.clone());
                for scope in scopes {
                    let bounds = self.bounds(run, &ledger, witnesses, id, &scope);
                    problems.extend(self.check_start(scope, &bounds, event.at.as_millis()));
                }
            }
            _ if event.is_end() => {
                self.running.remove(id);
                self.backlog.remove(id);
            }
            _ => {
                problems.extend(self.check_depth(run, &ledger, witnesses, id, event));
                self.running.remove(id);
                self.backlog.insert(id.clone());
            }
        }
        let violations = problems.iter().map(|problem| Violation::new(Promise::LimitsHold, format!("{id}: {problem}")));
        ledger.violations.extend(violations);
    }

    fn check_start(&mut self, scope: Scope, bounds: &[Bounds], now: i64) -> Option<String> {
        if scope.group.is_some_and(|group| self.paused_groups.contains(&(scope.queue, group))) {
            return Some(format!("{scope:?} is paused"));
        }
        let running = self.running.values().filter(|scopes| scopes.contains(&scope)).count();
        if bounds.iter().any(|bounds| bounds.concurrency.is_some_and(|limit| running > limit as usize)) {
            return Some(format!("{running} tasks run in {scope:?}"));
        }
        if self.times_stand_still_until.is_some_and(|until| now <= until) {
            return None;
        }
        let rates: Vec<_> = bounds.iter().filter_map(|bounds| bounds.rate).collect();
        let (earlier_rates, times) = self.starts.entry(scope.clone()).or_default();
        if *earlier_rates != rates {
            (*earlier_rates, *times) = (rates.clone(), Vec::new());
        }
        times.push(now);
        let exceeded = rates.into_iter().find(|rate| exceeds(*rate, times))?;
        Some(format!("the starts in {scope:?} exceed {exceeded}: {times:?}"))
    }

    fn check_depth(
        &self,
        run: &Run,
        ledger: &Ledger,
        witnesses: &BTreeSet<Witness>,
        id: &TaskId,
        event: &Event,
    ) -> Option<String> {
        let is_first_event = ledger.tasks[id].events[0].number == event.number;
        if !is_first_event || !ledger.tasks[id].is_created_directly {
            return None;
        }
        let scope = Scope { queue: Queue::of(id), function: None, group: None };
        let limit = self.bounds(run, ledger, witnesses, id, &scope).iter().filter_map(|bounds| bounds.depth).min()?;
        let depth = self.backlog.iter().filter(|other| other.queue() == id.queue()).count();
        (depth >= limit as usize).then(|| format!("it was accepted at a depth of {depth}"))
    }

    /// Returns the limits of a scope: the operator's, and for the other kinds those of each version that is known to be
    /// live.
    fn bounds(
        &self,
        run: &Run,
        ledger: &Ledger,
        witnesses: &BTreeSet<Witness>,
        id: &TaskId,
        scope: &Scope,
    ) -> Vec<Bounds> {
        let mut declared: Vec<_> = witnesses.iter().filter_map(|witness| declared(run, witness, scope)).collect();
        if let (&[&version], Some(name)) = (&Vec::from_iter(&ledger.started_versions)[..], &ledger.tasks[id].name) {
            // No other version can have started the task. A depth limit applies only once a worker has declared it.
            let own = self::declared(run, &(version, scope.queue, name.clone()), scope);
            // In another queue than its own, the first claim of a task is released before it runs.
            let task = function_named(name).and_then(|function| run.program(version).task(function));
            let is_stray = scope.function.is_some() && task.is_some_and(|task| task.def.queue != scope.queue.name());
            declared.extend(own.filter(|_| !is_stray).map(|bounds| Bounds { depth: None, ..bounds }));
        }
        // An operator's limit for a group counts all functions together only while the queue has group limits.
        if scope.function.is_none() && scope.group.is_some() && declared.is_empty() {
            return Vec::new();
        }
        let mut set = Vec::new();
        let mut replace = |bounds: &Bounds, applies: bool| {
            for declared in &mut declared {
                declared.concurrency.take_if(|_| bounds.concurrency.is_some());
                declared.rate.take_if(|_| bounds.rate.is_some());
                declared.depth.take_if(|_| bounds.depth.is_some());
            }
            set.extend(applies.then_some(*bounds));
        };
        if scope.function.is_some() && scope.group.is_none() {
            let of_function =
                |(queue, name): &(Queue, &str)| *queue == scope.queue && function_named(name) == scope.function;
            for (key, bounds) in self.named_overrides.iter().filter(|(key, _)| of_function(key)) {
                replace(bounds, !run.scenario.renames(function_named(key.1)));
            }
        } else if let Some(bounds) = self.overrides.get(&Scope { function: None, ..*scope }) {
            // An operator's limit for a group counts whole batches.
            let batch_size = scope.function.and_then(|function| run.batch_size_of(function)).unwrap_or(1);
            let concurrency = bounds.concurrency.map(|limit| limit * batch_size);
            replace(&Bounds { concurrency, ..*bounds }, !run.scenario.renames(scope.function));
        }
        let mut all = [declared, set].concat();
        let [is_shared, will_be_shared] =
            [Version::V1, Version::V2].map(|version| run.scenario.shared_limits(version, scope.queue).is_some());
        if scope.function.is_some() && scope.group.is_some() && is_shared != will_be_shared {
            // The queue's rate and a function's rate are different limits, and each has its own burst.
            all.iter_mut().for_each(|bounds| bounds.rate = None);
        }
        all
    }
}

/// Returns the scopes in which a running task counts.
fn scopes_of(run: &Run, ledger: &Ledger, id: &TaskId) -> Vec<Scope> {
    let (queue, task) = (Queue::of(id), &ledger.tasks[id]);
    let Some(name) = &task.name else { return Vec::new() };
    let function = function_named(name);
    // Resumptions count towards no limit.
    if function.is_some_and(|id| run.versions_of(id).any(Function::is_workflow)) {
        return Vec::new();
    }
    let mut scopes = vec![Scope { queue, function: None, group: None }];
    if function.is_some() {
        scopes.push(Scope { queue, function, group: None });
        if let group @ Some(_) = run.fixed_group_of(ledger, id) {
            scopes.extend([Scope { queue, function, group }, Scope { queue, function: None, group }]);
        }
    }
    scopes
}

/// Returns the limits that a witness declares for a scope.
fn declared(run: &Run, (version, queue, name): &Witness, scope: &Scope) -> Option<Bounds> {
    let program = run.program(*version);
    if *queue != scope.queue {
        return None;
    }
    let Some(function) = scope.function else {
        let mut in_queue = program.tasks.iter().filter(|task| task.function.queue() == *queue);
        let limits = in_queue.find_map(|task| task.def.queue_limits)?;
        if scope.group.is_some() {
            let GroupLimits { concurrency, rate, .. } = limits.groups;
            return limits.groups.has_any().then_some(Bounds { concurrency, rate, depth: None });
        }
        return Some(Bounds { concurrency: limits.concurrency, rate: limits.rate, depth: limits.max_depth });
    };
    let def = program.task(function)?.def;
    if run.scenario.renames(Some(function)) || def.queue != queue.name() && function_named(name) != Some(function) {
        return None;
    }
    // A stray gets the group limits of the queue that it is in.
    let has_group_limits = |version| run.scenario.shared_limits(version, *queue).is_some();
    if scope.group.is_some()
        && def.queue != queue.name()
        && [Version::V1, Version::V2].into_iter().any(has_group_limits)
    {
        return None;
    }
    let (concurrency, rate) =
        if scope.group.is_some() { (def.group_concurrency, def.group_rate) } else { (def.concurrency, def.rate) };
    // A worker collects the next batch while one is running.
    let in_batches = def.batch.and_then(|batch| Some((batch.concurrency? + 1) * batch.size));
    let concurrency = concurrency.or(in_batches.filter(|_| scope.group.is_none()));
    Some(Bounds { concurrency, rate: rate.map(|rate| def.burst.map_or(rate, |burst| rate.burst(burst))), depth: None })
}

/// Returns true if a period that ends with the last start has more starts than its length and the burst permit.
fn exceeds(rate: Rate, times: &[i64]) -> bool {
    let [starts, seconds, burst] = rate.parts().map(i64::from);
    let now = times[times.len() - 1];
    (1..).zip(times.iter().rev()).any(|(count, since)| (count - burst) * seconds * 1000 > (now - since + 1) * starts)
}

#[test]
fn a_rate_is_checked_again_when_the_clock_has_caught_up() {
    let mut monitor = LimitMonitor::default();
    monitor.distrust_times_until(Timestamp::from_millis(1000));
    let scope = Scope { queue: Queue::ALL[0], function: None, group: None };
    let bounds = [Bounds { rate: Some(Rate::per_second(1)), ..Bounds::default() }];
    let is_excess = [1000, 1000, 1001, 1002].map(|at| monitor.check_start(scope.clone(), &bounds, at).is_some());
    assert_eq!(is_excess, [false, false, false, true]);
}
