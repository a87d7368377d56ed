//! Interrupts typical sagas at every point, and shows that the promises about sagas can fail.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dtq::types::event::EventKind;
use dtq_tests::sized;

use crate::ledger::{Cancellation, Ledger, Role, TaskEntry};
use crate::platform::simulated;
use crate::program::Run;
use crate::promises::{self, Promise};
use crate::scenario::vocabulary::*;
use crate::scenario::{Action, FunctionId};
use crate::search;

const CHILD: FunctionId = 1;
const TASK: FunctionId = 2;

/// The time in which each of the sagas ends, in milliseconds.
const DURATION: u64 = 1500;

/// Returns the workflows of a saga.
type Saga = fn(&mut Calls) -> Vec<Function>;

/// Makes the calls of a saga, and lets some of them fail until they are requeued.
#[derive(Default)]
struct Calls {
    count: usize,
    failing: Vec<usize>,
}

impl Calls {
    fn quick(&mut self) -> Call {
        let fails = self.failing.contains(&self.count);
        self.count += 1;
        Call(TASK, Vec::from_iter(fails.then_some(Does(FailPermanentlyOnce))))
    }

    /// Returns a call that takes 200 ms, even if it is cancelled.
    fn slow(&mut self) -> Call {
        let mut call = self.quick();
        call.1.extend([Does(Guarded), Key(self.count.try_into().unwrap())]);
        call
    }
}

fn sequence(calls: &mut Calls) -> Vec<Function> {
    let commands = [
        Finally(calls.quick()),
        Compensated(calls.quick(), calls.quick()),
        CompensatedWith(calls.slow(), calls.quick()),
        Pivot(calls.slow()),
        Step(calls.quick()),
    ];
    vec![workflow(0, commands)]
}

#[test]
fn a_sequence_with_a_pivot_and_a_final_step() {
    interrupt(sequence, 5, &[Seen::LateSuccess, Seen::TooLate]);
}

#[test]
fn parallel_steps() {
    let saga: Saga = |calls| {
        let flight = CompensatedWith(calls.slow(), calls.quick());
        let hotel = Compensated(calls.quick(), calls.quick());
        vec![workflow(0, [Join(vec![flight], vec![hotel, Pivot(calls.quick())])])]
    };
    interrupt(saga, 4, &[Seen::LateSuccess]);
}

#[test]
fn a_child_workflow() {
    let saga: Saga = |calls| {
        let child = workflow(CHILD, [Compensated(calls.quick(), calls.quick()), Pivot(calls.quick())]);
        vec![workflow(0, [CompensatedWith(call(CHILD), calls.quick()), Step(calls.quick())]), child]
    };
    interrupt(saga, 2, &[]);
}

#[test]
fn steps_with_many_tasks() {
    let saga: Saga = |calls| {
        let reserve = Compensated(calls.quick().with_count(Some(3)), calls.quick());
        let charge = CompensatedWith(calls.quick().with_count(Some(3)), calls.quick());
        vec![workflow(0, [reserve, charge, Step(calls.quick())])]
    };
    interrupt(saga, 4, &[]);
}

#[test]
fn a_step_that_loses_a_race() {
    let saga: Saga = |calls| {
        let loser = CompensatedWith(calls.slow(), calls.quick());
        let winner = Compensated(calls.quick(), calls.quick());
        vec![workflow(0, [Race(vec![loser], vec![winner]), Step(calls.quick())])]
    };
    interrupt(saga, 4, &[Seen::LateSuccess]);
}

#[test]
fn a_workflow_that_continues_as_new() {
    let saga: Saga =
        |calls| vec![workflow(0, [Finally(calls.quick()), Compensate(calls.quick()), Step(calls.quick()), NextRound])];
    interrupt(saga, 2, &[]);
}

/// A situation that some run must reach.
#[derive(Debug, Clone, Copy)]
enum Seen {
    Compensation,
    /// A step succeeded after a cancellation, and was undone.
    LateSuccess,
    TooLate,
}

