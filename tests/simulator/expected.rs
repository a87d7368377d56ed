//! The promises that dtq is known to break, each with a scenario that shows it.
//!
//! A search does not fail because of these. Once a scenario passes, move it to `regressions.rs`.

use crate::platform::simulated;
use crate::promises::Promise::{self, *};
use crate::scenario::vocabulary::*;

const EXPECTED: [(Promise, Example); 9] = [
    (WorkflowCallsRunInOrder, a_loop_detaches_ordered_tasks_on_two_lines),
    (DetachedMergesHaveAFate, a_detached_call_would_replace_a_running_task),
    (SharedTasksOutliveOneCaller, the_first_of_two_workflows_with_a_shared_step_is_cancelled),
    (PollingOrderDecidesNothing, both_branches_of_a_race_begin_with_the_same_wait),
    (RefusedRequeueOfWorkflowChangesNothing, a_workflow_that_failed_by_itself_is_requeued),
    (CheckCoversFutureTasks, a_deployment_renames_a_failure_handler),
    (OutboxBecomesEmpty, a_committed_signal_outlives_its_workflow),
    (OneTaskWaitsForEachKey, a_debounced_call_arrives_before_a_retry),
    (NewestArgumentsRunLast, a_debounced_call_arrives_before_a_retry),
];

type Example = fn() -> Scenario;

pub(crate) fn is_expected(promise: Promise) -> bool {
    EXPECTED.iter().any(|(expected, _)| *expected == promise)
}

#[test]
fn each_expected_failure_still_happens() {
    for (promise, example) in EXPECTED {
        let fails = |seed| simulated::run(&Scenario { seed, ..example() }).ledger().violation_of(promise).is_some();
        assert!((0..16).any(fails), "{promise:?} now holds: move its scenario to regressions.rs");
    }
}

fn a_loop_detaches_ordered_tasks_on_two_lines() -> Scenario {
    Scenario::new(
        [
            workflow(0, [Repeat(2, vec![Detach(call(1)), Detach(call(1))])]),
            task(1, [Grouped, Ordered { holds: false }]),
        ],
        [Enqueue(call(0))],
    )
}

fn a_detached_call_would_replace_a_running_task() -> Scenario {
    Scenario::new(
        [workflow(0, [Detach(call(1))]), task(1, [Unique(Finished, Replace)])],
        [Start(0, V1, vec![]), Enqueue(Call(1, vec![Does(Work(3000))])), Wait(200), Enqueue(call(0)), Wait(200)],
    )
}

fn the_first_of_two_workflows_with_a_shared_step_is_cancelled() -> Scenario {
    Scenario::new(
        [workflow(0, [Step(Call(1, vec![Delay(10)]))]), task(1, [IdempotencyKey { keep: 5 }])],
        [
            Start(0, V1, vec![]),
            Enqueue(call(0)),
            Wait(200),
            Enqueue(call(0)),
            Wait(200),
            Operate(One(Cancel, Fitting(0))),
        ],
    )
}

fn both_branches_of_a_race_begin_with_the_same_wait() -> Scenario {
    let branch = vec![Receive(0), Step(call(1))];
    Scenario::new(
        [workflow(0, [UnbiasedRace(branch.clone(), branch)]), task(1, [])],
        [
            Start(0, V1, vec![NoCache]),
            Enqueue(call(0)),
            Send { workflow: Fitting(0), signal: 0, through_outbox: false },
            Wait(200),
        ],
    )
}

fn a_workflow_that_failed_by_itself_is_requeued() -> Scenario {
    Scenario::new(
        [workflow(0, [Fail])],
        [Start(0, V1, vec![]), Enqueue(call(0)), Wait(200), Operate(One(Requeue, Fitting(0)))],
    )
}

fn a_deployment_renames_a_failure_handler() -> Scenario {
    Scenario::new(
        [task(0, [OnFailure])],
        [Enqueue(Call(0, vec![Does(FailPermanently), Delay(10)])), Start(0, V2, vec![])],
    )
    .with(RenameFailureHandlers)
}

fn a_committed_signal_outlives_its_workflow() -> Scenario {
    Scenario::new(
        [workflow(0, [])],
        [
            Enqueue(call(0)),
            Operate(One(Cancel, Fitting(0))),
            Send { workflow: Fitting(0), signal: 0, through_outbox: true },
            Pause(90_000),
        ],
    )
}

fn a_debounced_call_arrives_before_a_retry() -> Scenario {
    Scenario::new(
        [task(0, [Debounce(1), FixedBackoff(60)])],
        [Start(0, V1, vec![]), Enqueue(Call(0, vec![Does(FailOnce)])), Wait(1200), Enqueue(call(0)), Wait(1200)],
    )
}
