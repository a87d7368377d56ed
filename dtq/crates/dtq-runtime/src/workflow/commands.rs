//! The commands of a workflow function, and how a replay matches them with the recorded ones.
//!
//! A deployment may change a running workflow's function, so the match need not be exact. For example, a step may get
//! other options or an additional argument. The history stores a fingerprint of each argument instead of its value.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fmt;
use std::hash::Hasher;
use std::time::Duration;

use dtq_core::internal::canonical::Fingerprint;
use dtq_core::internal::codec::json;
use dtq_core::internal::counts;
use dtq_core::types::{NewTask, StepKind, Timestamp, stored_secrets};
use fnv::FnvHasher;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::secret;
use crate::task::comparison::Comparison;
use crate::task::definition::TaskDef;

/// Something that a workflow function asks for.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Command {
    Step(Invocation),
    /// A detached task.
    Enqueue(Invocation),
    Timer(Timer),
    /// A wait for a signal with this name.
    Signal(String),
    /// A compensation that belongs to no step. A replay does not compare its arguments.
    Compensation(Invocation),
    /// A final step. A replay does not compare its arguments either.
    Finally(Invocation),
    /// A marker that the activation has taken the new branch of a patch. A replay must have reached the patch by then.
    Patch(String),
    /// The marker of a patch without an old branch. A replay need not reach it.
    DeprecatedPatch(String),
}

/// The part that a step plays in a saga.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Role {
    UndoneIfStarted,
    UndoneIfSucceeded,
    Pivot,
}

/// The call of a task, as far as a replay compares it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Invocation {
    pub(super) task: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    aliases: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
    /// The fingerprint of each argument without secrets. For many tasks, it covers the argument in all of them.
    args: BTreeMap<String, u64>,
    /// The fingerprint of each argument with secrets. A short secret could be guessed from its hash, so these are
    /// stored as a secret: see [`Recorded::secrets`](super::entries::Recorded::secrets).
    #[serde(skip)]
    pub(super) secret_args: BTreeMap<String, u64>,
    /// The fingerprint of the options, which a deployment may change.
    options: u64,
    /// The number of tasks, for a step with many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) parts: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) role: Option<Role>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Timer {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
    /// The duration in milliseconds; `None` for a timer that waits for an instant.
    delay: Option<u64>,
    /// The due time in milliseconds. For a timer with a duration, it is 0 until [`Timer::start`].
    due: i64,
}

/// What the function asked a timer to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Length {
    Millis(u64),
    Until(i64),
}

impl Command {
    /// Returns true if it only declares a cleanup.
    pub(super) fn is_cleanup(&self) -> bool {
        matches!(self, Self::Compensation(_) | Self::Finally(_))
    }

    /// Returns the call of a command that enqueues tasks at once.
    pub(super) fn invocation(&self) -> Option<&Invocation> {
        match self {
            Self::Step(invocation) | Self::Enqueue(invocation) => Some(invocation),
            _ => None,
        }
    }

    pub(super) fn is_step(&self) -> bool {
        matches!(self, Self::Step(_))
    }

    /// Returns the name of the patch, if this is a marker.
    pub(super) fn patch_name(&self) -> Option<&str> {
        match self {
            Self::Patch(name) | Self::DeprecatedPatch(name) => Some(name),
            _ => None,
        }
    }

    pub(super) fn is_marker(&self) -> bool {
        self.patch_name().is_some()
    }

    pub(super) fn role(&self) -> Option<Role> {
        self.invocation()?.role
    }