impl Seen {
    fn is_in(self, ledger: &Ledger) -> bool {
        let mut roles = ledger.calls.values().filter(|call| !call.runs.is_empty()).map(|call| &call.role);
        let cancellation = ledger.tasks.values().find_map(|task| task.cancellations.first());
        let is_late = |(_, step): (_, &TaskEntry)| {
            step.first(EventKind::Succeeded).zip(cancellation).is_some_and(|(success, (at, _))| success.seen > *at)
        };
        match self {
            Self::Compensation => roles.any(Role::is_compensation),
            Self::LateSuccess => {
                roles.any(|role| matches!(role, Role::Undoes(step, _) if ledger.tasks_of(step).any(is_late)))
            }
            Self::TooLate => matches!(cancellation, Some((_, Cancellation::TooLate))),
        }
    }
}

/// Fails each call of a saga, and interrupts it around each of its events, both when it succeeds and when the call with
/// the number `fatal` makes it undo its steps. The small size takes an evenly spaced sample of the interruptions.
fn interrupt(saga: Saga, fatal: usize, expected: &[Seen]) {
    let mut calls = Calls::default();
    saga(&mut calls);
    let mut runs = Vec::new();
    for failing in 0..calls.count {
        let failing = if failing < fatal { vec![failing, fatal] } else { vec![failing] };
        for remedy in [One(Requeue, Any(0)), SkipFailed(Any(0))] {
            runs.push(run(saga, &failing, &[Wait(DURATION), Operate(remedy)]));
        }
    }

    for point in points(saga, &[]).into_iter().step_by(sized(7, 1)) {
        runs.push(run(saga, &[], &[Wait(point), cancel()]));
    }

    let faults = [
        vec![cancel()],
        vec![Kill(0), Pause(90)],
        vec![LoseReply(0, Advance), Wait(DURATION)],
        vec![LoseReply(0, Settle), Wait(DURATION)],
    ];
    let mut cases = Vec::new();
    for (failing, faults) in [(vec![], &faults[1..]), (vec![fatal], &faults[..])] {
        for point in points(saga, &failing) {
            cases.extend(faults.iter().map(|fault| (failing.clone(), [&[Wait(point)], &fault[..]].concat())));
        }
    }
    runs.extend(cases.iter().step_by(sized(79, 1)).map(|(failing, script)| run(saga, failing, script)));

    for seen in expected.iter().chain([&Seen::Compensation]) {
        assert!(runs.iter().any(|run| seen.is_in(&run.ledger())), "none of {} runs has {seen:?}", runs.len());
    }
}

const fn cancel() -> Action {
    Operate(One(Cancel, Any(0)))
}

/// Returns the times just before and just after each event of a saga, in milliseconds since the start of the worker.
fn points(saga: Saga, failing: &[usize]) -> BTreeSet<u64> {
    let times = |action| -> BTreeSet<_> {
        let run = run(saga, failing, &[action]);
        run.ledger().tasks.values().flat_map(|task| &task.events).map(|event| event.at.as_millis()).collect()
    };
    // An immediate cancellation reveals when the worker starts.
    let start = times(cancel()).pop_last().unwrap();
    let around = times(Wait(DURATION)).into_iter().flat_map(|at| [at - 1, at + 1]);
    around.filter_map(|at| (at - start).try_into().ok()).collect()
}

/// Starts a saga, performs a script, and checks all promises.
fn run(saga: Saga, failing: &[usize], script: &[Action]) -> Arc<Run> {
    let mut functions = saga(&mut Calls { count: 0, failing: failing.to_vec() });
    functions.push(task(TASK, []));
    let script = [&[Enqueue(call(0)), Start(0, V1, vec![Slots(2)])], script].concat();
    let run = simulated::run(&Scenario::new(functions, script));
    let broken = run.ledger().violations.first().map(|violation| violation.promise);
    if let Some(promise) = broken {
        panic!("{}", search::report(simulated::run, promise, run));
    }
    run
}

