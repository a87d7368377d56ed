//! What a requeue takes back.
//!
//! The rule: **a requeue takes back the workflow's last failure, together with the unhandled failures of steps that ran in parallel
//! with it.** A *failure* is the error of a step, or a deadline that has passed. It is *unhandled* if the function
//! issued no command in response.
//!
//! The rule needs only the history, so any client can show its consequences (`effects.rs`). The worker then removes the turns that
//! received these failures, and everything that the function no longer reproduces without them. The open steps that have not
//! succeeded run again, and the open timers start again. If a new version of the function can continue where the old one failed,
//! the worker keeps the turns, so that it repeats nothing.
//!
//! Nothing is taken back if the workflow is cancelled, or [cannot resume](Journal::can_resume).

use std::collections::{BTreeSet, HashMap};

use dtq_core::types::Status;

use super::commands::Command;
use super::errors::Stop;
use super::execution::Execution;
use super::function::Program;
use super::journal::{Entry, Journal, Number, Recorded, Reopening, Requeue, Tasks, Turn};

/// The failures that a requeue takes back in a whole journal.
pub(super) struct Rewind<'a> {
    journal: &'a Journal,
    /// The positions of the turns that received them.
    turns: BTreeSet<usize>,
    /// The position of the first turn that received any failure.
    first_failure: Option<usize>,
}

impl<'a> Rewind<'a> {
    pub(super) fn new(journal: &'a Journal) -> Self {
        let (first_failure, last) = failures(journal);
        // A workflow that was ended from outside simply continues.
        Self { journal, turns: if journal.has_concluded { last } else { BTreeSet::new() }, first_failure }
    }

    /// Returns the commands whose tasks have started since the failures that are taken back, apart from the failed steps themselves.
    pub(super) fn started_since(&self) -> Vec<&'a Recorded> {
        self.started_from(self.turns.first().copied())
    }

    /// The same since any failure, including those that the function has handled.
    pub(super) fn started_since_first_failure(&self) -> Vec<&'a Recorded> {
        self.started_from(self.first_failure)
    }

    fn started_from(&self, turn: Option<usize>) -> Vec<&'a Recorded> {
        let failed = self.turns.iter().filter_map(|&turn| Some(self.journal.turns[turn].received?.command));
        let failed: BTreeSet<_> = failed.collect();
        started_from(self.journal, turn.unwrap_or(usize::MAX))
            .filter(|recorded| !failed.contains(&recorded.number))
            .collect()
    }

    /// Returns the steps that may run again: those that have not succeeded, and were still open at the first of the failures.
    pub(super) fn steps(&self) -> impl Iterator<Item = (&'a Recorded, &'a Tasks)> + use<'a> {
        let journal = self.journal;
        // A function drops its open steps when it returns.
        let end = journal.turns.len().saturating_sub(journal.has_concluded.into());
        let earlier = journal.turns.iter().take(self.turns.first().copied().unwrap_or(end));
        let closed: BTreeSet<_> = earlier.flat_map(Turn::closed).collect();
        let open =
            journal.commands().filter(move |recorded| recorded.command.is_step() && !closed.contains(&recorded.number));
        open.filter_map(|recorded| {
            Some((recorded, journal.tasks.get(&recorded.number).filter(|tasks| !tasks.has_succeeded())?))
        })
    }
}

/// Returns the commands from a turn on whose tasks have started.
pub(super) fn started_from(journal: &Journal, turn: usize) -> impl Iterator<Item = &Recorded> {
    let commands = journal.turns.iter().skip(turn).flat_map(|turn| &turn.commands);
    commands.filter(|recorded| journal.tasks.get(&recorded.number).is_some_and(Tasks::was_enqueued))
}

