//! Decides what a requeue reopens.
//!
//! A failure is taken back if the function, replayed without it, still reproduces all other recorded steps. A step that ran in an
//! unrelated branch is reproduced, and a refund is not. Afterwards, the open steps that have not succeeded run again, and the open
//! timers start again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem::take;

use super::commands::{Command, Invocation};
use super::errors::Stop;
use super::execution::Execution;
use super::function::Program;
use super::journal::{Journal, Number, Recorded, Reopening, Tasks, Turn};
use crate::types::Status;

/// The maximum number of trial replays. The latest failures are tried first.
const MAX_TRIALS: usize = 100;

/// The answer to a requeue.
pub(super) struct Plan {
    pub(super) reopening: Reopening,
    /// Set if the function fails again at once: why no failure was taken back.
    pub(super) obstacle: Option<String>,
}

/// Plans the requeue of a workflow with a whole journal. Returns an error if the function does not reproduce the history.
pub(super) fn plan(program: &Program, mut journal: Journal) -> Result<Plan, Stop> {
    let turns = Vec::from(take(&mut journal.turns));
    let recorded = turns.iter().flat_map(|turn| &turn.commands).map(|recorded| (recorded.number, recorded)).collect();
    let mut search =
        Search { program, journal: &journal, turns: &turns, recorded, trials: 0, best: None, obstacle: None };

    let (failures, deadlines) = search.candidates();
    search.take_back(&failures)?;
    if search.best.is_none() {
        search.best = Some(search.replay_without(BTreeSet::new())?.map_err(Stop::Invalid)?);
    }
    // A deadline is taken back only if it still causes a failure.
    for deadline in deadlines.into_iter().rev() {
        if search.best.as_ref().is_some_and(|best| best.has_failed) {
            search.take_back(&[deadline])?;
        }
    }

    let Trial { reopening, has_failed } = search.best.unwrap_or_default();
    let obstacle = search.obstacle.unwrap_or_else(|| "the function itself returned the error".to_owned());
    Ok(Plan { reopening, obstacle: has_failed.then_some(obstacle) })
}

/// A replay without some turns that reproduced the others.
#[derive(Default)]
struct Trial {
    reopening: Reopening,
    has_failed: bool,
}

struct Search<'a> {
    program: &'a Program,
    /// The journal without its turns.
    journal: &'a Journal,
    turns: &'a [Turn],
    recorded: HashMap<Number, &'a Recorded>,
    trials: usize,
    /// The trial without all turns that were taken back so far.
    best: Option<Trial>,
    /// Why the latest failure that was rejected cannot be taken back.
    obstacle: Option<String>,
}

