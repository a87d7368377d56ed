//! Replays recorded activations, and explains how a function differs from them.
//!
//! For each activation, the function gets the recorded result, and its commands are matched with the recorded ones. Any
//! missing or extra command blocks the workflow, with one exception: a new version may extend the last activation with
//! more commands, because no later result can contradict them.
//!
//! A patch marker is missing if the function has not reached its patch. That blocks the version before the patch even
//! if its commands happen to match, because it would continue in the old branch, which the new version could not
//! replay.

use dtq_core::internal::sorted_distinct;
use dtq_core::types::Timestamp;

use super::{Execution, OfferOutcome};
use crate::workflow::commands::{Command, Invocation, Matching};
use crate::workflow::entries::{Activation, Recorded};
use crate::workflow::errors::Stop;
use crate::workflow::futures::{Issued, Phase};

const PATCH_REMEDY: &str = "deploy the previous version, or guard the change with `flow.patched(..)`; if the code has \
                            not changed, it is not deterministic, for example because a helper function uses \
                            `tokio::select!` instead of `dtq::select!`";

/// The differences between a recorded activation and its replay.
#[derive(Default)]
pub(in crate::workflow) struct Differences {
    /// True if the function did not await the recorded result.
    pub(in crate::workflow) has_ignored_result: bool,
    pub(in crate::workflow) missing: Vec<Recorded>,
    pub(in crate::workflow) extra: Vec<Issued>,
}

impl Differences {
    /// Returns the recorded and the issued call, if the first missing command was issued with other arguments.
    fn call_with_other_arguments(&self) -> Option<(&Invocation, &Invocation)> {
        let missing = &self.missing.first()?.command;
        let old = missing.invocation()?;
        for issued in &self.extra {
            let Some(new) = issued.command.invocation() else { continue };
            if missing.is_same_kind(&issued.command) && old.has_same_tasks(new) && new.name.is_none() {
                return Some((old, new));
            }
        }
        None
    }
}

impl Execution {
    /// Replays the recorded activations that are left. The function may issue further commands only in the last of
    /// them.
    pub(in crate::workflow) fn replay(&mut self) -> Result<(), Stop> {
        while let Some(activation) = self.journal.activations.pop_front() {
            let is_last = self.journal.activations.is_empty();
            let differences = self.replay_activation(&activation, is_last)?;
            let is_reproduced = !differences.has_ignored_result && differences.missing.is_empty();
            let has_forbidden_commands = !is_last && !differences.extra.is_empty();
            if !is_reproduced || has_forbidden_commands {
                return Err(Stop::Blocked(
                    self.describe(&activation, &differences) + &self.describe_unapplied_patches(),
                ));
            }

            if differences.extra.is_empty() || self.journal.saga.ending.is_some() {
                self.observe();
            } else {
                self.function.flow.shared().trace.difference_accepted();
                let checked = differences.extra.iter().try_for_each(|issued| issued.check(self.journal.now));
                checked.and_then(|()| self.record(None, differences.extra)).map_err(|stop| match stop {
                    Stop::Failed(reason) => Stop::InvalidCallInReplay(reason),
                    other => other,
                })?;
            }
        }
        Ok(())
    }

    /// Gives the function the result of a recorded activation, and opens the commands that it reproduces. The caller
    /// then calls [`Self::observe`].
    pub(in crate::workflow) fn replay_activation(
        &mut self,
        activation: &Activation,
        is_last: bool,
    ) -> Result<Differences, Stop> {
        let (markers, recorded): (Vec<_>, Vec<_>) =
            activation.commands.iter().partition(|recorded| recorded.command.is_marker());
        let commands = recorded.iter().map(|recorded| recorded.as_issued()).collect::<Result<Vec<_>, _>>()?;
        let mut shared = self.function.flow.shared();
        let patches = markers.iter().filter_map(|marker| marker.command.patch_name());
        shared.recorded_markers = patches.map(str::to_owned).collect();
        shared.phase = if is_last && self.journal.saga.ending.is_none() {
            let dropped = activation.dropped.iter().filter_map(|&number| self.mailbox.get(number));
            Phase::LastActivation { commands: commands.clone(), dropped: dropped.map(|open| open.future).collect() }
        } else {
            Phase::Replay
        };
        drop(shared);

        // An invalid call of a newer version must not fail a workflow that the previous version can continue.
        let outcome = self.offer(activation.received, Timestamp::from_millis(activation.at));
        match outcome.map_err(|stop| Stop::Blocked(stop.into_message()))? {
            OfferOutcome::Received => {}
            // The workflow is already ending, perhaps because of this very call.
            OfferOutcome::InvalidCall(_) if is_last && self.journal.saga.ending.is_some() => {}
            OfferOutcome::InvalidCall(reason) if is_last => return Err(Stop::InvalidCallInReplay(reason)),
            OfferOutcome::InvalidCall(reason) => return Err(Stop::Blocked(reason)),
            OfferOutcome::Ignored => return Ok(Differences { has_ignored_result: true, ..Differences::default() }),
            OfferOutcome::Unreadable(error) => return Err(self.unreadable(activation.received, &error)),
        }
        let issued = self.function.flow.shared().take_issued();
        let mut differences = self.reproduce(&recorded, &commands, issued)?;

        let mut shared = self.function.flow.shared();
        shared.recorded_markers.clear();
        for marker in markers {
            if let Command::Patch(name) = &marker.command
                && shared.patches.get(name) != Some(&true)
            {
                differences.missing.push(marker.clone());
            }
        }
        // The earliest missing command is the likely cause of the others.
        differences.missing.sort_by_key(|recorded| recorded.number);
        Ok(differences)
    }