/// Returns the turn that received the first failure, and the turns that the rule selects.
fn failures(journal: &Journal) -> (Option<usize>, BTreeSet<usize>) {
    let commands: HashMap<_, _> = journal.commands().map(|recorded| (recorded.number, &recorded.command)).collect();
    let is_work = |number| matches!(commands.get(number), Some(Command::Step(_) | Command::Signal(_)));
    let mut open_steps = BTreeSet::new();
    // A new section begins whenever the function starts a task while no step is open.
    let mut section = 0;
    let mut failures = Vec::new();

    for (index, turn) in journal.turns.iter().enumerate() {
        match turn.received.and_then(|received| Some((received.command, commands.get(&received.command)?))) {
            Some((number, Command::Step(_)))
                if open_steps.contains(&number) && !journal.tasks.get(&number).is_some_and(Tasks::has_succeeded) =>
            {
                failures.push((index, section));
            }
            Some((_, Command::Timer(_))) if turn.dropped.iter().any(is_work) => failures.push((index, section)),
            _ => {}
        }
        turn.closed().for_each(|number| _ = open_steps.remove(&number));
        if open_steps.is_empty() && turn.commands.iter().any(|recorded| recorded.command.invocation().is_some()) {
            section += 1;
        }
        open_steps.extend(turn.commands.iter().filter(|recorded| recorded.command.is_step()).map(|step| step.number));
    }

    let first = failures.first().map(|&(turn, _)| turn);
    let Some((last, last_section)) = failures.pop() else { return (None, BTreeSet::new()) };
    let parallel = failures.into_iter().filter(|&(_, section)| section == last_section).map(|(turn, _)| turn);
    (first, parallel.filter(|&turn| journal.turns[turn].commands.is_empty()).chain([last]).collect())
}

/// Returns the entry that carries out a requeue in a whole journal. Blocks the workflow if the function does not reproduce the
/// history.
pub(super) fn plan(program: &Program, mut journal: Journal) -> Result<Entry, Stop> {
    if journal.requeue == Some(Requeue::SkipFailed) {
        return Ok(Entry::SkipFailed);
    }
    if !journal.can_resume() || journal.cancellation.is_some() {
        return Ok(Entry::ContinueEnding);
    }
    journal.saga.ending = None;
    reopening(program, &journal).map(Entry::Reopen)
}

fn reopening(program: &Program, journal: &Journal) -> Result<Reopening, Stop> {
    let mut rewind = Rewind::new(journal);
    let steps: HashMap<_, _> = rewind.steps().map(|(recorded, tasks)| (recorded.number, tasks)).collect();
    let may_correct =
        |step| steps.get(&step).is_some_and(|tasks| tasks.ends.values().all(|end| end.status != Status::Succeeded));

    let mut unchanged = Execution::new(program.clone(), journal.clone());
    unchanged.replay_correcting(may_correct)?;
    // Without some turns, a branch that was taken by chance would look like one that depended on them.
    if unchanged.has_branches() {
        Execution::verify(program, journal, |execution| execution.replay_correcting(may_correct))?;
    }
    // A new version of the function can continue, so there is no reason to repeat anything.
    if !unchanged.has_failed() && !rewind.started_since().is_empty() {
        rewind.turns.clear();
    }

    let mut execution = Execution::new(program.clone(), journal.clone());
    let mut reopening = Reopening { turns: rewind.turns, ..Reopening::default() };
    let corrected = replay_without(&mut execution, journal, &mut reopening, may_correct)?;
    for open in execution.mailbox.open() {
        let number = open.recorded.number;
        reopening.steps.extend(steps.contains_key(&number).then(|| (number, open.recorded.clone())));
        reopening.timers.extend(open.recorded.command.timer().map(|_| number));
    }

    let is_unusable =
        |step: &&Recorded| corrected.contains(&step.number) && !reopening.steps.contains_key(&step.number);
    match journal.commands().find(is_unusable) {
        Some(Recorded { command, source, .. }) => Err(Stop::Blocked(format!(
            "the function called {command} ({source}) with different arguments, but that step does not run again"
        ))),
        None => Ok(reopening),
    }
}

/// Replays a history without the turns of `reopening`, and adds the turns and commands that depend on them. Returns the steps whose
/// arguments have changed.
fn replay_without(
    execution: &mut Execution,
    journal: &Journal,
    reopening: &mut Reopening,
    may_correct: impl Fn(Number) -> bool,
) -> Result<BTreeSet<Number>, Stop> {
    let mut corrected = BTreeSet::new();
    for (index, turn) in journal.turns.iter().enumerate() {
        if reopening.turns.contains(&index) {
            continue;
        }
        let differences = execution.replay_turn(turn, false, &may_correct)?;
        execution.observe();
        reopening.turns.extend(differences.is_refused.then_some(index));
        reopening.commands.extend(differences.missing.iter().map(|recorded| recorded.number));
        corrected.extend(differences.corrected);

        // The function takes another path from here, and only the last turn may gain commands.
        if !differences.extra.is_empty() {
            reopening.commands.extend(differences.unused_markers);
            reopening.turns.extend(index + 1..journal.turns.len());
        }
    }
    Ok(corrected)
}