    /// Returns true if both are the same method of `Flow`, with the same role.
    pub(super) fn is_same_kind(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other) && self.role() == other.role()
    }

    /// Returns what the store must know about the tasks of the command.
    pub(super) fn step_kind(&self) -> StepKind {
        match self.role() {
            Some(Role::UndoneIfStarted | Role::UndoneIfSucceeded) => StepKind::Undoable,
            Some(Role::Pivot) => StepKind::Pivot,
            None if self.is_step() => StepKind::Run,
            None => StepKind::Detached,
        }
    }

    pub(super) fn timer(&self) -> Option<&Timer> {
        if let Self::Timer(timer) = self { Some(timer) } else { None }
    }

    /// Returns true if an issued command reproduces this recorded one, although they are not equal.
    fn is_reproduced_by(&self, issued: &Self) -> bool {
        match (self, issued) {
            (Self::Step(recorded), Self::Step(issued))
            | (Self::Enqueue(recorded), Self::Enqueue(issued))
            | (Self::Compensation(recorded), Self::Compensation(issued))
            | (Self::Finally(recorded), Self::Finally(issued)) => recorded.is_reproduced_by(issued),
            // Durations may change, but two different names never match. `Matching::find` has already paired equal
            // names.
            (Self::Timer(recorded), Self::Timer(issued)) => recorded.name.is_none() || issued.name.is_none(),
            _ => false,
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Step(invocation) => match invocation.role {
                None => write!(f, "the step {invocation}"),
                Some(Role::Pivot) => write!(f, "the pivot {invocation}"),
                Some(Role::UndoneIfStarted) => write!(f, "the step {invocation} with `compensate`"),
                Some(Role::UndoneIfSucceeded) => write!(f, "the step {invocation} with `compensate_with`"),
            },
            Self::Enqueue(invocation) => write!(f, "the detached task {invocation}"),
            Self::Timer(Timer { name: Some(name), .. }) => write!(f, "the timer `{name}`"),
            Self::Timer(_) => f.write_str("a timer"),
            Self::Signal(name) => write!(f, "a wait for the signal `{name}`"),
            Self::Compensation(invocation) => write!(f, "the compensation {invocation}"),
            Self::Finally(invocation) => write!(f, "the final step {invocation}"),
            Self::Patch(name) | Self::DeprecatedPatch(name) => write!(f, "the patch `{name}`"),
        }
    }
}

impl Invocation {
    pub(super) fn new(def: &TaskDef, tasks: &[NewTask], parts: Option<u32>) -> Self {
        let mut args: HashMap<String, Fingerprint> = HashMap::new();
        let mut secret_names = HashSet::new();
        let comparison = Comparison::of(def.argument_types);
        for task in tasks {
            // A replay compares only the arguments that both calls have, so it must see a default too.
            let payload = comparison.with_defaults(&task.payload);
            let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(&payload).unwrap_or_default();
            for (name, value) in fields {
                let value = value.get().as_bytes();
                if stored_secrets::any(value) {
                    secret_names.insert(name.clone());
                }
                // A secret that the function passes on without decoding it is the same text in every replay.
                args.entry(name).or_default().add(&secret::reveal(value).unwrap_or(value.into()));
            }
        }
        let args = args.into_iter().map(|(name, fingerprint)| (name, fingerprint.finish()));
        let (secret_args, args) = args.partition(|(name, _)| secret_names.contains(name));
        let aliases = def.aliases.iter().map(ToString::to_string).collect();
        let options = tasks.first().map_or(0, options_fingerprint);
        Self { task: def.name.to_owned(), aliases, name: None, args, secret_args, options, parts, role: None }
    }

    /// Returns the name of the step, which defaults to the task's name.
    pub(super) fn name(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.task)
    }

    /// Returns the number of its tasks.
    pub(super) fn count(&self) -> u32 {
        self.parts.unwrap_or(1)
    }

    /// Returns true if both call the same task equally often. During a deployment, either may have the newer name.
    pub(super) fn has_same_tasks(&self, other: &Self) -> bool {
        let is_same =
            self.task == other.task || self.aliases.contains(&other.task) || other.aliases.contains(&self.task);
        is_same && self.parts == other.parts
    }

    fn is_reproduced_by(&self, issued: &Self) -> bool {
        if !self.has_same_tasks(issued) || self.role != issued.role {
            return false;
        }
        match &issued.name {
            Some(name) => self.name() == name,
            None => self.changed_arguments(issued).next().is_none(),
        }
    }

    /// Returns the arguments that both calls have, with different values.
    pub(super) fn changed_arguments<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let differs = |&(name, value): &(&String, &u64)| {
            other.args.get(name).or(other.secret_args.get(name)).is_some_and(|other| other != value)
        };
        self.args.iter().chain(&self.secret_args).filter(differs).map(|(name, _)| name.as_str())
    }
}

