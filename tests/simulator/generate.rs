//! Generates a scenario from a seed.
//!
//! Each seed leaves out a random third of the alternatives of every choice. The features that remain meet each other
//! more often than they would if all were equally likely (Groce et al., "Swarm Testing", ISSTA 2012).

use std::collections::BTreeMap;

use fastrand::Rng;

use crate::platform::{LONG_WAIT, VERY_LONG_WAIT};
use crate::scenario::vocabulary::*;
use crate::scenario::{
    Action, Amendment, Behaviour, CallOption, Change, Command, Effect, FunctionId, Kind, Limit, Operation, Queue,
    Request, Selection, Setting, Slot, Target, TaskOption, Verb, Version,
};

const HOUR: u64 = 3600;

/// Evaluates one of the expressions, chosen by weight. The name identifies the choice, and its first alternative is
/// never left out.
macro_rules! one_of {
    ($generator:expr, $name:literal: $($weight:expr => $value:expr),+ $(,)?) => {{
        let chosen = $generator.choose($name, &[$($weight),+]);
        let mut index = 0..;
        $(if index.next() == Some(chosen) { $value } else)+ { unreachable!() }
    }};
}

/// Returns the scenario of a seed.
pub(crate) fn scenario(seed: u64) -> Scenario {
    let mut generator = Generator::new(seed);
    generator.add_functions();
    generator.add_changes();
    generator.add_script();
    generator.scenario
}

/// Returns the scenario of a seed, with about half of its work moved into transactions. It needs a Postgres store.
#[cfg_attr(not(feature = "standard"), allow(dead_code, reason = "the basic tier has no Postgres"))]
pub(crate) fn scenario_with_transactions(seed: u64) -> Scenario {
    let scenario = if seed.is_multiple_of(5) { saga_scenario(seed) } else { scenario(seed) };
    let mut generator = Generator { scenario, ..Generator::new(!seed) };
    generator.add_transactions();
    generator.scenario
}

/// Returns a scenario in which function 0 is a saga, and the script is mostly about it.
pub(crate) fn saga_scenario(seed: u64) -> Scenario {
    let mut generator = Generator::new(seed);
    generator.add_sagas();
    generator.add_changes();
    generator.add_saga_script();
    generator.scenario
}

/// Returns the scenario of a seed, with inline steps among the other commands of its workflows.
pub(crate) fn scenario_with_inline_steps(seed: u64) -> Scenario {
    let mut scenario = if seed.is_multiple_of(3) { scenario(seed) } else { saga_scenario(seed) };
    let mut generator = Generator::new(!seed);
    for function in &mut scenario.functions {
        if let Workflow(commands) = &mut function.kind {
            generator.add_inline_steps(commands);
        }
    }
    if seed % 4 == 1 {
        scenario.changes.push(QueueInlineStepsIn(generator.pick(&[V1, V2])));
    }
    scenario
}

struct Generator {
    rng: Rng,
    /// For each choice: which alternatives this seed leaves out.
    left_out: BTreeMap<&'static str, Vec<bool>>,
    scenario: Scenario,
}

/// Choices.
impl Generator {
    fn new(seed: u64) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            left_out: BTreeMap::new(),
            scenario: Scenario { seed, ..Scenario::new([], []) },
        }
    }

    fn choose(&mut self, name: &'static str, weights: &[u32]) -> usize {
        let leave_out = || (0..weights.len()).map(|index| index > 0 && self.rng.u8(..3) == 0).collect();
        let left_out = self.left_out.entry(name).or_insert_with(leave_out);
        let weights =
            weights.iter().zip(&*left_out).map(|(&weight, &is_left_out)| if is_left_out { 0 } else { weight });
        let mut ticket = self.rng.u32(..weights.clone().sum::<u32>());
        let mut is_drawn = |weight| ticket.checked_sub(weight).map(|rest| ticket = rest).is_none();
        weights.into_iter().position(&mut is_drawn).unwrap()
    }

    /// Returns the weight of an alternative that makes a run much longer.
    fn rarely(&mut self) -> u32 {
        u32::from(self.rng.u8(..4) == 0)
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.rng.usize(..values.len())]
    }

    fn several<T>(&mut self, count: std::ops::RangeInclusive<usize>, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.rng.usize(count)).map(|_| item(self)).collect()
    }

    fn queue(&mut self) -> Queue {
        self.pick(&Queue::ALL)
    }

    /// Returns one of the functions so far.
    fn function(&mut self) -> FunctionId {
        self.scenario.functions[self.rng.usize(..self.scenario.functions.len())].id
    }
}

