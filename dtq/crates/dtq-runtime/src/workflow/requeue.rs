//! What a requeue takes back.
//!
//! The rule: **a requeue takes back the workflow's last failure, together with the unhandled failures of steps that ran
//! in parallel with it.** This covers both step errors and missed deadlines. The function has handled a failure if it
//! issued any command in response, other than a patch marker.
//!
//! The rule needs only the history, so any client can check it (`requeue_check.rs`). The worker then removes the
//! activations that received these failures, and everything that the function no longer reproduces without them. The
//! open steps that have not succeeded run again, and the open timers start again. If a new version of the function can
//! continue where the old one failed, the worker keeps the activations, so that it repeats nothing.
//!
//! Nothing is taken back if the workflow is cancelled, or [cannot resume](Journal::can_resume).

use std::collections::{BTreeSet, HashMap};

use super::command_tasks::CommandTasks;
use super::commands::Command;
use super::entries::{Activation, Entry, Number, Recorded, Reopening};
use super::errors::Stop;
use super::execution::Execution;
use super::function::Program;
use super::journal::{Journal, Requeue};
use super::saga::Ending;

/// The failures that a requeue takes back in a journal that has not been replayed.
pub(super) struct Rewind<'a> {
    journal: &'a Journal,
    /// The positions of the activations that received them.
    activations: BTreeSet<usize>,
}

impl<'a> Rewind<'a> {
    pub(super) fn new(journal: &'a Journal) -> Self {
        // A workflow that was ended from outside simply continues.
        let activations = if journal.has_concluded { taken_back(journal) } else { BTreeSet::new() };
        Self { journal, activations }
    }

    /// Returns the commands whose tasks have started since the failures, or later than a step that may run again. Such
    /// a step can be much older than the failures, if the function has not awaited it.
    pub(super) fn started_meanwhile(&self) -> Vec<&'a Recorded> {
        let steps: BTreeSet<_> = self.steps().map(|(step, _)| step.number).collect();
        let issues_step = |activation: &Activation| activation.commands.iter().any(|step| steps.contains(&step.number));
        let after_step = self.journal.activations.iter().position(issues_step).map(|index| index + 1);
        let first = after_step.into_iter().chain(self.activations.first().copied()).min();
        let mut started =
            Vec::from_iter(first.into_iter().flat_map(|activation| started_from(self.journal, activation)));

        // A child workflow or a delayed task that was open beside such a step may have begun its work at any later
        // time.
        let earlier = self.journal.activations.iter().take(after_step.unwrap_or(0));
        let closed: BTreeSet<_> = earlier.clone().flat_map(Activation::closed).collect();
        for other in earlier.flat_map(|activation| &activation.commands) {
            let Some(tasks) = self.journal.tasks.get(&other.number) else { continue };
            let works_later = other.is_delayed || other.calls_workflow;
            // The parts of one `run_many` run beside each other.
            let has_sibling = tasks.count > 1 || steps.iter().any(|&step| step != other.number);
            let is_beside_step = !closed.contains(&other.number) && has_sibling;
            if works_later && is_beside_step && (0..tasks.count).any(|part| tasks.may_have_started(part)) {
                started.push(other);
            }
        }
        started
    }

    /// Returns the steps that may run again: losers and those that have not succeeded, if they were still open at the
    /// first of the failures.
    pub(super) fn steps(&self) -> impl Iterator<Item = (&'a Recorded, &'a CommandTasks)> + use<'a> {
        let journal = self.journal;
        let end = if let Some(&first) = self.activations.first() {
            first
        } else if journal.has_concluded {
            // A function drops its open steps when it returns, so the last activation does not count.
            journal.activations.len().saturating_sub(1)
        } else {
            journal.activations.len()
        };
        let earlier = journal.activations.iter().take(end);
        let closed: BTreeSet<_> = earlier.flat_map(Activation::closed).collect();
        let open =
            journal.commands().filter(move |recorded| recorded.command.is_step() && !closed.contains(&recorded.number));
        open.filter_map(|recorded| {
            let has_lost = journal.saga.losers.contains(&recorded.number);
            Some((recorded, journal.tasks.get(&recorded.number).filter(|tasks| has_lost || !tasks.has_succeeded())?))
        })
    }
}

/// Returns the commands whose tasks have started, in the activation with this index and in all later ones.
pub(super) fn started_from(journal: &Journal, activation: usize) -> impl Iterator<Item = &Recorded> {
    let commands = journal.activations.iter().skip(activation).flat_map(|activation| &activation.commands);
    commands.filter(|recorded| journal.tasks.get(&recorded.number).is_some_and(CommandTasks::was_enqueued))
}

/// A failure that the function has received.
struct Failure {
    /// The index of the activation that received it.
    activation: usize,
    /// Failures in the same section count as parallel. A new section begins whenever the function starts a task while
    /// no step is open.
    section: usize,
}