impl Search<'_> {
    /// Returns the turns that received a failure or the cancellation, and those in which a timer won a race.
    fn candidates(&self) -> (Vec<usize>, Vec<usize>) {
        let mut failures = Vec::new();
        let mut deadlines = Vec::new();
        for (index, turn) in self.turns.iter().enumerate() {
            let Some(Recorded { number, command, .. }) = self.received(turn) else { continue };
            match command {
                Command::Step(_) if self.journal.tasks.get(number).is_some_and(Tasks::has_succeeded) => {}
                Command::Step(_) | Command::Cancellation => failures.push(index),
                Command::Timer(_) if !turn.dropped.is_empty() => deadlines.push(index),
                _ => {}
            }
        }
        (failures, deadlines)
    }

    fn received(&self, turn: &Turn) -> Option<&Recorded> {
        self.recorded.get(&turn.received?.command).copied()
    }

    /// Takes back as many of these turns as possible: all at once, or else those of each half.
    fn take_back(&mut self, turns: &[usize]) -> Result<(), Stop> {
        if turns.is_empty() || self.trials == MAX_TRIALS {
            return Ok(());
        }
        self.trials += 1;

        let earlier = self.best.iter().flat_map(|best| &best.reopening.turns);
        match (self.replay_without(earlier.chain(turns).copied().collect())?, turns) {
            (Ok(trial), _) => self.best = Some(trial),
            (Err(reason), &[turn]) => {
                let cause = match self.received(&self.turns[turn]).map(|recorded| &recorded.command) {
                    Some(Command::Step(invocation)) => format!("the step {invocation} failed"),
                    Some(Command::Timer(_)) => "its deadline passed".to_owned(),
                    _ => "it was cancelled".to_owned(),
                };
                self.obstacle.get_or_insert(format!("after {cause}, {reason}"));
            }
            (Err(_), _) => {
                let (first, second) = turns.split_at(turns.len() / 2);
                self.take_back(second)?;
                self.take_back(first)?;
            }
        }
        Ok(())
    }

    /// Replays the history without some turns, and without those that depend on them. Returns the reason if that is impossible.
    fn replay_without(&self, turns: BTreeSet<usize>) -> Result<Result<Trial, String>, Stop> {
        let is_complete = turns.is_empty();
        let last_kept = (0..self.turns.len()).rfind(|index| !turns.contains(index));
        let mut execution = Execution::new(self.program.clone(), self.journal.clone());
        let mut reopening = Reopening { turns, ..Reopening::default() };
        let mut corrected = BTreeMap::new();

        for (index, turn) in self.turns.iter().enumerate() {
            // An alert in direct reaction to the failure may be sent again. Any other detached task must not run twice.
            let may_repeat_detached = reopening.turns.contains(&index) || index + 1 == self.turns.len();
            let mut missing = &turn.commands;
            let differences;
            if !reopening.turns.contains(&index) {
                differences =
                    execution.replay_turn(turn, Some(index) == last_kept, |number| self.may_correct(number))?;
                execution.observe();
                let differs = differences.is_refused || !differences.missing.is_empty();
                if is_complete && differs || Some(index) != last_kept && !differences.extra.is_empty() {
                    return Ok(Err(execution.describe(turn, &differences)));
                }

                if differences.is_refused {
                    reopening.turns.insert(index);
                } else {
                    missing = &differences.missing;
                    reopening.commands.extend(missing.iter().map(|recorded| recorded.number));
                }
                corrected.extend(differences.corrected.iter().cloned());
            }

            if let Some(effect) = missing.iter().find(|recorded| self.has_effect(recorded, may_repeat_detached)) {
                return Ok(Err(format!("the workflow ran {}, which a requeue cannot undo", effect.command)));
            }
        }
        Ok(self.finish(&execution, reopening, corrected))
    }

    /// Returns true if the arguments of a step may change, because none of its tasks has succeeded.
    fn may_correct(&self, step: Number) -> bool {
        self.journal
            .tasks
            .get(&step)
            .is_some_and(|tasks| tasks.ends.values().all(|end| end.status != Status::Succeeded))
    }

    /// Returns true if a command has had an effect that must not be forgotten.
    fn has_effect(&self, recorded: &Recorded, may_repeat_detached: bool) -> bool {
        let has_run = self
            .journal
            .tasks
            .get(&recorded.number)
            .is_some_and(|tasks| tasks.enqueued > 0 || !tasks.ends.is_empty() || !tasks.previous.is_empty());
        has_run && !(may_repeat_detached && matches!(recorded.command, Command::Enqueue(_)))
    }

    /// Adds the open steps and timers of a successful replay to its reopening.
    fn finish(
        &self,
        execution: &Execution,
        mut reopening: Reopening,
        mut corrected: BTreeMap<Number, Invocation>,
    ) -> Result<Trial, String> {
        for open in execution.mailbox.open().filter(|open| !open.is_cancelled) {
            let number = open.recorded.number;
            match &open.recorded.command {
                Command::Step(invocation)
                    if self.journal.tasks.get(&number).is_some_and(|tasks| !tasks.has_succeeded()) =>
                {
                    reopening.steps.insert(number, corrected.remove(&number).unwrap_or_else(|| invocation.clone()));
                }
                Command::Timer(_) => drop(reopening.timers.insert(number)),
                _ => {}
            }
        }

        match corrected.first_key_value() {
            Some((_, step)) => Err(format!("the step {step} was called with other arguments, and cannot run again")),
            None => Ok(Trial { reopening, has_failed: execution.has_failed() }),
        }
    }
}