/// The application.
impl Generator {
    /// Begins with the highest id, so that each function can call those that already exist.
    fn add_functions(&mut self) {
        for id in (0..self.rng.u8(1..=4)).rev() {
            let can_call = u32::from(!self.scenario.functions.is_empty());
            let kind = one_of!(self, "kind":
                4 => Async(Vec::new()),
                1 => Plain,
                1 => Batch,
                2 * can_call => Async(self.several(1..=2, Self::call)),
                10 * can_call => Workflow(self.commands(2)),
                3 * can_call => Workflow(self.saga()),
                2 => Workflow(vec![Listen(self.pick(&[30, 200, 1200]))]),
            );
            self.add_function(id, kind);
        }
        if self.rng.u8(..6) == 0 {
            self.share_groups();
        }
    }

    /// Gives a queue group limits, and as many functions as possible a group.
    fn share_groups(&mut self) {
        let last = self.scenario.functions.len() - 1;
        let groups = (0..=last).map(|index| (index, Grouped));
        for (index, option) in [(last, self.shared_limits())].into_iter().chain(groups) {
            self.scenario.functions[index].options.push(option);
            if !self.scenario.is_valid() {
                self.scenario.functions[index].options.pop();
            }
        }
    }

    fn shared_limits(&mut self) -> TaskOption {
        self.pick(&[SharesGroups(Some(1), None), SharesGroups(Some(2), Some(60)), SharesGroups(None, Some(1))])
    }

    fn add_sagas(&mut self) {
        // At least one function can be a step, and has no key that would make most steps fail.
        self.scenario.functions.push(task(3, []));
        self.add_function(2, Async(Vec::new()));
        if self.rng.bool() {
            let child = self.several(1..=2, Self::saga_command);
            self.add_function(1, Workflow(child));
        }
        let saga = self.saga();
        self.add_function(0, Workflow(saga));
        let mut with_deadline = self.scenario.functions[0].clone();
        with_deadline.options.push(Timeout(1));
        if with_deadline.is_permitted() && self.rng.u8(..3) == 0 {
            self.scenario.functions[0] = with_deadline;
        }
    }

    fn add_function(&mut self, id: FunctionId, kind: Kind) {
        let function = self.with_options(Function { id, options: Vec::new(), kind });
        self.scenario.functions.insert(0, function);
        if !self.scenario.is_valid() {
            self.scenario.functions[0].options.clear();
        }
    }

    /// Adds options that the macro permits together.
    fn with_options(&mut self, mut function: Function) -> Function {
        for _ in 0..self.rng.u8(..6) {
            let mut extended = function.clone();
            let option = self.task_option();
            let needs_group = matches!(option, GroupConcurrency(_) | GroupRatePerMinute(_) | Ordered { .. });
            if needs_group && !extended.options.contains(&Grouped) {
                extended.options.push(Grouped);
            }
            extended.options.push(option);
            if extended.is_permitted() {
                function = extended;
            }
        }
        function
    }