/// Returns all failures, in the order in which the function received them.
fn failures(journal: &Journal) -> Vec<Failure> {
    let commands: HashMap<_, _> = journal.commands().map(|recorded| (recorded.number, &recorded.command)).collect();
    let is_step_or_signal = |number| matches!(commands.get(number), Some(Command::Step(_) | Command::Signal(_)));
    let mut open_steps: BTreeSet<Number> = BTreeSet::new();
    let mut section = 0;
    let mut failures = Vec::new();

    for (index, activation) in journal.activations.iter().enumerate() {
        if let Some(received) = activation.received {
            let number = received.command;
            let is_failure = match commands.get(&number) {
                Some(Command::Step(_)) => {
                    open_steps.contains(&number) && !journal.tasks.get(&number).is_some_and(CommandTasks::has_succeeded)
                }
                // A timer was a deadline if it made the function stop waiting for something else.
                Some(Command::Timer(timer)) => {
                    !timer.is_of_try_signal() && activation.dropped.iter().any(is_step_or_signal)
                }
                _ => false,
            };
            if is_failure {
                failures.push(Failure { activation: index, section });
            }
        }
        for number in activation.closed() {
            open_steps.remove(&number);
        }
        if open_steps.is_empty() && activation.commands.iter().any(|recorded| recorded.command.invocation().is_some()) {
            section += 1;
        }
        open_steps
            .extend(activation.commands.iter().filter(|recorded| recorded.command.is_step()).map(|step| step.number));
    }
    failures
}

/// Returns the activations of the last failure, and of the unhandled failures in parallel with it.
fn taken_back(journal: &Journal) -> BTreeSet<usize> {
    let failures = failures(journal);
    let Some((last, earlier)) = failures.split_last() else { return BTreeSet::new() };
    let mut activations = BTreeSet::from([last.activation]);
    for failure in earlier {
        let response = &journal.activations[failure.activation].commands;
        let is_unhandled = response.iter().all(|recorded| recorded.command.is_marker());
        if is_unhandled && failure.section == last.section {
            activations.insert(failure.activation);
        }
    }
    activations
}

/// Returns the entry that carries out a requeue. The journal must not have been replayed. Blocks the workflow if the
/// function does not reproduce the history. An aborted workflow whose next call is invalid fails again, with the error
/// of that call.
pub(super) fn plan(program: &Program, mut journal: Journal) -> Result<Entry, Stop> {
    if journal.requeue == Some(Requeue::SkipFailed) {
        return Ok(Entry::SkipFailed);
    }
    if !journal.can_resume() || journal.cancellation.is_some() {
        return Ok(Entry::ContinueEnding);
    }
    // Failing again would leave the steps in doubt unanswered. With such steps, the workflow is blocked until the call
    // is fixed.
    let may_fail_again = matches!(journal.saga.ending, Some(Ending::Aborted(_))) && !journal.has_steps_in_doubt();
    journal.saga.ending = None;
    match reopening(program, &journal) {
        Err(Stop::InvalidCallInReplay(reason)) if may_fail_again => Err(Stop::Failed(reason)),
        planned => planned.map(Entry::Reopen),
    }
}

/// Replays the function twice: on the whole history, to check that it still matches, and then without the failures, to
/// find out what depends on them.
fn reopening(program: &Program, journal: &Journal) -> Result<Reopening, Stop> {
    let mut rewind = Rewind::new(journal);
    let steps: BTreeSet<_> = rewind.steps().map(|(recorded, _)| recorded.number).collect();

    let mut unchanged = Execution::new(program.clone(), journal.clone());
    unchanged.replay()?;
    // The second replay leaves out activations. It would mistake a branch that was taken by chance for one that depends
    // on them.
    if unchanged.has_branches() {
        Execution::verify(program, journal, Execution::replay)?;
    }
    // A new version of the function can continue, so there is no reason to repeat anything.
    let has_responded = rewind.activations.first().is_some_and(|&first| started_from(journal, first).next().is_some());
    if !unchanged.has_failed() && has_responded {
        rewind.activations.clear();
    }

    let mut execution = Execution::new(program.clone(), journal.clone());
    let mut reopening = Reopening { activations: rewind.activations, ..Reopening::default() };
    replay_without(&mut execution, journal, &mut reopening)?;
    for open in execution.mailbox.open() {
        let number = open.recorded.number;
        if steps.contains(&number) {
            reopening.steps.insert(number);
        }
        if open.recorded.command.timer().is_some() {
            reopening.timers.insert(number);
        }
    }
    Ok(reopening)
}

/// Replays a history without the activations of `reopening`, and adds the activations and commands that depend on them.
fn replay_without(execution: &mut Execution, journal: &Journal, reopening: &mut Reopening) -> Result<(), Stop> {
    for (index, activation) in journal.activations.iter().enumerate() {
        if reopening.activations.contains(&index) {
            continue;
        }
        let is_last = false;
        let differences = execution.replay_activation(activation, is_last)?;
        execution.observe();
        if differences.has_ignored_result {
            reopening.activations.insert(index);
        }
        reopening.commands.extend(differences.missing.iter().map(|recorded| recorded.number));

        // The function takes another path from here, and only the last activation may gain commands.
        if !differences.extra.is_empty() {
            reopening.activations.extend(index + 1..journal.activations.len());
        }
    }
    Ok(())
}
