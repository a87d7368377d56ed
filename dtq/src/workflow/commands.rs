//! The commands of a workflow function, and how a replay matches them with the recorded ones.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fmt;
use std::panic::Location;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::internal::canonical::Fingerprint;
use crate::internal::counts;
use crate::task::definition::TaskDef;
use crate::types::{NewTask, Timestamp, stored_secrets};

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
    /// A wait for the cancellation of the workflow.
    Cancellation,
    /// A patch marker.
    Patch(String),
}

/// The call of a task, as far as a replay compares it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Invocation {
    pub(super) task: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    aliases: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
    /// The fingerprint of each argument. For many tasks, it covers the argument in all of them. Secrets are left out, because a
    /// short one could be guessed from its hash.
    args: BTreeMap<String, u64>,
    /// The number of tasks, for a step with many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) parts: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Timer {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) name: Option<String>,
    /// The duration in milliseconds; `None` for a timer that waits for an instant.
    delay: Option<u64>,
    /// The due time in milliseconds. A timer with a duration gets it when it starts.
    due: i64,
}

/// What the function asked a timer to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Length {
    Millis(u64),
    Until(i64),
}

impl Command {
    pub(super) fn invocation(&self) -> Option<&Invocation> {
        match self {
            Self::Step(invocation) | Self::Enqueue(invocation) => Some(invocation),
            _ => None,
        }
    }

    pub(super) fn timer(&self) -> Option<&Timer> {
        if let Self::Timer(timer) = self { Some(timer) } else { None }
    }

    /// Returns true if an issued command reproduces this recorded one. Timers are matched by [`Matching::timers`].
    fn is_reproduced_by(&self, issued: &Self) -> bool {
        match (self, issued) {
            (Self::Step(recorded), Self::Step(issued)) | (Self::Enqueue(recorded), Self::Enqueue(issued)) => {
                recorded.is_reproduced_by(issued)
            }
            _ => false,
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Step(invocation) => write!(f, "the step {invocation}"),
            Self::Enqueue(invocation) => write!(f, "the detached task {invocation}"),
            Self::Timer(Timer { name: Some(name), .. }) => write!(f, "the timer `{name}`"),
            Self::Timer(_) => f.write_str("a timer"),
            Self::Signal(name) => write!(f, "a wait for the signal `{name}`"),
            Self::Cancellation => f.write_str("a wait for its cancellation"),
            Self::Patch(name) => write!(f, "the patch `{name}`"),
        }
    }
}

impl Invocation {
    pub(super) fn new(def: &TaskDef, tasks: &[NewTask], parts: Option<u32>) -> Self {
        let mut args: BTreeMap<String, Fingerprint> = BTreeMap::new();
        for task in tasks {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(&task.payload).unwrap_or_default();
            for (name, value) in fields.into_iter().filter(|(name, _)| !def.secret_arguments.contains(&name.as_str())) {
                args.entry(name).or_default().add(&stored_secrets::mask(value.get().as_bytes()));
            }
        }
        let args = args.into_iter().map(|(name, fingerprint)| (name, fingerprint.finish())).collect();
        let aliases = def.aliases.iter().map(ToString::to_string).collect();
        Self { task: def.name.to_owned(), aliases, name: None, args, parts }
    }

    /// Returns the name of the step, by default that of its task.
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
        self.has_same_tasks(issued)
            && match &issued.name {
                Some(name) => self.name() == name,
                None => self.changed_arguments(issued).next().is_none(),
            }
    }

    /// Returns the arguments that both calls have, with different values.
    pub(super) fn changed_arguments<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let differs = |(name, value): &(&String, &u64)| other.args.get(*name).is_some_and(|other| other != *value);
        self.args.iter().filter(differs).map(|(name, _)| name.as_str())
    }
}

impl fmt::Display for Invocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.task)?;
        if let Some(name) = &self.name {
            write!(f, " named {name:?}")?;
        }
        self.parts.map_or(Ok(()), |parts| write!(f, " with {}", counts::count(parts.into(), "task")))
    }
}

impl Timer {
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

    pub(super) fn due(&self) -> Timestamp {
        Timestamp::from_millis(self.due)
    }

    pub(super) fn length(&self) -> Length {
        self.delay.map_or(Length::Until(self.due), Length::Millis)
    }
}

/// Matches the commands of one turn. They match as a set, because `select!` polls its branches in random order. Equal commands
/// match in the order of the lists, which is their order in the source.
pub(super) struct Matching<'a> {
    issued: Vec<&'a Command>,
    is_matched: Vec<bool>,
    /// All commands before this position are matched.
    first_unmatched: usize,
    /// False if two timers come from the same place in the source, such as a helper function.
    has_timer_order: bool,
}