    fn task_option(&mut self) -> TaskOption {
        one_of!(self, "task option":
            12 => self.overridable_option(),
            1 => FixedBackoff(self.pick(&[1, 60])),
            1 => LinearBackoff(self.pick(&[1, 60])),
            1 => DefaultRetries,
            3 => OnFailure,
            4 => Concurrency(self.pick(&[1, 2])),
            2 => RatePerMinute(self.pick(&[1, 60])),
            1 => Burst(3),
            3 => Grouped,
            1 => GroupConcurrency(self.pick(&[1, 2])),
            1 => GroupRatePerMinute(self.pick(&[1, 60])),
            7 => Ordered { holds: self.rng.bool() },
            6 => IdempotencyKey { keep: self.pick(&[5, HOUR]) },
            10 => Unique(self.pick(&[Latest, Latest, Latest, Finished, Finished, Period(5)])),
            1 => MaxCrashes(self.pick(&[1, 2])),
            1 => DeclaresQueue,
            1 => self.shared_limits(),
            4 => SingleBatch,
            2 => Debounce(self.pick(&[1, 10])),
            2 => Scheduled(self.schedule()),
        )
    }

    /// Returns an option that a call can have, too.
    fn overridable_option(&mut self) -> TaskOption {
        one_of!(self, "overridable option":
            3 => InQueue(High),
            2 => Priority(self.pick(&[0, 6, 9])),
            3 => MaxAttempts(self.pick(&[1, 2, 3])),
            1 => Timeout(self.pick(&[1, 5])),
            2 => Ttl(self.pick(&[1, 5, 600])),
            3 => Retention(self.pick(&[0, 1, 2 * HOUR])),
            1 => NoDeadLetter,
        )
    }

    fn schedule(&mut self) -> Schedule {
        let missed = self.pick(&[SkipAll, RunOnce, RunAll, EachPeriod]);
        // Making up for every run of a short interval after a long pause would create thousands of tasks.
        let every = if matches!(missed, RunAll | EachPeriod) {
            self.pick(&[Some(HOUR), None])
        } else {
            self.pick(&[Some(5), Some(HOUR), None])
        };
        Schedule { every, missed, may_overlap: self.rng.bool() }
    }

    fn call(&mut self) -> Call {
        let option = |this: &mut Self| -> CallOption {
            one_of!(this, "call option":
                12 => Does(this.behaviour()),
                3 => Key(this.pick(&[1, 2])),
                2 => Group(this.pick(&[1, 2])),
                1 => OwnArguments,
                1 => Padded,
                2 => Replace,
                2 => WithSecret(this.pick(&[0, 1])),
                2 => Many(this.pick(&[0, 2, 3])),
                2 => Delay(this.pick(&[1, 10, HOUR])),
                1 => At(this.pick(&[1, 10])),
                2 => With(this.overridable_option()),
                1 => Named,
            )
        };
        Call(self.function(), self.several(0..=2, option))
    }

    fn behaviour(&mut self) -> Behaviour {
        let rarely = self.rarely();
        one_of!(self, "behaviour":
            8 => Work(self.pick(&[20, 500, 3000])),
            1 => Hang(self.pick(&[3, 35])),
            1 => CheckpointOnce,
            1 => Guarded,
            3 => FailOnce,
            1 => FailAlways,
            6 => FailPermanently,
            6 => FailPermanentlyOnce,
            1 => GuardedFailOnce,
            1 => ReturnTooMuch,
            1 => PanicOnce,
            1 => SnoozeOnce,
            1 => RetryLaterOnce,
            1 => RateLimitedOnce,
            1 => CrashOnce,
            rarely => CrashAlways,
            1 => DropItself,
        )
    }

    fn commands(&mut self, depth: u32) -> Vec<Command> {
        self.several(1..=if depth == 2 { 3 } else { 2 }, |this| this.command(depth))
    }

