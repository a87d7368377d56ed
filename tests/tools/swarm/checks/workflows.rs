//! Each workflow has the outcome that its scenario allows. `keys.rs` and `repeats.rs` check that no step is repeated.
//!
//! A rollback can undo a decision whose steps have run, so decisions are final only if none occurred during the
//! workflow.

use std::collections::{HashMap, HashSet};

use anyhow::{Context, bail, ensure};
use dtq::types::event::EventKind;
use dtq::types::{Record, Status, TaskId, Timestamp};
use serde::de::DeserializeOwned;

use super::evidence::{Attempt, Change, Evidence, Step, may_be_lost};
use crate::ledger::{Accepted, End, Event, Micros, Promise};
use crate::plan::Kind;
use crate::workload::Scenario;

struct Workflow<'a> {
    evidence: &'a Evidence,
    /// The beginning of the keys of its steps.
    key: &'a str,
    record: &'a Record,
    steps: &'a [Step],
    is_strict: bool,
    may_lose_signals: bool,
}

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    let starts = evidence.store.changes.iter().filter(|change| change.kind == EventKind::Started);
    let last_starts: HashMap<_, _> = starts.map(|change| (&change.task, change.at)).collect();
    let mut examined = 0;
    for accepted @ Accepted { key, id, promise, .. } in &evidence.accepted {
        let Promise::Workflow(scenario) = *promise else { continue };
        let Some(record) = evidence.record(id) else {
            ensure!(evidence.may_be_lost(accepted), "the store has lost {accepted:?}");
            continue;
        };
        let steps = evidence.store.steps.get(id).map_or(&[][..], Vec::as_slice);
        let is_strict = evidence.rollback_during(key).is_none();
        let may_lose_signals = may_be_lost(&evidence.plan, &evidence.windows, (accepted.between.1, Micros::MAX));
        let workflow =
            Workflow { evidence, key: key.trim_end_matches("/twin"), record, steps, is_strict, may_lose_signals };
        let checked = workflow.no_step_starts_after_the_end(&last_starts).and_then(|()| workflow.check(scenario));
        checked
            .with_context(|| format!("{accepted:?}\n{record:?}\n{steps:?}\n{:?}\n", evidence.attempts_of(accepted)))?;
        examined += 1;
    }
    Ok(examined)
}

