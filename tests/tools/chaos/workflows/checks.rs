//! What must hold for the workflows of each scenario, by their records and histories in the store and by the ledgers.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context, ensure};
use dtq::types::{Record, Status};
use dtq::{Client, HistoryEventState, WorkflowHistory};
use serde::de::DeserializeOwned;

use super::Kind;
use super::calls::Played;
use crate::args::{Options, StoreKind};
use crate::explain::{Explainer, Reason};
use crate::history::{History, Run};
use crate::inject::Cause;
use crate::ledger::{End, Micros};
use crate::tail::Observed;

pub(crate) struct Checker<'a> {
    pub(crate) options: &'a Options,
    pub(crate) client: &'a Client,
    pub(crate) ledgers: &'a HashMap<String, History>,
    pub(crate) observed: &'a Observed,
    pub(crate) explainer: &'a Explainer,
}

/// The runs of a scenario's steps, by name.
type Runs<'a> = HashMap<&'a str, &'a [Run]>;

impl Checker<'_> {
    /// Returns how many scenarios had each outcome, and adds the problems.
    pub(crate) async fn check(&self, all: &[Played], problems: &mut Vec<String>) -> BTreeMap<&'static str, u64> {
        let mut by_key = HashMap::<_, Runs<'_>>::new();
        for (name, history) in self.ledgers {
            let Some((key, step)) = name.split_once('/') else { continue };
            by_key.entry(key).or_default().insert(step, &history.runs);
        }

        let mut outcomes = BTreeMap::new();
        for played in all {
            let runs = by_key.remove(played.scenario.key.as_str()).unwrap_or_default();
            match self.scenario(played, &runs).await {
                Ok(outcome) => *outcomes.entry(outcome).or_default() += 1,
                Err(problem) => problems.push(format!("{problem:#}: {played:?}\n    {runs:?}")),
            }
        }
        outcomes
    }

    /// False if a failover or a power failure may take back decisions, so that steps repeat.
    fn is_strict(&self) -> bool {
        self.explainer.forgets.is_none()
    }

    async fn scenario(&self, played: &Played, runs: &Runs<'_>) -> anyhow::Result<&'static str> {
        let mut workflows = Vec::new();
        for id in &played.ids {
            let Some(record) = self.client.get(id).await? else {
                ensure!(self.options.may_lose_accepted(), "the store does not know the workflow");
                return Ok("lost with the server");
            };
            let is_booking = matches!(played.scenario.kind, Kind::Booking { .. });
            let is_expected = record.status == Status::Succeeded || is_booking && record.status == Status::Cancelled;
            ensure!(is_expected, "the workflow is {} ({:?}, {:?})", record.status, record.waits_for, record.attempts);
            let history = self.client.history(id).await?;
            self.no_step_starts_after_the_end(&record, &history)?;
            workflows.push((record, history));
        }
        let (record, history) = workflows.first().context("the workflow was never accepted")?;
        ensure!(!runs.contains_key("reminder"), "a step ran before it was due");
        runs.values().try_for_each(|runs| self.no_step_is_created_twice(runs))?;

        match played.scenario.kind {
            Kind::Race { .. } => self.race(&result::<String>(record)?, runs),
            Kind::Tally { signals } => self.tally(played, signals, &result::<Vec<u32>>(record)?),
            Kind::Booking { .. } => self.booking(record, history, runs),
            Kind::Repair => {
                ensure!(
                    ["charge", "repaired", "ship"].iter().all(|step| completed(runs, step).is_some()),
                    "a step is missing"
                );
                Ok("requeued")
            }
            Kind::SharedStep => {
                let tokens =
                    workflows.iter().map(|(record, _)| result(record)).collect::<anyhow::Result<Vec<String>>>()?;
                let is_run =
                    |token: &String| runs.get("shared").is_some_and(|runs| runs.iter().any(|run| run.token == *token));
                ensure!(tokens.iter().all(is_run), "a result is of no run of the shared step: {tokens:?}");
                ensure!(!self.is_strict() || tokens.first() == tokens.last(), "one step had two results: {tokens:?}");
                Ok("shared a step")
            }
        }
    }

    /// On a cluster, a step can start until the transfer of its cancellation is applied.
    fn no_step_starts_after_the_end(&self, record: &Record, history: &WorkflowHistory) -> anyhow::Result<()> {
        if self.is_strict() && self.options.store != StoreKind::Cluster {
            for step in history.steps().filter_map(|step| step.task.as_ref()) {
                let started = self.observed.starts.get(step).copied();
                ensure!(started <= record.finished_at, "step {step} started after its workflow had ended");
            }
        }
        Ok(())
    }

    fn no_step_is_created_twice(&self, runs: &[Run]) -> anyhow::Result<()> {
        for pair in runs.windows(2).filter(|_| self.is_strict()) {
            let reason = self.explainer.explain(&pair[0], &pair[1]);
            ensure!(reason.is_some(), "nothing explains the run {}", pair[1].token);
            let was_released = reason == Some(Reason::Fault(Cause::Deploy));
            ensure!(pair[0].attempt != pair[1].attempt || was_released, "attempt {} ran twice", pair[0].attempt);
        }
        Ok(())
    }

    fn race(&self, decision: &str, runs: &Runs<'_>) -> anyhow::Result<&'static str> {
        ensure!(completed(runs, decision).is_some(), "`{decision}` has not run to its end");
        let has_both = runs.contains_key("ship") && runs.contains_key("refund");
        ensure!(!has_both || !self.is_strict(), "both `ship` and `refund` ran");
        Ok(if decision == "ship" { "beat the timer" } else { "timed out" })
    }

    fn tally(&self, played: &Played, signals: u32, received: &[u32]) -> anyhow::Result<&'static str> {
        let sent: Vec<_> = (1..=signals).collect();
        let is_complete = if played.has_repeated_signal {
            sent.iter().all(|number| received.contains(number))
        } else {
            received == sent
        };
        ensure!(is_complete || self.options.may_lose_accepted(), "of {signals} signals it received {received:?}");
        Ok("continued as new")
    }

    fn booking(&self, record: &Record, history: &WorkflowHistory, runs: &Runs<'_>) -> anyhow::Result<&'static str> {
        let done = history.steps().filter(|step| step.state == HistoryEventState::Done);
        let done: Vec<_> = done.map(|step| step.name.as_str()).collect();
        ensure!(done.iter().all(|step| completed(runs, step).is_some()), "not all of {done:?} ran to their end");
        if self.is_strict() && runs.contains_key("refund") {
            // The store does not learn of a success if a fault prevents its settlement.
            let is_known = |run: &Run| self.explainer.fault_in(run, Micros::MAX).is_none();
            ensure!(
                done.contains(&"refund") && !completed(runs, "ship").is_some_and(is_known),
                "both `ship` and `refund` ran"
            );
        }
        match (record.status, &done[..]) {
            (Status::Succeeded, ["charge", "ship"]) => Ok("cancelled too late"),
            (Status::Cancelled, ["charge", "refund"]) => Ok("compensated"),
            (Status::Cancelled, []) => Ok("cancelled early"),
            (status, _) => anyhow::bail!("it is {status} after the steps {done:?}"),
        }
    }
}

/// Returns a run of a step that returned its result.
fn completed<'a>(runs: &Runs<'a>, step: &str) -> Option<&'a Run> {
    runs.get(step)?.iter().find(|run| run.ended(End::Ok))
}

fn result<T: DeserializeOwned>(record: &Record) -> anyhow::Result<T> {
    Ok(serde_json::from_slice(record.result.as_deref().unwrap_or_default())?)
}