    fn command(&mut self, depth: u32) -> Command {
        let nests = u32::from(depth > 0);
        let rarely = self.rarely();
        one_of!(self, "command":
            12 => self.step(),
            16 => self.saga_command(),
            1 => Progress,
            6 => Detach(self.call()),
            3 => Sleep(self.pick(&[1, 5, HOUR])),
            2 => Receive(self.pick(&[0, 1])),
            1 => Fail,
            1 => GiveUp,
            1 => NextRound,
            rarely => Panic,
            2 * nests => Join(self.commands(depth - 1), self.commands(depth - 1)),
            3 * nests => Race(self.commands(depth - 1), self.commands(depth - 1)),
            2 * nests => UnbiasedRace(self.commands(depth - 1), self.commands(depth - 1)),
            3 * nests => Repeat(2, self.commands(depth - 1)),
            3 * nests => Try(self.commands(depth - 1), self.commands(depth - 1)),
            // An order that is refunded because it cannot be shipped.
            3 * nests => Try(vec![self.failing_step()], vec![self.command(0), Fail]),
            nests => Patched(self.several(0..=2, Self::step)),
            // Any timer of the old version matches this one.
            nests => Patched(vec![Sleep(5)]),
            nests => PatchDeprecated(self.commands(0)),
            nests => PatchRemoved(self.commands(0)),
            nests => Unguarded(self.commands(0)),
        )
    }

    fn saga_command(&mut self) -> Command {
        let (call, cleanup) = match (self.step(), self.step()) {
            (Step(call), Step(cleanup)) => (call, cleanup),
            (other, _) => return other,
        };
        one_of!(self, "saga command":
            4 => Compensated(call, cleanup),
            3 => CompensatedWith(call, cleanup),
            3 => Pivot(call),
            1 => Compensate(cleanup),
            2 => Finally(cleanup),
        )
    }

    /// Returns a workflow that has several things to undo when it fails or waits.
    fn saga(&mut self) -> Vec<Command> {
        let mut commands = self.several(1..=3, |this| {
            one_of!(this, "part of a saga":
                4 => this.saga_command(),
                1 => Join(vec![this.saga_command()], vec![this.saga_command()]),
                1 => Race(vec![this.saga_command()], vec![this.saga_command()]),
                1 => Race(vec![this.saga_command()], vec![Sleep(1), this.command(0)]),
            )
        });
        commands.push(self.command(1));
        commands.push(one_of!(self, "end of a saga":
            2 => self.failing_step(),
            2 => Sleep(5),
            1 => NextRound,
            1 => GiveUp,
            1 => Listen(200),
        ));
        commands
    }

    fn add_inline_steps(&mut self, commands: &mut Vec<Command>) {
        for mut command in std::mem::take(commands) {
            match &mut command {
                Join(one, other) | Race(one, other) | UnbiasedRace(one, other) | Try(one, other) => {
                    self.add_inline_steps(one);
                    self.add_inline_steps(other);
                }
                Repeat(_, body) | Patched(body) => self.add_inline_steps(body),
                _ => {}
            }
            commands.extend(one_of!(self, "inline steps":
                4 => vec![self.inline_step(), command],
                3 => vec![command],
                2 => vec![self.inline_step(), self.inline_step(), command],
                2 => vec![Join(vec![self.inline_step(), self.inline_step()], vec![command])],
                1 => vec![Race(vec![self.inline_step()], vec![Sleep(1)]), command],
                1 => vec![self.inline_step()],
            ));
        }
    }

    fn inline_step(&mut self) -> Command {
        let behaviour = one_of!(self, "inline behaviour":
            8 => Work(self.pick(&[0, 0, 30, 1500])),
            3 => CrashOnce,
            2 => FailOnce,
            // An inline step has no checkpoint.
            4 => Some(self.behaviour()).filter(|chosen| *chosen != CheckpointOnce).unwrap_or(SnoozeOnce),
        );
        Inline(behaviour, self.pick(&[1, 1, 1, 3]))
    }

    fn step(&mut self) -> Command {
        let call = self.call();
        self.step_of(call)
    }

