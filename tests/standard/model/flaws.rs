//! Tests of the comparison itself, without a store: it must detect changed copies of the model.

use proptest::strategy::Strategy;

use super::answers::{Answer, Call, Seen, Step};
use super::operations::{End, KeyMode, New, Operation, UniqueKey, sequence, task_sequence};
use super::play::play;
use super::pure::Model;
use super::subject::Subject;
use super::{LENGTH, search};

/// How many sequences may be needed to find a flaw.
const CASES: u32 = 245;

/// A model with a fault in each step.
struct Bent {
    model: Model,
    bend: fn(Step) -> Step,
}

impl Subject for Bent {
    fn call(&mut self, step: &Step) -> Result<Answer, String> {
        Ok(self.model.call(&(self.bend)(step.clone()), None))
    }

    fn look(&mut self, tasks: &[usize]) -> Result<Seen, String> {
        Ok(self.model.seen(tasks))
    }
}

fn try_copy(bend: fn(Step) -> Step) -> Result<(), (String, Vec<Operation>)> {
    try_copy_with(&task_sequence(LENGTH), bend)
}

fn try_copy_with(
    sequences: &impl Strategy<Value = Vec<Operation>>,
    bend: fn(Step) -> Step,
) -> Result<(), (String, Vec<Operation>)> {
    search(sequences, 1, CASES, |operations| play(operations, &mut Bent { model: Model::default(), bend }).map(drop))
}

/// Renewals end leases at once.
fn renewals_are_void(step: Step) -> Step {
    match step {
        Step::Renew { worker, leases, .. } => Step::Renew { worker, leases, lease: 0 },
        other => other,
    }
}

/// Retries are due at once.
fn retries_do_not_wait(step: Step) -> Step {
    let at_once = |(grant, end)| (grant, if let End::Retry(_) = end { End::Retry(0) } else { end });
    match step {
        Step::Settle(ends) => Step::Settle(ends.into_iter().map(at_once).collect()),
        other => other,
    }
}

/// Idempotency keys are not stored.
fn keys_are_void(step: Step) -> Step {
    match step {
        Step::Enqueue(tasks) => {
            Step::Enqueue(tasks.into_iter().map(|(n, new)| (n, New { key: None, ..new })).collect())
        }
        other => other,
    }
}

/// Calls that should be merged are skipped.
fn merged_calls_are_skipped(step: Step) -> Step {
    let finished = |unique: UniqueKey| match unique.mode {
        KeyMode::Latest => UniqueKey { mode: KeyMode::Finished, ..unique },
        _ => unique,
    };
    match step {
        Step::Enqueue(tasks) => {
            let bent = |(n, new): (usize, New)| (n, New { unique: new.unique.map(finished), ..new });
            Step::Enqueue(tasks.into_iter().map(bent).collect())
        }
        other => other,
    }
}

/// A reopened step always gets a new task.
fn previous_tasks_are_ignored(step: Step) -> Step {
    let Step::Call(call) = step else { return step };
    Step::Call(Call { previous: None, ..call })
}

/// Failed steps keep their keys after a requeue.
fn failed_steps_keep_their_keys(step: Step) -> Step {
    let Step::Call(call) = step else { return step };
    Step::Call(Call { first_after_requeue: 0, ..call })
}

/// Workflows among cancelled steps always compensate.
fn steps_are_never_forced(step: Step) -> Step {
    let Step::CancelSteps { grant, number, .. } = step else { return step };
    Step::CancelSteps { grant, number, force: false }
}

#[test]
fn the_sequences_reach_rare_states_of_workflows() {
    let flaws: [fn(Step) -> Step; 3] =
        [previous_tasks_are_ignored, failed_steps_keep_their_keys, steps_are_never_forced];
    for (index, flaw) in flaws.into_iter().enumerate() {
        assert!(try_copy_with(&sequence(LENGTH), flaw).is_err(), "flaw {index} was not found");
    }
}

#[test]
fn the_model_agrees_with_itself() {
    assert_eq!(try_copy_with(&sequence(LENGTH), |step| step), Ok(()));
}

#[test]
fn void_renewals_are_found_and_shrunk() {
    let (why, operations) = try_copy(renewals_are_void).unwrap_err();
    let [Operation::Enqueue(tasks), Operation::Claim(_), Operation::Renew { leases, .. }, Operation::Claim(_)] =
        &operations[..]
    else {
        panic!("not the shortest sequence: {operations:?}");
    };
    assert_eq!((tasks.len(), leases.len()), (1, 1), "{why}");
    assert!(why.contains("renew as w") && why.contains("the model says"), "{why}");
}

#[test]
fn early_retries_are_found_and_shrunk() {
    let (why, operations) = try_copy(retries_do_not_wait).unwrap_err();
    let [Operation::Enqueue(tasks), Operation::Claim(_), Operation::Settle(ends), Operation::Claim(_)] =
        &operations[..]
    else {
        panic!("not the shortest sequence: {operations:?}");
    };
    assert_eq!(tasks.len(), 1, "{why}");
    assert_eq!(ends[..], [(0, End::Retry(1))], "{why}");
    assert!(why.contains("retry after 50 s"), "{why}");
}

#[test]
fn void_keys_are_found_and_shrunk() {
    let (why, operations) = try_copy(keys_are_void).unwrap_err();
    let tasks: usize = operations
        .iter()
        .map(|operation| if let Operation::Enqueue(tasks) = operation { tasks.len() } else { 9 })
        .sum();
    assert_eq!(tasks, 2, "not the shortest sequence: {operations:?}");
    assert!(why.contains("idempotency key") && why.contains("Conflict"), "{why}");
}

#[test]
fn skipped_calls_are_found_and_shrunk() {
    let (why, operations) = try_copy(merged_calls_are_skipped).unwrap_err();
    assert!(operations.len() <= 3, "not the shortest sequence: {operations:?}");
    assert!(why.contains("(Latest)"), "{why}");
}