/// Hashes the name and the arguments of a task, including its secrets. The result is never stored.
pub(super) fn call_fingerprint(task: &NewTask) -> u64 {
    let mut fingerprint = Fingerprint::default();
    fingerprint.add(task.task.as_bytes());
    fingerprint.add(&secret::reveal(&task.payload).unwrap_or(task.payload[..].into()));
    fingerprint.finish()
}

/// Hashes the options that a call can set. If a new version of dtq formats them differently, they only count as
/// changed.
fn options_fingerprint(task: &NewTask) -> u64 {
    let NewTask { queue, priority, delay, policy, idempotency, unique, group, metadata, .. } = task;
    let mut hash = FnvHasher::default();
    hash.write(
        format!("{:?}", (queue, priority, delay, policy, idempotency, unique, group, json(metadata))).as_bytes(),
    );
    hash.finish()
}

impl fmt::Display for Invocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.task)?;
        if let Some(name) = &self.name {
            write!(f, " named {name:?}")?;
        }
        if let Some(parts) = self.parts {
            write!(f, " with {}", counts::count(parts.into(), "task"))?;
        }
        Ok(())
    }
}

impl Timer {
    /// The name of the zero-length timer with which `Flow::try_signal` stops waiting.
    pub(super) const OF_TRY_SIGNAL: &str = "try_signal";

    pub(super) fn is_of_try_signal(&self) -> bool {
        self.name.as_deref() == Some(Self::OF_TRY_SIGNAL)
    }

    pub(super) fn after(duration: Duration) -> Self {
        let delay = u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        Self { name: None, delay: Some(delay), due: 0 }
    }

    pub(super) fn at(instant: Timestamp) -> Self {
        Self { name: None, delay: None, due: instant.as_millis() }
    }

    /// Sets the due time of a timer with a duration.
    pub(super) fn start(&mut self, now: Timestamp) {
        if let Some(delay) = self.delay {
            self.due = now.plus(Duration::from_millis(delay)).as_millis();
        }
    }

    /// Reverts [`Self::start`], so that a recorded timer equals the one that the function has issued.
    pub(super) fn reset(&mut self) {
        if self.delay.is_some() {
            self.due = 0;
        }
    }

    pub(super) fn due(&self) -> Timestamp {
        Timestamp::from_millis(self.due)
    }

    pub(super) fn length(&self) -> Length {
        self.delay.map_or(Length::Until(self.due), Length::Millis)
    }
}

/// Matches the commands of one activation. Equal commands match wherever they are, so a deployment may reorder them.
/// All other ties are broken by the order of the calls.
pub(super) struct Matching<'a> {
    issued: Vec<&'a Command>,
    is_matched: Vec<bool>,
    /// All commands before this position are matched.
    first_unmatched: usize,
}

impl<'a> Matching<'a> {
    pub(super) fn new(issued: impl Iterator<Item = &'a Command>) -> Self {
        let issued: Vec<_> = issued.collect();
        Self { is_matched: vec![false; issued.len()], first_unmatched: 0, issued }
    }

    /// Returns for each recorded command the position of the issued one that reproduces it.
    pub(super) fn find(&mut self, recorded: &[Command]) -> Vec<Option<usize>> {
        // First pass: equal commands.
        let mut equal: HashMap<&Command, VecDeque<usize>> = HashMap::new();
        for (index, command) in self.unmatched() {
            equal.entry(command).or_default().push_back(index);
        }
        let mut found: Vec<_> = recorded.iter().map(|command| equal.get_mut(command)?.pop_front()).collect();

        // Once one timer has changed, an equal duration may be a coincidence. If timers of 1 s and 2 s become 2 s and
        // 3 s, the old second timer must not match the new first one. So all timers are left to the later passes.
        let timers = || recorded.iter().enumerate().filter_map(|(at, command)| Some((at, command.timer()?)));
        if timers().any(|(at, _)| found[at].is_none()) {
            for (at, _) in timers() {
                found[at] = None;
            }
        }
        for &index in found.iter().flatten() {
            self.is_matched[index] = true;
        }

        // Second pass: timers with the same name.
        for (at, timer) in timers() {
            if timer.name.is_some() && found[at].is_none() {
                found[at] = self.take(|issued| issued.timer().is_some_and(|new| new.name == timer.name));
            }
        }

        // Third pass: commands with differences that a deployment may cause, in the order of their calls.
        for (command, slot) in recorded.iter().zip(&mut found) {
            if slot.is_none() {
                *slot = self.take(|issued| command.is_reproduced_by(issued));
            }
        }
        found
    }