    fn failing_step(&mut self) -> Command {
        let call = Call(self.function(), vec![Does(FailPermanentlyOnce)]);
        self.step_of(call)
    }

    /// Returns a step, or a detached task if the function cannot be a step.
    fn step_of(&self, call: Call) -> Command {
        let mut functions = self.scenario.functions.iter();
        if functions.any(|function| function.id == call.0 && function.can_be_step()) {
            Step(call)
        } else {
            Detach(call)
        }
    }

    fn add_changes(&mut self) {
        for _ in 0..self.rng.u8(..3) {
            let change = self.change();
            self.scenario.changes.push(change);
            if !self.scenario.is_valid() {
                self.scenario.changes.pop();
            }
        }
    }

    fn change(&mut self) -> Change {
        let index = self.rng.usize(..self.scenario.functions.len());
        let mut function = self.scenario.functions[index].clone();
        let id = function.id;
        one_of!(self, "change":
            5 => {
                function.options.retain(|_| self.rng.u8(..3) > 0);
                NewOptions(id, self.with_options(function).options)
            },
            3 => Rename { function: id, with_alias: true },
            1 => Rename { function: id, with_alias: false },
            1 => Add(id),
            1 => Remove(id),
            1 => AddArgument(id),
            1 => RenameFailureHandlers,
            1 => DoubleTimers,
        )
    }
}

/// The script.
impl Generator {
    fn add_script(&mut self) {
        let mut script = Vec::new();
        for slot in 0..self.pick(&[0, 1, 1, 1, 2, 2]) {
            script.push(self.start(slot, V1));
        }
        script.extend(self.several(1..=3, |this| Enqueue(this.call())));
        for _ in 0..self.rng.u8(4..=16) {
            script.extend(self.episode());
            if self.rng.u8(..5) < 2 {
                script.push(Wait(self.pick(&[1, 3, 8, 30, 30, 200, 1200, 1200, 4000])));
            }
        }
        self.scenario.script = script;
    }

    fn add_saga_script(&mut self) {
        let mut script = vec![self.start(0, V1), Enqueue(call(0))];
        for _ in 0..self.rng.u8(2..=6) {
            let longest = self.pick(&[30, 150, 1500]);
            script.push(Wait(self.rng.u64(..longest)));
            if self.rng.u8(..6) == 0 {
                script.extend(self.downtime(V1));
                continue;
            }
            let target = self.pick(&[Fitting(0), Fitting(0), Fitting(1)]);
            script.push(one_of!(self, "saga action":
                4 => Operate(One(Cancel, target)),
                3 => Operate(self.requeue(target)),
                3 => Insist(self.requeue(target)),
                1 => Operate(ForceCancel(target)),
                1 => Enqueue(call(0)),
                4 => self.action(),
            ));
        }
        self.scenario.script = script;
    }

