//! A task that the store has reported as cancelled stays cancelled and does not run, unless a rollback undoes that.

use anyhow::ensure;
use dtq::types::Status;

use super::evidence::{Attempt, Evidence};
use crate::ledger::Event;

/// Returns the number of verified replies. `outcomes.rs` checks the cancellations that came too late.
pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let mut verified = 0;
    for entry in &evidence.entries {
        let Event::Cancelled(id) = &entry.event else { continue };
        let Some(task) = evidence.accepted.iter().find(|task| task.id == *id) else { continue };
        if evidence.rollback_between(task.between.0, entry.at).is_some() {
            continue;
        }
        let status = evidence.status(id);
        ensure!(status == Some(Status::Cancelled), "{id} was cancelled, but is {status:?}");
        // A worker that has lost its lease may still begin its attempt.
        let is_late = |attempt: &&Attempt| attempt.began > entry.at && evidence.is_undisturbed(attempt, attempt.began);
        let late = evidence.attempts_of(task).into_iter().find(is_late);
        ensure!(late.is_none(), "{id} ran after it was cancelled: {late:?}");
        verified += 1;
    }
    Ok(verified)
}

#[cfg(test)]
#[test]
fn a_cancelled_task_neither_runs_nor_succeeds() {
    use super::story::{Story, design, id};
    use crate::ledger::End;
    let story = |status| {
        Story::new()
            .accepted("a", 1, design(crate::plan::Feature::Tasks))
            .at(5, Event::Cancelled(id(1)))
            .stored(1, status)
    };
    story(Status::Cancelled).attempt("a", 1, 1, 2, End::Failed).passes(check);
    story(Status::Cancelled).attempt("a", 1, 1, 6, End::Failed).fails(check, "ran after");
    story(Status::Succeeded).fails(check, "but is");
    let with_failover = |at| story(Status::Succeeded).fault(crate::plan::Kind::Failover, "", at, at + 1);
    with_failover(4).passes(check);
    with_failover(6).fails(check, "but is");
}
