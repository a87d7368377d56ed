//! A scenario: a small application in two versions, and a script of what happens to it.
//!
//! The `Debug` output of these types is Rust code, so the names of all variants are unique. Durations are in seconds
//! unless their comment says otherwise. Each default is an absent option, so that removing an element of a list
//! simplifies a scenario.

use std::fmt;

use dtq::types::TaskId;
use serde::{Deserialize, Serialize};

/// Everything that a printed scenario names, and shorthands for writing one by hand.
pub(crate) mod vocabulary {
    pub(crate) use super::{
        Action::*, Address::*, Amendment::*, Behaviour::*, Call, CallOption::*, Change::*, Command::*, Effect::*,
        Function, Kind::*, Limit::*, Missed::*, Mode::*, Operation::*, Queue::*, Request::*, Scenario, Schedule,
        Selection::*, Setting::*, StoreCall::*, Target::*, TaskOption::*, Verb::*, Version::*,
    };
    use super::{Command, FunctionId, TaskOption};

    /// Returns an async function that makes no calls.
    pub(crate) fn task(id: FunctionId, options: impl Into<Vec<TaskOption>>) -> Function {
        Function { id, options: options.into(), kind: Async(Vec::new()) }
    }

    /// Returns a workflow without options.
    pub(crate) fn workflow(id: FunctionId, commands: impl Into<Vec<Command>>) -> Function {
        Function { id, options: Vec::new(), kind: Workflow(commands.into()) }
    }

    /// Returns a call without options.
    pub(crate) const fn call(id: FunctionId) -> Call {
        Call(id, Vec::new())
    }
}