    /// Returns one action, or several that need each other to have an effect and would rarely meet by chance.
    fn episode(&mut self) -> Vec<Action> {
        let call = self.call();
        // The first function is the most likely to be a workflow.
        let top = Call(0, call.1.clone());
        let wait = Wait(self.pick(&[30, 200, 1200]));
        let target = Fitting(self.rng.usize(..3));
        one_of!(self, "episode":
            30 => vec![self.action()],
            2 => vec![Enqueue(top.clone()), wait.clone(), Enqueue(top), wait, Operate(One(Cancel, target))],
            2 => vec![Enqueue(top), wait.clone(), Operate(self.requeue(target)), wait],
            1 => vec![Enqueue(top), wait.clone(), Operate(One(Cancel, target)), wait, Operate(self.requeue(target))],
            2 => vec![Enqueue(top), wait.clone(), Insist(self.requeue(target)), wait],
            1 => vec![Enqueue(top), wait.clone(), Operate(One(Cancel, target)), wait, Insist(self.requeue(target))],
            // Signals meet timers.
            4 => {
                let send = Send { workflow: target, signal: 0 };
                vec![Enqueue(call), wait, send.clone(), Pause(self.pick(&[0, 2])), send]
            },
            1 => vec![Enqueue(top), SendMistyped(target), wait.clone(), Operate(One(DropSignals, target)), wait],
            1 => vec![Enqueue(top), Wait(self.rng.u64(..20)), self.start(0, V2), wait],
            2 => [self.several(2..=4, Self::backlog), vec![wait]].concat(),
            1 => vec![
                self.backlog(),
                Operate(self.group_operation()),
                self.backlog(),
                wait,
                Operate(self.group_operation())
            ],
            3 => {
                let (one, all) = (One(self.amend(), target), Bulk(self.amend(), self.selection()));
                vec![Enqueue(call), self.backlog(), Operate(one), Wait(self.rng.u64(..40)), Operate(all), wait]
            },
            // A canary.
            1 => vec![self.start(1, V2), wait.clone(), self.backlog(), wait.clone(), Stop(1), wait],
            1 => {
                let mut outage = vec![ServiceOutage];
                for _ in 0..3 {
                    outage.extend([self.action(), Wait(4000), Pause(self.pick(&[5, 90, HOUR]))]);
                }
                [outage, vec![Heal, wait]].concat()
            },
            // A schedule meets an outage.
            1 => {
                let mut outage = vec![Operate(AddSchedule(call, self.schedule())), ServiceOutage];
                outage.extend(self.several(4..=8, |_| Wait(4000)));
                [outage, vec![Heal, wait]].concat()
            },
            // A direct call overtakes a row during an outage of the relays.
            3 => {
                let merging = self.scenario.functions.iter().find(|function| function.merges_calls());
                let call = Call(merging.map_or(call.0, |function| function.id), call.1);
                let without_relay = vec![Kill(1), Start(0, V1, vec![NoRelay]), wait.clone()];
                let calls = vec![Commit(vec![call.clone()]), Enqueue(call), wait.clone(), self.action()];
                [without_relay, calls, vec![Pause(self.pick(&[0, 90, 5 * HOUR])), self.start(0, V1), wait]].concat()
            },
            // A schedule is edited while its run is due.
            1 => {
                let (old, new) = (self.schedule(), self.schedule());
                let edit = Operate(SetSchedule(self.call(), self.pick(&[old, old, new])));
                vec![Operate(SetSchedule(call, old)), wait.clone(), Pause(self.pick(&[5, 2 * HOUR])), edit, wait]
            },
            // The next version has other options.
            1 => [vec![wait.clone()], self.downtime(V2), vec![wait]].concat(),
            2 => {
                let version = self.pick(&[V1, V1, V2]);
                let with_deadline = Call(0, [call.1, vec![With(Timeout(self.pick(&[1, 5])))]].concat());
                [vec![Enqueue(with_deadline), Wait(self.rng.u64(..60))], self.downtime(version), vec![wait]].concat()
            },
            1 => {
                let large = Enqueue(Call(call.0, [call.1, vec![Padded]].concat()));
                let long = Wait(VERY_LONG_WAIT.as_secs() * 1000);
                vec![LoseLargeReplies(0), large, wait, self.start(1, V1), long, self.action(), Heal]
            },
            1 => {
                let add = Operate(AddSchedule(call, self.schedule()));
                vec![add, wait.clone(), Operate(PauseSchedule(0)), Pause(90), Operate(ResumeSchedule(0)), wait]
            },
        )
    }

    /// Stops all workers, lets deadlines and runs of schedules pass, and starts a new worker.
    fn downtime(&mut self, version: Version) -> Vec<Action> {
        let stop = if self.rng.bool() { vec![Stop(0), Stop(1), Wait(30)] } else { vec![Kill(0), Kill(1)] };
        [stop, vec![Pause(self.pick(&[2, 90, 2 * HOUR])), self.start(0, version)]].concat()
    }