    /// Matches issued commands with recorded ones, and opens those that match. `commands` are the recorded ones as they
    /// were issued.
    fn reproduce(
        &mut self,
        recorded: &[&Recorded],
        commands: &[Command],
        issued: Vec<Issued>,
    ) -> Result<Differences, Stop> {
        let mut differences = Differences::default();
        let mut matching = Matching::new(issued.iter().map(|issued| &issued.command));
        // For each recorded command, the index of the issued one that reproduces it. The original commands of the
        // activation are matched first, and then those that each later version has added.
        let mut found: Vec<Option<usize>> = Vec::new();
        for chunk in recorded.chunk_by(|one, other| one.extension == other.extension) {
            let start = found.len();
            found.extend(matching.find(&commands[start..start + chunk.len()]));
        }

        let mut issued: Vec<_> = issued.into_iter().map(Some).collect();
        for ((&recorded, command), index) in recorded.iter().zip(commands).zip(found) {
            let Some(issued) = index.and_then(|index| issued[index].take()) else {
                differences.missing.push(Recorded { command: command.clone(), ..recorded.clone() });
                continue;
            };
            if issued.command != *command {
                self.function.flow.shared().trace.difference_accepted();
            }
            self.open(issued, recorded.clone()).map_err(Stop::Blocked)?;
        }
        differences.extra = issued.into_iter().flatten().collect();
        Ok(differences)
    }

    /// Explains how a replay differs from a recorded activation.
    fn describe(&self, activation: &Activation, differences: &Differences) -> String {
        let expected = self.describe_expected(activation, differences);
        let actual = self.describe_actual(differences);
        if let Some(name) = differences.missing.first().and_then(|missing| missing.command.patch_name()) {
            return format!(
                "the history has {expected}, but the function {actual}: deploy a version that reaches this patch at \
                 the same point, or finish deploying it; if you have deleted the old branch, call \
                 `flow.deprecate_patch({name:?})` where `flow.patched` was"
            );
        }
        match differences.call_with_other_arguments() {
            Some((old, new)) => format!(
                "the history has {expected}, but the function called it with different arguments ({}): deploy the \
                 previous version, guard a new call with `flow.patched(..)`, or add `.named({:?})` if it is the same \
                 step; if the code has not changed, take times and random values from `flow` or from a step, iterate \
                 over a `BTreeSet` instead of a `HashSet`, and replace `tokio::select!` with `dtq::select!`",
                old.changed_arguments(new).collect::<Vec<_>>().join(", "),
                old.name()
            ),
            None => format!("the history has {expected}, but the function {actual}: {PATCH_REMEDY}"),
        }
    }

    /// Names the patches that have not applied. One of them may be misspelt, or deprecated too early.
    fn describe_unapplied_patches(&self) -> String {
        let shared = self.function.flow.shared();
        let unapplied = shared.patches.iter().filter(|(_, is_patched)| !**is_patched);
        let names = sorted_distinct(unapplied.map(|(name, _)| format!("`{name}`")));
        if names.is_empty() {
            return String::new();
        }
        format!("; this workflow has no marker for {}, so it may still need the old branch", names.join(" or "))
    }

    /// Completes the sentence "the history has ...".
    fn describe_expected(&self, activation: &Activation, differences: &Differences) -> String {
        if let Some(missing) = differences.missing.first() {
            return with_source(missing);
        }
        if !differences.extra.is_empty() {
            return "no further command at this point".to_owned();
        }
        match activation.received.and_then(|received| self.mailbox.get(received.command)) {
            Some(open) => format!("the result of {} next", with_source(&open.recorded)),
            None => "the result of a future that the function has dropped".to_owned(),
        }
    }

    /// Completes the sentence "the function ...".
    fn describe_actual(&self, differences: &Differences) -> String {
        if let Some(issued) = differences.extra.first() {
            return format!("issued {} ({})", issued.command, issued.source_line());
        }
        if let Some(outcome) = &self.function.returned {
            return match outcome.failure() {
                Some(failure) => format!("failed with {:?}", failure.message),
                None => "returned".to_owned(),
            };
        }
        if self.function.flow.shared().continuation.is_some() {
            return "continued as new".to_owned();
        }
        if differences.missing.is_empty()
            && let Some(awaited) = self.mailbox.awaited().next()
        {
            return format!("awaits {}", with_source(awaited));
        }
        "did not issue it".to_owned()
    }
}

fn with_source(recorded: &Recorded) -> String {
    format!("{} ({})", recorded.command, recorded.source)
}