/// Derives what each part of a scenario needs: it is printed, and the shrinker edits it as JSON.
macro_rules! parts {
    ($($item:item)*) => { $(#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)] $item)* };
}

/// Identifies a task function in both versions.
pub(crate) type FunctionId = u8;

/// Identifies one of the places in which a worker can run.
pub(crate) type Slot = u8;

parts! {
    pub(crate) struct Scenario {
        /// Decides latencies, jitter and the order in which woken tasks run.
        pub(crate) seed: u64,
        /// Version 1 of the application.
        pub(crate) functions: Vec<Function>,
        /// How version 2 differs. Workflows can also have commands that only version 2 issues.
        pub(crate) changes: Vec<Change>,
        pub(crate) script: Vec<Action>,
    }

    /// A task function. It calls only functions with a higher id.
    pub(crate) struct Function {
        pub(crate) id: FunctionId,
        pub(crate) options: Vec<TaskOption>,
        pub(crate) kind: Kind,
    }

    pub(crate) enum Kind {
        /// An async function, which makes these calls before it succeeds.
        Async(Vec<Call>),
        Plain,
        Batch,
        Workflow(Vec<Command>),
    }

    /// An option of `#[dtq::task]`.
    #[derive(Copy)]
    pub(crate) enum TaskOption {
        InQueue(Queue),
        Priority(u8),
        MaxAttempts(u32),
        /// The default of `max_attempts`. Other functions get five attempts, unless they have a schedule.
        DefaultRetries,
        FixedBackoff(u64),
        LinearBackoff(u64),
        Timeout(u64),
        Ttl(u64),
        Retention(u64),
        NoDeadLetter,
        OnFailure,
        Concurrency(u32),
        RatePerMinute(u32),
        Burst(u32),
        Grouped,
        GroupConcurrency(u32),
        GroupRatePerMinute(u32),
        Ordered { holds: bool },
        IdempotencyKey { keep: u64 },
        Unique(Mode),
        MaxCrashes(u32),
        /// Its queue is declared with a concurrency limit of one, and a depth limit of six.
        DeclaresQueue,
        /// Its queue is declared with a concurrency limit and a rate per minute for each group.
        SharesGroups(Option<u32>, Option<u32>),
        /// One batch runs at a time.
        SingleBatch,
        Debounce(u64),
        Scheduled(Schedule),
        /// On Postgres, an async function finishes with `complete_in`.
        Transactional,
    }

    #[derive(Copy, PartialOrd, Ord)]
    pub(crate) enum Queue { Low, High }

    #[derive(Copy)]
    pub(crate) enum Mode { Latest, Finished, Period(u64) }

    #[derive(Copy)]
    pub(crate) struct Schedule {
        /// The interval, or `None` for a cron expression that is due every hour.
        pub(crate) every: Option<u64>,
        pub(crate) missed: Missed,
        pub(crate) may_overlap: bool,
    }

    #[derive(Copy)]
    pub(crate) enum Missed {
        SkipAll,
        RunOnce,
        RunAll,
        /// An async function that declares this takes a period. Otherwise it is `RunOnce`.
        EachPeriod,
    }

    #[derive(Copy, PartialOrd, Ord)]
    pub(crate) enum Version { V1, V2 }

    pub(crate) enum Change {
        NewOptions(FunctionId, Vec<TaskOption>),
        Rename { function: FunctionId, with_alias: bool },
        Add(FunctionId),
        Remove(FunctionId),
        /// Adds an argument without a default.
        AddArgument(FunctionId),
        RenameFailureHandlers,
        DoubleTimers,
        /// The function of the inline steps lacks that option in this version.
        QueueInlineStepsIn(Version),
    }

    /// A call of a function.
    pub(crate) struct Call(pub(crate) FunctionId, pub(crate) Vec<CallOption>);

    #[derive(Copy)]
    pub(crate) enum CallOption {
        /// The argument from which the task builds its keys. The default is 0, so keys often collide.
        Key(u8),
        /// The same for its group.
        Group(u8),
        Does(Behaviour),
        /// Gives the call arguments that no other call has, even if its key is the same.
        OwnArguments,
        /// Makes the arguments large enough for `LoseLargeReplies`, and to be pruned from a task that has a key.
        Padded,
        /// Uses `enqueue_many` with this number of calls.
        Many(u8),
        Delay(u64),
        /// Like `Delay`, but with an instant.
        At(u64),
        /// Overrides an option of the task.
        With(TaskOption),
        /// Replaces a task with its idempotency key that did not succeed.
        Replace,
        /// Gives the call one of several secrets.
        WithSecret(u8),
        /// Names the step.
        Named,
    }

    /// What a task does when it runs. A behaviour that ends in `Once` succeeds the second time.
    #[derive(Copy)]
    pub(crate) enum Behaviour {
        /// Works for this many milliseconds, unless it is cancelled.
        Work(u64),
        /// Works for this many seconds, and ignores a cancellation.
        Hang(u64),
        /// Reports progress, stores a checkpoint, and fails. Then it continues from the checkpoint.
        CheckpointOnce,
        /// Has a side effect inside `ctx.once`, under the key of the call.
        Guarded,
        /// The same, but the side effect fails the first time.
        GuardedFailOnce,
        FailOnce,
        FailAlways,
        FailPermanently,
        /// Succeeds after a requeue.
        FailPermanentlyOnce,
        /// Returns a result that exceeds the limit.
        ReturnTooMuch,
        PanicOnce,
        SnoozeOnce,
        RetryLaterOnce,
        RateLimitedOnce,
        CrashOnce,
        CrashAlways,
        DropItself,
    }

    /// A part of a workflow function.
    pub(crate) enum Command {
        Step(Call),
        /// An inline step with this number of tasks.
        Inline(Behaviour, u8),
        /// A step, and the call that undoes it if it has started. That call has as many tasks as the step.
        Compensated(Call, Call),
        /// The same with `compensate_with`, so the step must have succeeded.
        CompensatedWith(Call, Call),
        Pivot(Call),
        /// A compensation without a step.
        Compensate(Call),
        Finally(Call),
        Progress,
        Detach(Call),
        Sleep(u64),
        /// Waits for the signal with this number.
        Receive(u8),
        /// Receives the first signal again and again, until this many milliseconds have passed.
        Listen(u64),
        Join(Vec<Command>, Vec<Command>),
        Race(Vec<Command>, Vec<Command>),
        /// A race that polls its branches in random order, like `tokio::select!` in a helper function.
        UnbiasedRace(Vec<Command>, Vec<Command>),
        Repeat(u8, Vec<Command>),
        /// Runs the second list if the first fails.
        Try(Vec<Command>, Vec<Command>),
        /// Only in version 2, behind `flow.patched`.
        Patched(Vec<Command>),
        /// Behind `flow.patched` in version 1, and after `flow.deprecate_patch` in version 2.
        PatchDeprecated(Vec<Command>),
        /// In both versions, but only version 1 calls `flow.deprecate_patch`.
        PatchRemoved(Vec<Command>),
        /// Only in version 2, without a patch.
        Unguarded(Vec<Command>),
        Fail,
        /// Fails with `TaskError::cancel`.
        GiveUp,
        /// Blocks the workflow forever.
        Panic,
        /// Continues as new in the first round, and does nothing in the second.
        NextRound,
    }

    pub(crate) enum Action {
        /// A producer makes a call. It has the version of the latest worker.
        Enqueue(Call),
        /// A producer commits calls to the outbox.
        Commit(Vec<Call>),
        /// A producer commits a transaction in the database of a Postgres store. Other stores skip this.
        Transact(Vec<Request>),
        Send { workflow: Target, signal: u8 },
        /// Sends the first signal to the task of function 0 that has the default key.
        SendByKey,
        /// Sends the first signal with a value of the wrong type.
        SendMistyped(Target),
        Operate(Operation),
        /// Performs a requeue. If it needs force, performs it again with force.
        Insist(Operation),
        /// Lets this many milliseconds pass.
        Wait(u64),
        /// Stops all processes for this long, as if their machine were suspended.
        Pause(u64),
        SetClockBack(u64),

        /// Starts a worker. If the slot has one, that shuts down gracefully meanwhile, as in a rolling deployment.
        Start(Slot, Version, Vec<Setting>),
        Stop(Slot),
        Kill(Slot),
        Freeze(Slot),
        /// Cuts a worker off from the store. Its calls are refused at once, or else they time out.
        Disconnect { slot: Slot, refuses: bool },
        /// Gives a worker's settlements, or `all` its calls, an error that dtq does not know.
        Reject { slot: Slot, all: bool },
        /// Makes all task functions fail, as if a service that they need were down.
        ServiceOutage,
        /// Ends all freezes and outages.
        Heal,
        LoseReply(Slot, StoreCall),
        /// Loses all large replies to a worker until `Heal`, as a network with a wrong MTU does.
        LoseLargeReplies(Slot),
        /// Loses the reply to the producer's next enqueue.
        LoseProducerReply,
    }

    /// A part of a transaction.
    pub(crate) enum Request {
        Submit(Call),
        /// Without a target, it applies to the latest call of the transaction.
        Act(Effect, Address, Option<Target>),
        /// Lets the workers run for this many milliseconds.
        StayOpen(u64),
        RollBack,
    }

    /// A cancellation, a change or a signal.
    #[derive(Copy)]
    pub(crate) enum Effect { Withdraw, Adjust(Amendment), Notify(u8) }

    #[derive(Copy)]
    #[allow(clippy::enum_variant_names, reason = "other enums have the shorter names")]
    pub(crate) enum Address { ById, ByKey, ByGroup }

    #[derive(Copy)]
    pub(crate) enum Setting {
        Slots(usize), OwnSlots(Queue, usize), NoCache, Weighted, OnlyQueue(Queue), NoRelay, PruneEarly,
        FailUnknownTasks,
    }

    #[derive(Copy)]
    pub(crate) enum StoreCall {
        Claim, Settle, Renew, Advance, CancelSteps, ReadHistory, Relay, Report, Once, RunSchedule, MayStart,
    }

    /// Selects a task when the action is performed. The numbers wrap around.
    #[derive(Copy)]
    pub(crate) enum Target {
        /// One of the tasks to which the action applies.
        Fitting(usize),
        /// One of all tasks that ever existed.
        Any(usize),
    }

    pub(crate) enum Operation {
        One(Verb, Target),
        Bulk(Verb, Selection),
        ForceCancel(Target),
        Restart(Target),
        RequeueAndCancel(Target),
        SkipFailed(Target),
        RequeueSucceeded(Target),
        /// Restarts a task with arguments that make it succeed.
        Correct(Target),
        PauseQueue(Queue),
        ResumeQueue(Queue),
        SetLimit(Queue, Limit),
        PauseGroup(Queue, u8),
        ResumeGroup(Queue, u8),
        /// Gives a group a concurrency limit and a rate per minute, or restores the declared ones.
        LimitGroup(Queue, u8, Option<u32>, Option<u32>),
        Prune(Queue),
        PurgeQueue(Queue),
        AddSchedule(Call, Schedule),
        ChangeSchedule(Call, Schedule),
        SetSchedule(Call, Schedule),
        PauseSchedule(usize),
        ResumeSchedule(usize),
        RunScheduleNow(usize),
        /// Runs the last two periods again.
        BackfillSchedule(usize),
        RemoveSchedule(usize),
        /// Runs the commands that only read.
        Look(Target),
    }

    /// An action that applies to one task or to a selection.
    #[derive(Copy)]
    pub(crate) enum Verb { Cancel, RunNow, Amend(Amendment), Requeue, Discard, Purge, DropSignals }

    /// A change of a stored task.
    #[derive(Copy)]
    pub(crate) enum Amendment { Reprioritize(u8), Postpone(u64), AllowAttempts(u32), KeepLonger(u64) }

    #[derive(Copy)]
    pub(crate) enum Selection {
        Everything,
        OfQueue(Queue),
        OfFunction(FunctionId),
        OfGroup(u8),
        /// The tasks with one of the statuses to which the action applies.
        OfStatus(usize),
    }

    #[derive(Copy)]
    pub(crate) enum Limit {
        Depth(u32),
        QueueConcurrency(u32),
        QueueRatePerMinute(u32),
        TaskConcurrency(FunctionId, u32),
        TaskRatePerMinute(FunctionId, u32),
        NoLimits,
    }
}

/// Returns the value of the first option in a list that matches a pattern.
macro_rules! find {
    ($options:expr, $pattern:pat => $value:expr) => {
        $options.iter().find_map(|option| if let $pattern = *option { Some($value) } else { None })
    };
}
pub(crate) use find;

impl Queue {
    pub(crate) const ALL: [Self; 2] = [Self::Low, Self::High];

    pub(crate) fn of(id: &TaskId) -> Self {
        Self::ALL.into_iter().find(|queue| queue.name() == id.queue().as_str()).unwrap()
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Low => "low",
            Self::High => "high",
        }
    }

    /// Returns the queue of a task with these options.
    fn declared_in(task: &[TaskOption]) -> Self {
        find!(task, TaskOption::InQueue(queue) => queue).unwrap_or(Self::Low)
    }
}

impl TaskOption {
    pub(crate) const fn is_limit(&self) -> bool {
        use TaskOption::*;
        matches!(self, Concurrency(_) | RatePerMinute(_) | GroupConcurrency(_) | GroupRatePerMinute(_) | SingleBatch)
    }
}

impl CallOption {
    /// Returns true if it delays a call, or overrides an option of its task.
    pub(crate) const fn is_override(&self) -> bool {
        matches!(self, Self::Delay(_) | Self::At(_) | Self::With(_))
    }
}

impl Function {
    pub(crate) fn queue(&self) -> Queue {
        Queue::declared_in(&self.options)
    }

    pub(crate) const fn is_workflow(&self) -> bool {
        matches!(self.kind, Kind::Workflow(_))
    }

    /// Returns `None` if it is not ordered, and otherwise whether a dead letter holds its group.
    pub(crate) fn ordered(&self) -> Option<bool> {
        find!(self.options, TaskOption::Ordered { holds } => holds)
    }

    pub(crate) fn has_idempotency_key(&self) -> bool {
        self.options.iter().any(|option| matches!(option, TaskOption::IdempotencyKey { .. }))
    }

    /// Returns the mode of its unique key. A debounced call is merged like any other.
    pub(crate) fn unique(&self) -> Option<Mode> {
        find!(self.options, TaskOption::Unique(mode) => mode)
            .or(find!(self.options, TaskOption::Debounce(_) => Mode::Latest))
    }

    pub(crate) fn has_key(&self) -> bool {
        self.has_idempotency_key() || self.unique().is_some()
    }

    /// Returns true if a call can change the task that owns its key.
    pub(crate) fn merges_calls(&self) -> bool {
        self.unique() == Some(Mode::Latest)
    }

    pub(crate) fn takes_period(&self) -> bool {
        matches!(self.kind, Kind::Async(_)) && self.schedule().is_some_and(|own| own.missed == Missed::EachPeriod)
    }

    pub(crate) fn schedule(&self) -> Option<Schedule> {
        find!(self.options, TaskOption::Scheduled(schedule) => schedule)
    }

    /// Returns true if the compiler lets a workflow await it.
    pub(crate) fn can_be_step(&self) -> bool {
        !self.merges_calls() && self.ordered() != Some(true)
    }

    /// Returns true if a queue with group limits refuses it.
    fn cannot_share_limits(&self) -> bool {
        self.options.contains(&TaskOption::Grouped)
            && (self.kind == Kind::Batch || self.options.iter().any(TaskOption::is_limit))
    }

    /// Returns true if none of its options applies to one stored name.
    fn can_have_aliases(&self) -> bool {
        let has_limits = self.options.iter().any(TaskOption::is_limit);
        !has_limits && !self.has_key() && self.ordered().is_none() && self.schedule().is_none()
    }

    /// Returns true if the macro permits its options together. See "Combining options" in
    /// docs/reference/task-options.md.
    pub(crate) fn is_permitted(&self) -> bool {
        use TaskOption::*;
        macro_rules! has {
            ($pattern:pat) => {
                self.options.iter().any(|option| matches!(option, $pattern))
            };
        }
        let slot = |option: &TaskOption| match option {
            LinearBackoff(_) => std::mem::discriminant(&FixedBackoff(0)),
            DefaultRetries => std::mem::discriminant(&MaxAttempts(0)),
            Debounce(_) => std::mem::discriminant(&Unique(Mode::Latest)),
            other => std::mem::discriminant(other),
        };
        let mut slots = std::collections::HashSet::new();
        let is_batch = self.kind == Kind::Batch;

        let conflicts = [
            !self.options.iter().all(|option| slots.insert(slot(option))),
            has!(Burst(_)) && !has!(RatePerMinute(_) | GroupRatePerMinute(_)),
            has!(GroupConcurrency(_) | GroupRatePerMinute(_) | Ordered { .. }) && !has!(Grouped),
            has!(Scheduled(_)) && (self.has_key() || has!(Grouped) || is_batch),
            self.is_workflow() && self.schedule().is_some_and(|own| own.may_overlap && own.missed != Missed::RunAll),
            self.takes_period() && has!(Ttl(_)),
            !is_batch && has!(SingleBatch),
            is_batch && has!(Concurrency(_) | GroupConcurrency(_) | Ordered { .. }),
            has!(Ordered { .. }) && (has!(GroupConcurrency(_)) || self.merges_calls()),
            has!(Ordered { holds: true }) && has!(NoDeadLetter),
            self.is_workflow() && has!(MaxAttempts(_) | MaxCrashes(_) | Concurrency(_) | RatePerMinute(_) | Grouped),
        ];
        !conflicts.contains(&true)
    }

    /// Returns all commands of a workflow, including the nested ones.
    pub(crate) fn commands(&self) -> Vec<&Command> {
        if let Kind::Workflow(body) = &self.kind { flatten(body) } else { Vec::new() }
    }
}

impl Command {
    fn calls(&self) -> Vec<&Call> {
        match self {
            Self::Step(call)
            | Self::Pivot(call)
            | Self::Compensate(call)
            | Self::Finally(call)
            | Self::Detach(call) => vec![call],
            Self::Compensated(step, undo) | Self::CompensatedWith(step, undo) => vec![step, undo],
            _ => Vec::new(),
        }
    }
}

impl Call {
    /// Returns true if the call names another queue than the one that has the limits or the keys of a task. Such a call
    /// is invalid.
    fn leaves_queue_of(&self, task: &[TaskOption]) -> bool {
        use TaskOption::*;
        let has_own_key = self.1.iter().any(|option| matches!(option, CallOption::With(IdempotencyKey { .. })));
        let is_bound = |option: &TaskOption| match option {
            Unique(_) | Debounce(_) => true,
            IdempotencyKey { .. } => !has_own_key,
            option => option.is_limit(),
        };
        task.iter().any(is_bound)
            && find!(self.1, CallOption::With(InQueue(queue)) => queue)
                .is_some_and(|queue| queue != Queue::declared_in(task))
    }

    /// Returns the same call with `enqueue_many` and this number of tasks, or else with `enqueue`.
    pub(crate) fn with_count(&self, count: Option<u8>) -> Self {
        let others = self.1.iter().copied().filter(|option| !matches!(option, CallOption::Many(_)));
        Self(self.0, others.chain(count.map(CallOption::Many)).collect())
    }
}

/// Returns these commands and those nested in them.
fn flatten(commands: &[Command]) -> Vec<&Command> {
    let mut all = Vec::from_iter(commands);
    for command in commands {
        match command {
            Command::Join(one, other)
            | Command::Race(one, other)
            | Command::UnbiasedRace(one, other)
            | Command::Try(one, other) => all.extend([flatten(one), flatten(other)].concat()),
            Command::Repeat(_, body)
            | Command::Patched(body)
            | Command::PatchDeprecated(body)
            | Command::PatchRemoved(body)
            | Command::Unguarded(body) => all.extend(flatten(body)),
            _ => {}
        }
    }
    all
}

impl Scenario {
    /// Returns a scenario whose two versions are the same.
    pub(crate) fn new(functions: impl Into<Vec<Function>>, script: impl Into<Vec<Action>>) -> Self {
        Self { seed: 0, functions: functions.into(), changes: Vec::new(), script: script.into() }
    }

    /// Adds a change to version 2.
    pub(crate) fn with(mut self, change: Change) -> Self {
        self.changes.push(change);
        self
    }

    /// Returns the functions of a version.
    pub(crate) fn functions_of(&self, version: Version) -> Vec<Function> {
        let mut functions = self.functions.clone();
        for change in &self.changes {
            match (version, change) {
                (Version::V1, Change::Add(id)) | (Version::V2, Change::Remove(id)) => {
                    functions.retain(|function| function.id != *id);
                }
                (Version::V2, Change::NewOptions(id, options)) => {
                    functions.iter_mut().filter(|function| function.id == *id).for_each(|function| {
                        function.options.clone_from(options);
                    });
                }
                _ => {}
            }
        }
        functions
    }

    /// Returns the group limits of a queue in a version: its concurrency limit and its rate per minute.
    pub(crate) fn shared_limits(&self, version: Version, queue: Queue) -> Option<(Option<u32>, Option<u32>)> {
        let functions = self.functions_of(version);
        let mut in_queue = functions.iter().filter(|function| function.queue() == queue);
        in_queue.find_map(|function| find!(function.options, TaskOption::SharesGroups(max, rate) => (max, rate)))
    }

    /// Returns true if version 2 has another name for a function. Each name then has its own keys and limits.
    pub(crate) fn renames(&self, id: Option<FunctionId>) -> bool {
        self.changes.iter().any(|change| matches!(change, Change::Rename { function, .. } if Some(*function) == id))
    }

    /// Returns true if the book says that version 2 can replay all histories of version 1.
    pub(crate) fn is_safe_change(&self) -> bool {
        let is_safe = |change: &Change| match change {
            Change::Rename { with_alias, .. } => *with_alias,
            Change::Add(_) | Change::Remove(_) | Change::AddArgument(_) => false,
            // A recorded call that is not enqueued yet may have a delay, which an ordered task refuses.
            Change::NewOptions(id, options) => {
                let is_ordered = options.iter().any(|option| matches!(option, TaskOption::Ordered { .. }));
                let mut calls = self.functions.iter().flat_map(Function::commands).flat_map(Command::calls);
                !is_ordered && !calls.any(|call| call.0 == *id && call.leaves_queue_of(options))
            }
            Change::RenameFailureHandlers | Change::DoubleTimers | Change::QueueInlineStepsIn(_) => true,
        };
        let mut commands = self.functions.iter().flat_map(Function::commands);
        let is_unsafe = |command: &Command| match command {
            Command::Patched(added) => added.iter().any(|command| self.may_be_invalid(command)),
            command => matches!(command, Command::Unguarded(_)),
        };
        self.changes.iter().all(is_safe) && !commands.any(is_unsafe)
    }

    /// Returns true for a step with an option that its task may refuse. A patch that adds an invalid call blocks the
    /// workflows that the previous version has started.
    fn may_be_invalid(&self, command: &Command) -> bool {
        let Command::Step(call @ Call(id, options)) = command else { return false };
        if self.functions.iter().any(|function| function.id == *id && call.leaves_queue_of(&function.options)) {
            return true;
        }
        let mut of_task =
            self.functions.iter().filter(|function| function.id == *id).flat_map(|function| &function.options);
        of_task.any(|option| matches!(option, TaskOption::Ordered { .. }))
            && options.iter().any(CallOption::is_override)
    }

    /// Returns true if a branch of an unbiased race may end without waiting. Such a race is a random number, which no
    /// workflow may use.
    pub(crate) fn tosses_coin(&self) -> bool {
        let functions = [Version::V1, Version::V2].map(|version| self.functions_of(version)).concat();
        let begins_by_waiting =
            |branch: &[Command]| match branch.iter().find(|command| !matches!(command, Command::Detach(_))) {
                Some(
                    Command::Step(call)
                    | Command::Pivot(call)
                    | Command::Compensated(call, _)
                    | Command::CompensatedWith(call, _),
                ) => functions.iter().filter(|function| function.id == call.0).count() == 2,
                first => matches!(first, Some(Command::Sleep(_) | Command::Receive(_) | Command::Inline(..))),
            };
        self.functions.iter().flat_map(Function::commands).any(|command| {
            matches!(command, Command::UnbiasedRace(one, other) if !begins_by_waiting(one) || !begins_by_waiting(other))
        })
    }

    /// Returns true if both versions would compile.
    pub(crate) fn is_valid(&self) -> bool {
        [Version::V1, Version::V2].into_iter().all(|version| {
            let functions = self.functions_of(version);
            let can_be_step = |id| functions.iter().filter(|function| function.id == id).all(Function::can_be_step);
            let is_valid = |command: &&Command| match command {
                Command::Step(call) | Command::Pivot(call) | Command::Compensate(call) | Command::Finally(call) => {
                    can_be_step(call.0)
                }
                Command::Compensated(call, undo) | Command::CompensatedWith(call, undo) => {
                    can_be_step(call.0) && can_be_step(undo.0)
                }
                _ => true,
            };
            let can_take_argument = |function: &Function| {
                !self.changes.contains(&Change::AddArgument(function.id))
                    || matches!(function.kind, Kind::Async(_)) && function.schedule().is_none()
            };
            let has_alias = |function: &&Function| {
                version == Version::V2
                    && self.changes.contains(&Change::Rename { function: function.id, with_alias: true })
            };
            // A scheduled workflow has no argument that says which function it is.
            let scheduled = functions.iter().filter(|function| function.is_workflow() && function.schedule().is_some());

            !functions.is_empty()
                && scheduled.count() <= 1
                && functions.iter().all(|function| {
                    !function.cannot_share_limits() || self.shared_limits(version, function.queue()).is_none()
                })
                && functions.iter().filter(has_alias).all(Function::can_have_aliases)
                && functions.iter().all(|function| {
                    function.is_permitted() && can_take_argument(function) && function.commands().iter().all(is_valid)
                })
        })
    }
}

/// Writes the Rust expression that creates the scenario.
impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fn list(f: &mut fmt::Formatter<'_>, name: &str, items: &[impl fmt::Debug]) -> fmt::Result {
            writeln!(f, "    {name}: vec![")?;
            items.iter().try_for_each(|item| writeln!(f, "        {},", format!("{item:?}").replace('[', "vec![")))?;
            writeln!(f, "    ],")
        }
        writeln!(f, "Scenario {{\n    seed: {},", self.seed)?;
        list(f, "functions", &self.functions)?;
        list(f, "changes", &self.changes)?;
        list(f, "script", &self.script)?;
        write!(f, "}}")
    }
}
