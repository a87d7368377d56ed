//! Replays recorded turns, and explains how a function differs from them.

use std::mem::take;

use dtq_core::types::Timestamp;

use super::{Delivery, Execution};
use crate::workflow::commands::{Command, Matching};
use crate::workflow::errors::Stop;
use crate::workflow::futures::{Issued, Phase};
use crate::workflow::journal::{Number, Recorded, Turn};

const PATCH_REMEDY: &str = "deploy the previous version, or guard the change with `flow.patched(..)`; if the code has not changed, \
                            it is not deterministic, for example because a helper function uses `tokio::select!` \
                            instead of `dtq::select!`";

/// The differences between a recorded turn and its replay.
#[derive(Default)]
pub(in crate::workflow) struct Differences {
    /// True if the function did not await the recorded result.
    pub(in crate::workflow) is_refused: bool,
    pub(in crate::workflow) missing: Vec<Recorded>,
    pub(in crate::workflow) extra: Vec<Issued>,
    /// The steps that were reproduced with other arguments.
    pub(in crate::workflow) corrected: Vec<Number>,
    /// The patch markers that the function did not ask for.
    pub(in crate::workflow) unused_markers: Vec<Number>,
}

impl Execution {
    /// Replays the recorded turns that are left. The function may issue further commands only in the last of them.
    pub(in crate::workflow) fn replay(&mut self) -> Result<(), Stop> {
        self.replay_correcting(|_| false)
    }

    /// Like [`Self::replay`], but the steps that `may_correct` selects may have other arguments.
    pub(in crate::workflow) fn replay_correcting(&mut self, may_correct: impl Fn(Number) -> bool) -> Result<(), Stop> {
        while let Some(turn) = self.journal.turns.pop_front() {
            let is_last = self.journal.turns.is_empty();
            let differences = self.replay_turn(&turn, is_last, &may_correct)?;
            // With an unused marker, this may be the version before the patch, whose commands the patch has removed.
            let may_extend = is_last && differences.unused_markers.is_empty();
            if differences.is_refused || !differences.missing.is_empty() || !may_extend && !differences.extra.is_empty()
            {
                return Err(Stop::Blocked(self.describe(&turn, &differences)));
            }

            if differences.extra.is_empty() || self.journal.saga.ending.is_some() {
                self.observe();
            } else {
                self.function.flow.shared().trace.difference_accepted();
                differences.extra.iter().try_for_each(Issued::check).map_err(Stop::Blocked)?;
                self.record(None, differences.extra).map_err(|stop| Stop::Blocked(stop.into_message()))?;
            }
        }
        Ok(())
    }

    /// Gives the function the result of a recorded turn, and opens the commands that it reproduces. The caller then calls
    /// [`Self::observe`]. `may_correct` selects the steps that may have other arguments.
    pub(in crate::workflow) fn replay_turn(
        &mut self,
        turn: &Turn,
        is_last: bool,
        may_correct: impl Fn(Number) -> bool,
    ) -> Result<Differences, Stop> {
        // A marker that the function no longer asks for is ignored.
        let (markers, recorded): (Vec<_>, Vec<_>) =
            turn.commands.iter().partition(|recorded| matches!(recorded.command, Command::Patch(_)));
        let commands = recorded.iter().map(|recorded| recorded.as_issued()).collect::<Result<Vec<_>, _>>()?;
        let mut shared = self.function.flow.shared();
        shared.unused_markers.clear();
        for marker in &markers {
            let Command::Patch(name) = &marker.command else { continue };
            shared.patches.entry(name.clone()).or_insert(true);
            shared.unused_markers.push(name.clone());
        }
        shared.phase = if is_last { Phase::LastTurn(commands.clone()) } else { Phase::Replay };
        drop(shared);

        // An invalid call of a newer version must not fail a workflow that the previous version can continue.
        match self
            .deliver(turn.received, Timestamp::from_millis(turn.at))
            .map_err(|stop| Stop::Blocked(stop.into_message()))?
        {
            Delivery::Received => {}
            Delivery::InvalidCall(_) if is_last && self.journal.saga.ending.is_some() => {}
            Delivery::InvalidCall(reason) => return Err(Stop::Blocked(reason)),
            Delivery::Ignored => return Ok(Differences { is_refused: true, ..Differences::default() }),
            Delivery::Unreadable(error) => return Err(self.unreadable(turn.received, &error)),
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
        let mut found = Vec::new();
        for part in recorded.chunk_by(|one, other| one.extension == other.extension) {
            found.extend(matching.find(&commands[found.len()..][..part.len()]));
        }
        for (recorded, slot) in recorded.iter().zip(&mut found) {
            if let (Command::Step(old), None, true) = (&recorded.command, *slot, may_correct(recorded.number)) {
                *slot = matching.take(
                    |issued| matches!(issued, Command::Step(new) if old.has_same_tasks(new) && old.role == new.role),
                );
                differences.corrected.extend(slot.map(|_| recorded.number));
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

    /// Explains how a replay differs from a recorded turn.
    fn describe(&self, turn: &Turn, Differences { missing, extra, .. }: &Differences) -> String {
        let with_source = |recorded: &Recorded| format!("{} ({})", recorded.command, recorded.source);
        let awaited = self.mailbox.awaited().next();
        let actual = match (extra.first(), &self.function.returned, awaited) {
            (Some(issued), ..) => format!("issued {} ({})", issued.command, issued.source_line()),
            (None, Some(outcome), _) => match outcome.failure() {
                Some(failure) => format!("failed with {:?}", failure.message),
                None => "returned".to_owned(),
            },
            _ if self.function.flow.shared().continuation.is_some() => "continued as new".to_owned(),
            (None, None, Some(awaited)) if missing.is_empty() => format!("awaits {}", with_source(awaited)),
            _ => "did not issue it".to_owned(),
        };
        let refused = turn.received.and_then(|received| self.mailbox.get(received.command));
        let expected = match (missing.first(), refused) {
            (Some(missing), _) => with_source(missing),
            (None, _) if !extra.is_empty() => "no further command at this point".to_owned(),
            (None, Some(open)) => format!("the result of {} next", with_source(&open.recorded)),
            (None, None) => "the result of a future that the function has dropped".to_owned(),
        };

        let old = missing.first().and_then(|recorded| recorded.command.invocation());
        let is_same_kind =
            |issued: &&Issued| missing.first().is_some_and(|old| old.command.is_same_kind(&issued.command));
        let mut new = extra.iter().filter(is_same_kind).filter_map(|issued| issued.command.invocation());
        match old.and_then(|old| Some((old, new.find(|new| old.has_same_tasks(new) && new.name.is_none())?))) {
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
}