#[test]
fn each_promise_notices_a_tampered_ledger() {
    use EventKind::{Cancelled, Succeeded};
    use Promise::*;

    fn task<'a>(ledger: &'a mut Ledger, path: &str) -> &'a mut TaskEntry {
        ledger.tasks.values_mut().find(|task| task.label.as_ref().is_some_and(|label| label.ends_with(path))).unwrap()
    }
    fn end_as(ledger: &mut Ledger, path: &str, kind: EventKind) {
        task(ledger, path).events.last_mut().unwrap().kind = kind;
    }
    fn breaks(promise: Promise, tamper: impl FnOnce(&mut Ledger)) {
        // The pivot fails, so both steps before it are undone.
        let run = run(sequence, &[5], &[]);
        tamper(&mut run.ledger());
        promises::check_at_end(&run);
        assert!(run.ledger().violation_of(promise).is_some(), "{promise:?} still holds");
    }

    breaks(CleanupsRun, |ledger| task(ledger, "r0.0").events.clear());
    breaks(CleanupsRun, |ledger| task(ledger, "r0.1u").events.clear());
    breaks(OnlyWhatWasDoneIsUndone, |ledger| end_as(ledger, "r0.2", Cancelled));
    breaks(CleanupsRunInReverse, |ledger| task(ledger, "r0.1u").events = task(ledger, "r0.3").events.clone());
    breaks(CompensatedWorkflowsNeverResume, |ledger| task(ledger, "r0.2").events = task(ledger, "r0.0").events.clone());
    breaks(NothingIsUndoneAfterAPivot, |ledger| end_as(ledger, "r0.3", Succeeded));
    breaks(DeadlinesHold, |ledger| ledger.calls.values_mut().for_each(|call| call.timeout = Some(Default::default())));
    breaks(SagasDoNotGuess, |ledger| ledger.calls.values_mut().for_each(|call| call.may_have_refused = false));
    breaks(SkippedCompensationsStaySkipped, |ledger| {
        let refund = task(ledger, "r0.2u");
        let (label, enqueued) = (refund.label.clone(), refund.events[0].seen);
        task(ledger, "r0.1u").label = label;
        ledger.tasks.values_mut().next().unwrap().skips.push(enqueued);
    });
    breaks(OnlyForceStopsACleanup, |ledger| end_as(ledger, "r0.1u", Cancelled));
    for answer in [Cancellation::Accepted, Cancellation::TooLate] {
        breaks(CancellationsDoWhatTheySay, |ledger| {
            ledger.tasks.values_mut().next().unwrap().cancellations.push((1, answer));
        });
    }
}

#[test]
fn no_step_starts_after_a_deadline_that_passes_while_all_workers_are_down() {
    let due_late = || Call(2, vec![Delay(10), With(InQueue(High))]);
    for step in [Step(due_late()), Pivot(due_late()), CompensatedWith(due_late(), call(2)), Step(call(1))] {
        let saga = Function { options: vec![Timeout(5)], ..workflow(0, [Compensated(call(2), call(2)), step]) };
        let script = [
            Start(0, V1, vec![]),
            Enqueue(call(0)),
            Wait(200),
            Kill(0),
            Pause(90),
            Start(0, V1, vec![OnlyQueue(High)]),
            Wait(200),
        ];
        search::check(&Scenario::new([saga, workflow(1, [Pivot(due_late())]), task(2, [])], script));
    }
}

#[test]
fn the_deadline_of_a_round_that_follows_a_pivot_is_checked() {
    let run = simulated::run(&Scenario::new(
        [workflow(0, [Sleep(1), Step(call(1)), Pivot(call(1)), NextRound]), task(1, [])],
        [Start(0, V1, vec![]), Enqueue(call(0)), Wait(1200), Wait(200), Wait(3000)],
    ));
    // The first round ends within the new timeout, but the second one seems to start its steps much later.
    let mut ledger = run.ledger();
    ledger.calls.values_mut().for_each(|call| call.timeout = Some(Duration::from_secs(5)));
    for step in ledger.tasks.values_mut().filter(|task| task.label.as_ref().is_some_and(|label| label.contains("r1.")))
    {
        step.events[1..].iter_mut().for_each(|event| event.at = event.at.plus(Duration::from_secs(60)));
    }
    drop(ledger);
    promises::check_at_end(&run);
    assert!(run.ledger().violation_of(Promise::DeadlinesHold).is_some_and(|detail| detail.contains("r1.1")));
}