impl<'a> Matching<'a> {
    pub(super) fn new(issued: impl Iterator<Item = (&'a Command, &'a Location<'a>)>) -> Self {
        let (issued, sources): (Vec<&Command>, Vec<&Location<'_>>) = issued.unzip();
        let mut seen = HashSet::new();
        let has_timer_order =
            issued.iter().zip(sources).all(|(command, source)| command.timer().is_none() || seen.insert(source));
        Self { is_matched: vec![false; issued.len()], first_unmatched: 0, issued, has_timer_order }
    }

    /// Returns for each recorded command the position of the issued one that reproduces it.
    pub(super) fn find(&mut self, recorded: &[&Command]) -> Vec<Option<usize>> {
        let mut equal: HashMap<&Command, VecDeque<usize>> = HashMap::new();
        for (index, command) in self.unmatched().filter(|(_, command)| command.timer().is_none()) {
            equal.entry(command).or_default().push_back(index);
        }
        let mut found: Vec<_> = recorded.iter().map(|command| equal.get_mut(*command)?.pop_front()).collect();
        found.iter().flatten().for_each(|&index| self.is_matched[index] = true);

        for (command, slot) in recorded.iter().zip(&mut found) {
            if slot.is_none() && command.invocation().is_some() {
                *slot = self.take(|issued| command.is_reproduced_by(issued));
            }
        }
        self.timers(recorded, &mut found);
        found
    }

    /// Matches timers by their names, and otherwise in order, whatever their durations are now.
    fn timers(&mut self, recorded: &[&Command], found: &mut [Option<usize>]) {
        let timers: Vec<_> =
            recorded.iter().enumerate().filter_map(|(at, command)| Some((at, command.timer()?))).collect();
        let issued = self.unmatched().filter(|(_, command)| command.timer().is_some()).count();
        // Positions mean nothing if a timer was added or removed.
        let has_order = self.has_timer_order && issued == timers.len();
        let mut match_by = |applies: fn(&Timer) -> bool, fits: fn(&Timer, &Timer) -> bool| {
            for &(at, timer) in timers.iter().filter(|(_, timer)| applies(timer)) {
                found[at] =
                    found[at].or_else(|| self.take(|issued| issued.timer().is_some_and(|new| fits(timer, new))));
            }
        };

        match_by(|old| old.name.is_some(), |old, new| old.name == new.name);
        if !has_order {
            match_by(|_| true, |old, new| (old.name.is_none() || new.name.is_none()) && old.length() == new.length());
        }
        match_by(|_| true, |old, new| old.name.is_none() || new.name.is_none());
    }

    /// Matches the first remaining issued command that fits, and returns its position.
    pub(super) fn take(&mut self, fits: impl Fn(&Command) -> bool) -> Option<usize> {
        while self.is_matched.get(self.first_unmatched) == Some(&true) {
            self.first_unmatched += 1;
        }
        let (index, _) = self.unmatched().find(|(_, command)| fits(command))?;
        self.is_matched[index] = true;
        Some(index)
    }

    /// Returns the issued commands that reproduce nothing, with their positions.
    pub(super) fn unmatched(&self) -> impl Iterator<Item = (usize, &'a Command)> + '_ {
        self.issued.iter().copied().enumerate().skip(self.first_unmatched).filter(|(index, _)| !self.is_matched[*index])
    }
}

/// Returns true if matched timers without names have exchanged their durations. Either the timers or only their durations were
/// swapped in the source, so a replay cannot tell which one had fired.
pub(super) fn has_swapped_timers<'a>(pairs: impl Iterator<Item = (&'a Command, &'a Command)>) -> bool {
    let (mut old, mut new): (Vec<_>, Vec<_>) = pairs
        .filter_map(|(old, new)| Some((old.timer()?, new.timer()?)))
        .filter(|(old, new)| old.name.is_none() && old.length() != new.length())
        .map(|(old, new)| (old.length(), new.length()))
        .unzip();
    old.sort_unstable();
    new.sort_unstable();
    !old.is_empty() && old == new
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::QueueName;

    fn step(task: &'static str, payload: &'static str) -> Command {
        let aliases: &[&str] = if task == "renamed" { &["a"] } else { &[] };
        let def = TaskDef { aliases, ..TaskDef::new(task) };
        Command::Step(Invocation::new(&def, &[NewTask::new(QueueName::default(), task, payload)], None))
    }

    fn timer(seconds: u64) -> Command {
        Command::Timer(Timer::after(Duration::from_secs(seconds)))
    }

    fn find(recorded: &[Command], issued: &[Command]) -> Vec<Option<usize>> {
        let sources = [Location::caller(), Location::caller()];
        Matching::new(issued.iter().zip(sources)).find(&recorded.iter().collect::<Vec<_>>())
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
    fn timers_match_in_order_unless_one_was_added() {
        assert_eq!(find(&[timer(1), timer(2)], &[timer(2), timer(3)]), [Some(0), Some(1)]);
        assert_eq!(find(&[timer(2)], &[timer(1), timer(2)]), [Some(1)]);
    }

    #[test]
    fn timers_from_one_place_match_by_their_durations_first() {
        let source = Location::caller();
        let issued = [timer(2), timer(3)];
        assert_eq!(Matching::new(issued.iter().zip([source; 2])).find(&[&timer(1), &timer(2)]), [Some(1), Some(0)]);
    }

    #[test]
    fn only_an_exchange_of_durations_counts_as_a_swap() {
        let is_swap = |new: [u64; 2]| has_swapped_timers([timer(1), timer(2)].iter().zip(&new.map(timer)));
        assert_eq!([[2, 1], [1, 2], [2, 3]].map(is_swap), [true, false, false]);
    }
}
