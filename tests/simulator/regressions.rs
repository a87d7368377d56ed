//! Scenarios that once broke a promise. Each runs on simulated time, and in the standard tier also on Redis.

use crate::scenario::vocabulary::*;
use crate::search::check;

#[test]
fn a_listing_continues_after_a_held_group() {
    let fails = |group| Enqueue(Call(0, vec![Does(FailPermanently), Group(group), Many(2)]));
    check(&Scenario::new(
        [task(0, [Grouped, Ordered { holds: true }])],
        [Start(0, V1, vec![]), fails(1), fails(2), Wait(1200)],
    ));
}

#[test]
fn a_failed_child_workflow_is_not_kept_after_its_parent_has_succeeded() {
    check(&Scenario::new([workflow(0, [Try(vec![Step(call(1))], vec![])]), workflow(1, [Fail])], [Enqueue(call(0))]));
}

#[test]
fn a_dry_run_counts_one_requeue_for_each_unique_key() {
    let cancel = || Operate(One(Cancel, Fitting(0)));
    check(&Scenario::new(
        [task(0, [Unique(Finished, Skip)])],
        [
            Enqueue(call(0)),
            cancel(),
            Enqueue(call(0)),
            cancel(),
            Wait(3),
            Operate(Bulk(Requeue, Everything)),
            Operate(One(Requeue, Fitting(0))),
        ],
    ));
}

#[test]
fn a_dry_run_leaves_out_the_steps_that_a_bulk_requeue_skips() {
    check(&Scenario::new(
        [workflow(0, [Step(Call(1, vec![Does(FailPermanently)]))]), task(1, [])],
        [Start(0, V1, vec![]), Enqueue(call(0)), Wait(1200), Operate(Bulk(Requeue, Everything))],
    ));
}

#[test]
fn a_refused_run_now_does_not_end_an_expired_task() {
    check(&Scenario::new(
        [task(0, [Ttl(600)])],
        [Enqueue(Call(0, vec![Delay(10)])), Pause(7200), Operate(One(RunNow, Fitting(0)))],
    ));
}

#[test]
fn doctor_names_a_task_whose_concurrency_limit_is_zero() {
    check(&Scenario::new([task(0, [])], [Enqueue(call(0)), Operate(SetLimit(Low, TaskConcurrency(0, 0)))]));
}

#[test]
fn a_workflow_whose_function_was_removed_can_be_cancelled() {
    let script = [Start(0, V1, vec![]), Enqueue(call(0)), Wait(200), Start(0, V2, vec![])];
    check(&Scenario::new([workflow(0, [Sleep(3600)]), task(1, [])], script).with(Remove(0)));
}

#[test]
fn a_workflow_without_retention_leaves_no_failed_attempts() {
    check(&Scenario::new(
        [workflow(0, [Sleep(3600)])],
        [Start(0, V1, vec![]), LoseReply(0, ReadHistory), Enqueue(Call(0, vec![With(Retention(0))])), Wait(12_000)],
    ));
}

#[test]
fn groups_are_deleted_after_a_deployment_has_removed_them() {
    let script = [Start(0, V1, vec![]), Enqueue(call(0)), Wait(200), Start(0, V2, vec![])];
    check(&Scenario::new([task(0, [Grouped, GroupRatePerMinute(1)])], script).with(NewOptions(0, vec![])));
}

#[test]
fn a_workflow_that_was_cancelled_by_force_no_longer_waits() {
    check(&Scenario::new(
        [workflow(0, [Receive(0)])],
        [Start(0, V1, vec![]), Enqueue(call(0)), Wait(200), Operate(ForceCancel(Fitting(0)))],
    ));
}

#[test]
fn a_dry_run_knows_that_an_alias_shares_its_keys() {
    let (enqueue, cancel) = (|| Enqueue(Call(0, vec![Delay(3600)])), || Operate(One(Cancel, Fitting(0))));
    let script =
        [enqueue(), cancel(), Start(0, V2, vec![]), Wait(200), enqueue(), cancel(), Operate(Bulk(Requeue, Everything))];
    check(&Scenario::new([task(0, [Unique(Finished, Skip)])], script).with(Rename { function: 0, with_alias: true }));
}