impl Workflow<'_> {
    fn check(&self, scenario: Scenario) -> anyhow::Result<()> {
        let status = self.record.status;
        let is_cancelled = status == Status::Cancelled && self.evidence.was_cancelled(&self.record.id);
        ensure!(status == Status::Succeeded || is_cancelled, "the workflow is {status}");
        ensure!(self.attempts("reminder").is_empty(), "a step ran before it was due");
        match scenario {
            Scenario::FanOut(_) | Scenario::Inline(_) if is_cancelled => Ok(()),
            Scenario::FanOut(count) | Scenario::Inline(count) => {
                let tokens: Vec<String> = self.result()?;
                ensure!(tokens.len() == count as usize, "the workflow has {} results", tokens.len());
                tokens.iter().enumerate().try_for_each(|(n, token)| self.ensure_returned(&n.to_string(), token))
            }
            Scenario::Race => {
                self.ensure_completed(&[&self.result::<String>()?])?;
                let has_one = self.attempts("ship").is_empty() || self.attempts("refund").is_empty();
                ensure!(has_one || !self.is_strict, "both `ship` and `refund` ran");
                Ok(())
            }
            Scenario::Tally(count) => self.tally(count),
            Scenario::Booking | Scenario::Compensation => self.booking(scenario),
            Scenario::Repair => self.ensure_completed(&["charge", "repaired", "ship"]),
            Scenario::Requeue => self.ensure_requeued().and_then(|()| self.ensure_completed(&["ship"])),
            Scenario::SharedStep => {
                let token: String = self.result()?;
                let first = self.evidence.accepted.iter().find(|other| other.key == self.key);
                let is_shared = first.is_none_or(|first| self.evidence.result(&first.id) == Some(token.clone()));
                ensure!(is_shared || !self.is_strict, "one step had two results");
                self.ensure_returned("shared", &token)
            }
        }
    }

    /// On a cluster, a step can start until the transfer of its cancellation is applied.
    fn no_step_starts_after_the_end(&self, last_starts: &HashMap<&TaskId, i64>) -> anyhow::Result<()> {
        let plan = &self.evidence.plan;
        if plan.store.spans_queues() && !plan.injects(Kind::ClockBack) {
            let end = self.record.finished_at.map(Timestamp::as_millis);
            for step in self.steps.iter().filter_map(|step| step.task.as_ref()) {
                ensure!(last_starts.get(step).copied() <= end, "{step} started after its workflow had ended");
            }
        }
        Ok(())
    }

    fn tally(&self, count: u32) -> anyhow::Result<()> {
        let (sent, received): (Vec<_>, Vec<u32>) = ((1..=count).collect(), self.result()?);
        let is_repeated = |event: &&Event| matches!(event, Event::SignalRepeated(id) if *id == self.record.id);
        let repeats = self.evidence.events().filter(is_repeated).count();
        let mut seen = HashSet::new();
        let distinct: Vec<_> = received.iter().copied().filter(|number| seen.insert(*number)).collect();
        let is_complete = distinct == sent || self.may_lose_signals && distinct.is_sorted();
        ensure!(
            is_complete && received.len() <= distinct.len() + repeats,
            "of {count} signals the workflow received {received:?}"
        );
        Ok(())
    }

    fn booking(&self, scenario: Scenario) -> anyhow::Result<()> {
        let done: Vec<_> = self.steps.iter().filter(|step| step.is_done).map(|step| step.name.as_str()).collect();
        self.ensure_completed(&done)?;
        // The store does not learn of a success if a fault prevents its settlement.
        let is_known =
            |attempt: &Attempt| attempt.ended(End::Succeeded) && self.evidence.is_undisturbed(attempt, Micros::MAX);
        let has_succeeded = |step| self.attempts(step).iter().any(is_known);
        if self.is_strict {
            ensure!(self.attempts("refund").is_empty() || !has_succeeded("ship"), "both `ship` and `refund` ran");
        }
        // The other checks need the history, which pruning deletes.
        if self.evidence.may_be_pruned() && self.record.payload.starts_with(b"\"pruned:") {
            return Ok(());
        }
        if self.is_strict {
            ensure!(self.attempts("refund").is_empty() || done.contains(&"refund"), "the history lacks the `refund`");
            ensure!(done.contains(&"charge") || !has_succeeded("charge"), "the workflow has missed its `charge`");
        }
        match (self.record.status, &done[..], scenario) {
            (Status::Cancelled, ["charge", "refund"], _) => Ok(()),
            (Status::Succeeded, ["charge", "ship"], Scenario::Booking) | (Status::Cancelled, [], Scenario::Booking) => {
                Ok(())
            }
            (status, ..) => bail!("the workflow is {status} after the steps {done:?}"),
        }
    }

    fn result<T: DeserializeOwned>(&self) -> anyhow::Result<T> {
        self.evidence.result(&self.record.id).context("the workflow has no result")
    }

    fn attempts(&self, step: &str) -> &[Attempt] {
        self.evidence.attempts_for(&format!("{}/{step}", self.key))
    }

    fn ensure_completed(&self, steps: &[&str]) -> anyhow::Result<()> {
        for step in steps {
            ensure!(
                self.attempts(step).iter().any(|attempt| attempt.ended(End::Succeeded)),
                "`{step}` has not completed"
            );
        }
        Ok(())
    }

    /// The event logs of a soak test may have dropped the event.
    fn ensure_requeued(&self) -> anyhow::Result<()> {
        if self.is_strict && self.evidence.plan.soak.is_none() {
            let is_requeue = |change: &Change| change.task == self.record.id && change.kind == EventKind::Requeued;
            ensure!(self.evidence.store.changes.iter().any(is_requeue), "the workflow succeeded without a requeue");
        }
        Ok(())
    }

    fn ensure_returned(&self, step: &str, token: &str) -> anyhow::Result<()> {
        let has_returned = |attempt: &Attempt| attempt.token == token && attempt.ended(End::Succeeded);
        ensure!(self.attempts(step).iter().any(has_returned), "no attempt of `{step}` returned {token}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::story::{Story, id};
    use super::*;

    /// A workflow whose steps succeeded at the seconds 10, 20 and so on.
    fn story(scenario: Scenario, steps: &[&str]) -> Story {
        let mut story = Story::new().promised("a", 1, Promise::Workflow(scenario));
        for (task, name) in (2..).zip(steps) {
            story = story.attempt(&format!("a/{name}"), task, 1, 10 * (task - 1), End::Succeeded);
            let step = Step { name: (*name).to_owned(), task: Some(id(task)), is_done: true };
            story.store.steps.entry(id(1)).or_default().push(step);
        }
        story
    }

    #[test]
    fn a_workflow_succeeds_with_the_results_of_its_steps() {
        let fan_out = || story(Scenario::FanOut(1), &["0"]);
        fan_out().succeeded(1, ["worker#10"]).passes(check);
        fan_out().fails(check, "the store has lost");
        fan_out().stored(1, Status::Cancelled).fails(check, "the workflow is cancelled");
        fan_out().succeeded(1, ["worker#20"]).fails(check, "no attempt of `0`");
        fan_out().succeeded(1, ["worker#10"]).changed(&[(2, EventKind::Started, 1)]).fails(check, "started after");
        story(Scenario::Repair, &["charge", "ship"]).succeeded(1, ()).fails(check, "`repaired` has not completed");
    }

    #[test]
    fn a_failed_workflow_needs_a_requeue() {
        let story = story(Scenario::Requeue, &["ship"]).succeeded(1, ());
        story.fails(check, "without a requeue");
        story.changed(&[(1, EventKind::Requeued, 0)]).passes(check);
    }

    #[test]
    fn a_race_stays_decided() {
        story(Scenario::Race, &["ship"]).succeeded(1, "ship").passes(check);
        story(Scenario::Race, &["ship", "refund"]).succeeded(1, "ship").fails(check, "both");
        story(Scenario::Race, &["ship", "reminder"]).succeeded(1, "ship").fails(check, "before it was due");
    }

    #[test]
    fn signals_arrive_once_and_in_order() {
        story(Scenario::Tally(2), &[]).succeeded(1, [1, 2]).passes(check);
        let repeated = || story(Scenario::Tally(2), &[]).with(Event::SignalRepeated(id(1)));
        repeated().succeeded(1, [1, 2, 1]).passes(check);
        repeated().succeeded(1, [2, 1]).fails(check, "the workflow received");
        repeated().succeeded(1, [1, 1, 2, 2]).fails(check, "the workflow received");
        for received in [&[1][..], &[2, 1], &[1, 1, 2]] {
            story(Scenario::Tally(2), &[]).succeeded(1, received).fails(check, "the workflow received");
        }
    }

    #[test]
    fn a_charge_is_shipped_or_refunded() {
        let cancelled =
            |steps| story(Scenario::Booking, steps).with(Event::Cancelling(id(1))).stored(1, Status::Cancelled);
        cancelled(&["charge", "refund"]).passes(check);
        cancelled(&[]).attempt("a/charge", 2, 1, 10, End::Succeeded).fails(check, "has missed");
        cancelled(&["charge"]).fails(check, "after the steps");
        cancelled(&["charge", "ship", "refund"]).fails(check, "both");
    }

    #[test]
    fn a_shared_step_has_one_result() {
        let story = story(Scenario::SharedStep, &["shared", "shared"]).succeeded(1, "worker#10");
        let story = story.promised("a/twin", 9, Promise::Workflow(Scenario::SharedStep));
        story.clone().succeeded(9, "worker#10").passes(check);
        story.succeeded(9, "worker#20").fails(check, "two results");
    }
}