    /// Matches the first remaining issued command that fits, and returns its position.
    fn take(&mut self, fits: impl Fn(&Command) -> bool) -> Option<usize> {
        while self.is_matched.get(self.first_unmatched) == Some(&true) {
            self.first_unmatched += 1;
        }
        let (index, _) = self.unmatched().find(|(_, command)| fits(command))?;
        self.is_matched[index] = true;
        Some(index)
    }

    /// Returns the issued commands that reproduce nothing, with their positions.
    fn unmatched(&self) -> impl Iterator<Item = (usize, &'a Command)> + '_ {
        self.issued.iter().copied().enumerate().skip(self.first_unmatched).filter(|(index, _)| !self.is_matched[*index])
    }
}

#[cfg(test)]
mod tests {
    use dtq_core::types::QueueName;

    use super::*;

    fn step(task: &'static str, payload: &'static str) -> Command {
        let aliases: &[&str] = if task == "renamed" { &["a"] } else { &[] };
        let def = TaskDef { aliases, ..TaskDef::new(task) };
        Command::Step(Invocation::new(&def, &[NewTask::new(QueueName::default(), task, payload)], None))
    }

    fn timer(seconds: u64) -> Command {
        Command::Timer(Timer::after(Duration::from_secs(seconds)))
    }

    fn find(recorded: &[Command], issued: &[Command]) -> Vec<Option<usize>> {
        Matching::new(issued.iter()).find(recorded)
    }

    #[test]
    fn a_step_matches_by_its_task_and_the_canonical_form_of_common_arguments() {
        let recorded = [step("a", r#"{"x":{"p":1,"q":[2]},"old":3}"#)];
        for (task, payload, matches) in [
            ("a", r#"{"x":{"q":[2],"p":1,"new":null}}"#, true),
            ("renamed", r#"{"x":{"p":1,"q":[2]},"new":4}"#, true),
            ("b", r#"{"x":{"p":1,"q":[2]}}"#, false),
            ("a", r#"{"x":{"p":1,"q":[2,null]}}"#, false),
            ("a", r#"{"x":{"p":"1","q":[2]}}"#, false),
        ] {
            assert_eq!(find(&recorded, &[step(task, payload)])[0].is_some(), matches, "{task} {payload}");
        }
    }

    #[test]
    fn commands_match_as_a_set_and_each_only_once() {
        let [one, two] = [r#"{"x":1}"#, r#"{"x":2}"#].map(|payload| step("a", payload));
        assert_eq!(find(&[one.clone(), two.clone(), one.clone()], &[two, one]), [Some(1), Some(0), None]);
    }

    #[test]
    fn timers_match_by_their_durations_and_in_order_once_these_have_changed() {
        assert_eq!(find(&[timer(1), timer(2)], &[timer(2), timer(1)]), [Some(1), Some(0)]);
        assert_eq!(find(&[timer(2)], &[timer(1), timer(2)]), [Some(1)]);
        assert_eq!(find(&[timer(1), timer(2)], &[timer(2), timer(3)]), [Some(0), Some(1)]);
    }

    #[test]
    fn named_timers_may_change_their_order_and_their_durations() {
        let named = |name: &str, seconds| {
            Command::Timer(Timer { name: Some(name.to_owned()), ..Timer::after(Duration::from_secs(seconds)) })
        };
        assert_eq!(find(&[named("a", 1), named("b", 2)], &[named("b", 1), named("a", 2)]), [Some(1), Some(0)]);
        assert_eq!(find(&[named("a", 1)], &[named("b", 1)]), [None]);
    }
}