    fn group_operation(&mut self) -> Operation {
        let (queue, group) = (self.queue(), self.pick(&[0, 1]));
        one_of!(self, "group operation":
            2 => PauseGroup(queue, group),
            1 => ResumeGroup(queue, group),
            3 => LimitGroup(queue, group, self.pick(&[None, Some(1), Some(2)]), self.pick(&[None, None, Some(60)])),
        )
    }

    /// Enqueues tasks that have to compete for workers and limits.
    fn backlog(&mut self) -> Action {
        let (priority, group) = (With(Priority(self.pick(&[0, 5, 5, 9]))), Group(self.pick(&[0, 1])));
        Enqueue(Call(self.function(), vec![Many(3), Does(Work(500)), priority, group]))
    }

    fn requeue(&mut self, target: Target) -> Operation {
        one_of!(self, "requeue":
            3 => One(Requeue, target),
            2 => Restart(target),
            1 => RequeueAndCancel(target),
            2 => SkipFailed(target),
            1 => RequeueSucceeded(target),
            2 => Correct(target),
        )
    }

    fn start(&mut self, slot: Slot, version: Version) -> Action {
        let setting = |this: &mut Self| -> Setting {
            one_of!(this, "setting":
                3 => Slots(this.pick(&[1, 2])),
                2 => OwnSlots(this.queue(), this.pick(&[1, 2])),
                3 => NoCache,
                1 => Weighted,
                1 => OnlyQueue(this.queue()),
                1 => NoRelay,
                1 => PruneEarly,
                1 => FailUnknownTasks,
            )
        };
        Start(slot, version, self.several(0..=2, setting))
    }

    fn action(&mut self) -> Action {
        let slot = self.pick(&[0, 0, 1]);
        one_of!(self, "action":
            24 => Enqueue(self.call()),
            8 => Commit(self.several(1..=3, Self::call)),
            4 => Send { workflow: self.target(), signal: self.pick(&[0, 1]) },
            2 => SendByKey,
            2 => SendMistyped(self.target()),
            16 => Operate(self.operation()),
            12 => Operate(self.task_operation()),
            4 => Insist(self.task_operation()),
            1 => Wait(LONG_WAIT.as_secs() * 1000),
            4 => Pause(self.pick(&[90, 2 * HOUR, 25 * HOUR])),
            1 => SetClockBack(self.pick(&[2, 60])),
            4 => self.start(slot, V1),
            8 => self.start(slot, V2),
            2 => Stop(slot),
            3 => Kill(slot),
            2 => Freeze(slot),
            2 => Disconnect { slot, refuses: self.rng.bool() },
            3 => Heal,
            5 => LoseReply(slot, self.pick(&[
                Claim, Claim, Settle, Settle, Renew, Advance, Advance, CancelSteps,
                ReadHistory, Relay, Report, Once, RunSchedule,
                MayStart,
            ])),
            1 => LoseProducerReply,
            1 => LoseLargeReplies(slot),
            1 => Reject { slot, all: self.rng.bool() },
        )
    }

    fn target(&mut self) -> Target {
        let number = self.rng.usize(..6);
        if self.rng.u8(..6) == 0 { Any(number) } else { Fitting(number) }
    }

    fn verb(&mut self) -> Verb {
        one_of!(self, "verb":
            5 => Cancel, 2 => RunNow, 3 => self.amend(), 5 => Requeue, 1 => Discard, 1 => Purge, 1 => DropSignals
        )
    }

    fn amend(&mut self) -> Verb {
        Amend(self.amendment())
    }

    fn amendment(&mut self) -> Amendment {
        one_of!(self, "amendment":
            1 => Reprioritize(self.pick(&[0, 5, 9])),
            1 => Postpone(self.pick(&[0, 3, 77])),
            1 => AllowAttempts(self.pick(&[1, 2, 4])),
            1 => KeepLonger(self.pick(&[30, 7200])),
        )
    }

