//! No accepted task is lost, and each one ends as it was designed to.

use anyhow::{Context, bail, ensure};
use dtq::types::Status;

use super::evidence::Evidence;
use crate::handlers::Behavior;
use crate::ledger::{Accepted, End, Micros};
use crate::plan::Feature;
use crate::workload::Design;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    for (task, design) in evidence.tasks() {
        check_task(evidence, task, design).with_context(|| {
            format!("{task:?}\n{:?}\n{:?}\n", evidence.attempts_of(task), evidence.record(&task.id))
        })?;
    }
    Ok(evidence.tasks().count())
}

fn check_task(evidence: &Evidence, task: &Accepted, design: Design) -> anyhow::Result<()> {
    let (id, attempts) = (&task.id, evidence.attempts_of(task));
    let ended = |end| attempts.iter().filter(move |attempt| attempt.ended(end));
    ensure!(attempts.iter().all(|attempt| attempt.number <= design.max_attempts), "task {id} had too many attempts");
    match evidence.status(id) {
        None => ensure!(evidence.may_be_lost(task), "the store has lost task {id}"),
        Some(Status::Cancelled) => {
            ensure!(evidence.was_cancelled(id), "task {id} is cancelled without a call to `cancel`");
        }
        Some(Status::Expired) => {
            ensure!(design.feature == Feature::Expiry, "task {id} expired, but has no time to live");
            let has_run = ended(End::Succeeded).any(|attempt| evidence.is_undisturbed(attempt, Micros::MAX));
            ensure!(!has_run, "task {id} expired after it had run");
        }
        Some(status) if status != design.end() => bail!("task {id} is {status} instead of {}", design.end()),
        Some(Status::Succeeded) => {
            if let Some(record) = evidence.record(id) {
                let token = evidence.result::<String>(id);
                let mut recorded = ended(End::Succeeded).filter(|attempt| attempt.number == record.attempt);
                ensure!(
                    recorded.any(|attempt| Some(&attempt.token) == token.as_ref()),
                    "no attempt returned the result of task {id}"
                );
            }
        }
        Some(_) => {
            let is_explained = design.behavior != Behavior::Rejected || ended(End::Rejected).next().is_some();
            ensure!(is_explained, "task {id} failed permanently without having run");
        }
    }
    Ok(())
}

/// Describes the tasks that a store with relaxed durability has lost.
pub(super) fn describe_losses(evidence: &Evidence) -> String {
    let lost: Vec<_> = evidence.tasks().filter(|(task, _)| evidence.status(&task.id).is_none()).collect();
    let had_begun = lost.iter().filter(|(task, _)| !evidence.attempts_of(task).is_empty()).count();
    format!(
        "lost with the server: {} of {} tasks, of which {had_begun} had begun",
        lost.len(),
        evidence.tasks().count()
    )
}

#[cfg(test)]
mod tests {
    use dtq::types::event::EventKind;

    use super::super::evidence::Change;
    use super::super::story::{Story, design, id};
    use super::*;
    use crate::ledger::Event;
    use crate::plan::{Durability, Kind};

    fn accepted() -> Story {
        Story::new().accepted("a", 1, design(Feature::Tasks))
    }

    fn completed() -> Story {
        accepted().attempt("a", 1, 1, 10, End::Succeeded)
    }

    #[test]
    fn a_task_needs_a_final_record_and_the_attempt_of_its_result() {
        completed().succeeded(1, "worker#10").passes(check);
        completed().fails(check, "the store has lost task");
        accepted().stored(1, Status::Queued).fails(check, "is queued");
        accepted().attempt("a", 1, 1, 10, End::Dropped).succeeded(1, "worker#10").fails(check, "no attempt returned");
        completed().succeeded(1, "worker#20").fails(check, "no attempt returned");
        completed()
            .succeeded(1, "worker#10")
            .edited(1, |record| record.attempt = 2)
            .fails(check, "no attempt returned");
        completed().attempt("a", 1, 4, 20, End::Succeeded).fails(check, "too many attempts");
    }

    #[test]
    fn any_other_end_needs_a_reason() {
        completed().stored(1, Status::DeadLettered).fails(check, "instead of succeeded");
        accepted().stored(1, Status::Cancelled).fails(check, "without a call");
        accepted().stored(1, Status::Expired).fails(check, "no time to live");
        let expired = Story::new().accepted("a", 1, design(Feature::Expiry)).stored(1, Status::Expired);
        expired.passes(check);
        expired.attempt("a", 1, 1, 10, End::Succeeded).fails(check, "after it had run");
        let rejected = Design { behavior: Behavior::Rejected, ..design(Feature::Failures) };
        Story::new().accepted("a", 1, rejected).stored(1, Status::DeadLettered).fails(check, "without having run");
    }

    #[test]
    fn a_failover_may_lose_only_unreplicated_tasks_of_its_own_time() {
        let story = |durability, from| {
            let mut story = accepted().fault(Kind::LossyFailover, "", from, 3);
            story.plan.durability = durability;
            story
        };
        story(Durability::Relaxed, 0).passes(check);
        story(Durability::Relaxed, 2).fails(check, "the store has lost task");
        story(Durability::Full, 0).fails(check, "the store has lost task");
    }

    #[test]
    fn only_a_completed_task_without_a_key_can_be_pruned() {
        let [mut completed, mut accepted] = [completed(), accepted()];
        completed.plan.features.push(Feature::OperatorActions);
        completed.passes(check);
        let keyed = Story::new().accepted("a", 1, Design { is_keyed: true, ..design(Feature::Tasks) });
        let keyed = Story { plan: completed.plan.clone(), ..keyed.attempt("a", 1, 1, 10, End::Succeeded) };
        keyed.fails(check, "the store has lost task");
        accepted.plan = completed.plan;
        accepted.fails(check, "the store has lost task");
    }

    #[test]
    fn a_cancelled_task_can_be_pruned_only_if_the_store_has_reported_its_end() {
        let mut story = accepted().with(Event::Cancelling(id(1)));
        story.plan.features.push(Feature::OperatorActions);
        story.fails(check, "the store has lost task");
        story.store.followed.push(Change { task: id(1), kind: EventKind::Cancelled, at: 0 });
        story.passes(check);
    }
}
