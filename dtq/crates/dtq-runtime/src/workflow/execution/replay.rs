//! Replays recorded activations, and explains how a function differs from them.
//!
//! For each activation, the function gets the recorded result, and its commands are matched with the recorded ones. A
//! *missing* command was recorded but not issued, and an *extra* one was issued but not recorded. Both block the
//! workflow, with one exception: a new version may add commands to the last activation, because no later result can
//! contradict them. They are recorded as an *extension* of that activation.

use std::mem::take;

use dtq_core::types::Timestamp;

use super::{Execution, OfferOutcome};
use crate::workflow::commands::{Command, Invocation, Matching};
use crate::workflow::errors::Stop;
use crate::workflow::futures::{Issued, Phase};
use crate::workflow::journal::{Activation, Number, Recorded};

const PATCH_REMEDY: &str = "deploy the previous version, or guard the change with `flow.patched(..)`; if the code has not changed, \
                            it is not deterministic, for example because a helper function uses `tokio::select!` \
                            instead of `dtq::select!`";

/// The differences between a recorded activation and its replay.
#[derive(Default)]
pub(in crate::workflow) struct Differences {
    /// True if the function did not await the recorded result.
    pub(in crate::workflow) has_ignored_result: bool,
    pub(in crate::workflow) missing: Vec<Recorded>,
    pub(in crate::workflow) extra: Vec<Issued>,
    /// The steps that were reproduced with other arguments.
    pub(in crate::workflow) corrected: Vec<Number>,
    /// The patch markers that the function did not ask for.
    pub(in crate::workflow) unused_markers: Vec<Number>,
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
    /// Replays the recorded activations that are left. The function may issue further commands only in the last of them.
    pub(in crate::workflow) fn replay(&mut self) -> Result<(), Stop> {
        self.replay_correcting(|_| false)
    }

    /// Like [`Self::replay`], but the steps that `may_correct` selects may have other arguments.
    pub(in crate::workflow) fn replay_correcting(&mut self, may_correct: impl Fn(Number) -> bool) -> Result<(), Stop> {
        while let Some(activation) = self.journal.activations.pop_front() {
            let is_last = self.journal.activations.is_empty();
            let differences = self.replay_activation(&activation, is_last, &may_correct)?;
            // A function that ignores a patch marker may be the version before the patch. Its extra commands may then be
            // those that the patch has removed.
            let may_extend = is_last && differences.unused_markers.is_empty();
            let is_reproduced = !differences.has_ignored_result && differences.missing.is_empty();
            let has_forbidden_commands = !may_extend && !differences.extra.is_empty();
            if !is_reproduced || has_forbidden_commands {
                return Err(Stop::Blocked(self.describe(&activation, &differences)));
            }

            if differences.extra.is_empty() || self.journal.saga.ending.is_some() {
                self.observe();
            } else {
                self.function.flow.shared().trace.difference_accepted();
                differences.extra.iter().try_for_each(Issued::check).map_err(Stop::InvalidCallInReplay)?;
                self.record(None, differences.extra).map_err(|stop| match stop {
                    Stop::Failed(reason) => Stop::InvalidCallInReplay(reason),
                    other => other,
                })?;
            }
        }
        Ok(())
    }

    /// Gives the function the result of a recorded activation, and opens the commands that it reproduces. The caller then calls
    /// [`Self::observe`]. `may_correct` selects the steps that may have other arguments.
    pub(in crate::workflow) fn replay_activation(
        &mut self,
        activation: &Activation,
        is_last: bool,
        may_correct: impl Fn(Number) -> bool,
    ) -> Result<Differences, Stop> {
        // A marker that the function no longer asks for is ignored.
        let (markers, recorded): (Vec<_>, Vec<_>) =
            activation.commands.iter().partition(|recorded| matches!(recorded.command, Command::Patch(_)));
        let commands = recorded.iter().map(|recorded| recorded.as_issued()).collect::<Result<Vec<_>, _>>()?;
        let mut shared = self.function.flow.shared();
        shared.unused_markers.clear();
        for marker in &markers {
            let Command::Patch(name) = &marker.command else { continue };
            shared.patches.entry(name.clone()).or_insert(true);
            shared.unused_markers.push(name.clone());
        }
        shared.phase = if is_last { Phase::LastActivation(commands.clone()) } else { Phase::Replay };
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
        let mut differences = self.reproduce(&recorded, &commands, issued, may_correct)?;
        let unused = take(&mut self.function.flow.shared().unused_markers);
        let is_unused = |marker: &&Recorded| matches!(&marker.command, Command::Patch(name) if unused.contains(name));
        differences.unused_markers = markers.into_iter().filter(is_unused).map(|marker| marker.number).collect();
        Ok(differences)
    }

    /// Matches issued commands with recorded ones, and opens those that match. `commands` are the recorded ones as they were issued.
    fn reproduce(
        &mut self,
        recorded: &[&Recorded],
        commands: &[Command],
        issued: Vec<Issued>,
        may_correct: impl Fn(Number) -> bool,
    ) -> Result<Differences, Stop> {
        let mut differences = Differences::default();
        let mut matching = Matching::new(issued.iter().map(|issued| &issued.command));
        // For each recorded command, the index of the issued one that reproduces it. The original commands of the
        // activation are matched first, and then those of each extension.
        let mut found: Vec<Option<usize>> = Vec::new();
        for chunk in recorded.chunk_by(|one, other| one.extension == other.extension) {
            let start = found.len();
            found.extend(matching.find(&commands[start..start + chunk.len()]));
        }

        // A step that may be corrected also matches a call of its task with other arguments.
        for (recorded, slot) in recorded.iter().zip(&mut found) {
            let Command::Step(old) = &recorded.command else { continue };
            if slot.is_some() || !may_correct(recorded.number) {
                continue;
            }
            *slot = matching
                .take(|issued| matches!(issued, Command::Step(new) if old.has_same_tasks(new) && old.role == new.role));
            if slot.is_some() {
                differences.corrected.push(recorded.number);
            }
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
            // A step that runs again is recorded again, with the arguments and options that it has now.
            let recorded = if may_correct(recorded.number) {
                issued.check().map_err(Stop::Failed)?;
                Recorded::new(recorded.number, &issued, self.journal.now)?
            } else {
                recorded.clone()
            };
            self.open(issued, recorded).map_err(Stop::Blocked)?;
        }
        differences.extra = issued.into_iter().flatten().collect();
        Ok(differences)
    }

    /// Explains how a replay differs from a recorded activation.
    fn describe(&self, activation: &Activation, differences: &Differences) -> String {
        let expected = self.describe_expected(activation, differences);
        let actual = self.describe_actual(differences);
        match differences.call_with_other_arguments() {
            Some((old, new)) => format!(
                "the history has {expected}, but the function called it with different arguments ({}): deploy the \
                 previous version, guard a new call with `flow.patched(..)`, or add `.named({:?})` if it is the same \
                 step; if the code has not changed, take times and random values from `flow` or from a step, and \
                 replace `HashSet` with `BTreeSet`, and `tokio::select!` with `dtq::select!`",
                old.changed_arguments(new).collect::<Vec<_>>().join(", "),
                old.name()
            ),
            None => format!("the history has {expected}, but the function {actual}: {PATCH_REMEDY}"),
        }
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