    fn task_operation(&mut self) -> Operation {
        let target = self.target();
        one_of!(self, "task operation":
            10 => One(self.verb(), target),
            5 => Bulk(self.verb(), self.selection()),
            1 => ForceCancel(target),
            7 => self.requeue(target),
        )
    }

    fn operation(&mut self) -> Operation {
        let number = self.rng.usize(..3);
        one_of!(self, "operation":
            8 => self.task_operation(),
            3 => PauseQueue(self.queue()),
            2 => ResumeQueue(self.queue()),
            5 => SetLimit(self.queue(), self.limit()),
            2 => self.group_operation(),
            2 => Prune(self.queue()),
            2 => PurgeQueue(self.queue()),
            2 => AddSchedule(self.call(), self.schedule()),
            1 => ChangeSchedule(self.call(), self.schedule()),
            1 => SetSchedule(self.call(), self.schedule()),
            1 => PauseSchedule(number),
            1 => ResumeSchedule(number),
            1 => RunScheduleNow(number),
            1 => BackfillSchedule(number),
            1 => RemoveSchedule(number),
            2 => Look(self.target()),
        )
    }

    fn selection(&mut self) -> Selection {
        one_of!(self, "selection":
            3 => Everything,
            1 => OfQueue(self.queue()),
            2 => OfFunction(self.function()),
            1 => OfGroup(self.pick(&[0, 1])),
            3 => OfStatus(self.rng.usize(..5)),
        )
    }

    fn limit(&mut self) -> Limit {
        one_of!(self, "limit":
            2 => Depth(self.pick(&[1, 3])),
            2 => QueueConcurrency(self.pick(&[0, 1])),
            1 => QueueRatePerMinute(self.pick(&[1, 60])),
            2 => TaskConcurrency(self.function(), self.pick(&[0, 1])),
            1 => TaskRatePerMinute(self.function(), self.pick(&[1, 60])),
            2 => NoLimits,
        )
    }
}

/// Transactions.
impl Generator {
    fn add_transactions(&mut self) {
        for function in &mut self.scenario.functions {
            if matches!(function.kind, Async(_)) && self.rng.u8(..3) > 0 {
                function.options.push(Transactional);
            }
        }
        for action in std::mem::take(&mut self.scenario.script) {
            let requests = match &action {
                _ if self.rng.bool() => None,
                Enqueue(call) => Some(vec![Submit(call.clone())]),
                Commit(calls) => Some(calls.iter().cloned().map(Submit).collect()),
                &Send { workflow, signal, .. } => Some(vec![self.act(Notify(signal), Some(workflow))]),
                &Operate(One(Cancel, target)) => Some(vec![self.act(Withdraw, Some(target))]),
                &Operate(One(Amend(amendment), target)) => Some(vec![self.act(Adjust(amendment), Some(target))]),
                _ => None,
            };
            let action = requests.map_or(action, |requests| self.transaction(requests));
            self.scenario.script.push(action);
        }
    }

    /// Returns a transaction that begins with these requests.
    fn transaction(&mut self, mut requests: Vec<Request>) -> Action {
        for _ in 0..self.rng.u8(..5) {
            let (target, amendment) = (self.rng.bool().then(|| self.target()), self.amendment());
            requests.push(one_of!(self, "request":
                2 => self.act(Withdraw, target),
                3 => self.act(Adjust(amendment), target),
                1 => self.act(Notify(0), target),
                2 => requests[0].clone(),
                2 => Submit(self.call()),
                2 => StayOpen(self.pick(&[30, 1200])),
            ));
        }
        requests.extend((self.rng.u8(..6) == 0).then_some(RollBack));
        Transact(requests)
    }

    fn act(&mut self, effect: Effect, target: Option<Target>) -> Request {
        Act(effect, self.pick(&[ById, ByKey, ByKey, ByGroup, ByGroup]), target)
    }
}
