//! Checks in the store that a case has used its feature.

use anyhow::{Context, Result, ensure};
use dtq::types::Record;

use super::Dtq;
use super::tasks::{self, PROGRESS, QUEUE};
use crate::features::feature::{Family, Feature, Interface};
use crate::features::workloads::expect;
use crate::ledger::{MAX_STALL, ledger, note};

impl Dtq {
    /// Checks the tasks before they run.
    pub(super) async fn check_backlog(&self) -> Result<()> {
        match self.case.feature {
            Feature::Delayed => expect("delayed tasks", self.stats().await?.delayed.try_into()?, self.case.items)?,
            Feature::Grouped => ensure!(self.any_record().await?.group.is_some(), "a task has no group"),
            Feature::Secrets => {
                let payload = self.any_record().await?.payload;
                ensure!(!str::from_utf8(&payload)?.contains(&note()), "a secret is stored as plain text");
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the queue's counts after the run. Only a queued step is a task of its own.
    pub(super) async fn check_outcomes(&self) -> Result<()> {
        let (feature, items) = (self.case.feature, self.case.items);
        let is_inline = matches!(feature, Feature::InlineSteps | Feature::InlineFanOut | Feature::Agent);
        let queued_steps = if feature.family() == Family::Workflows && !is_inline { items } else { 0 };
        let stats = self.stats().await?;
        expect("succeeded tasks", stats.succeeded.try_into()?, self.case.calls() + queued_steps)?;
        expect("retries", stats.retries.try_into()?, if feature == Feature::Retried { items } else { 0 })
    }

    /// Checks what the feature has left behind after the run.
    pub(super) async fn check_feature(&self) -> Result<()> {
        match self.case.feature {
            Feature::Batched if self.case.interface == Interface::Rust && self.case.items > self.case.workers => {
                ensure!(ledger().largest_batch() > 1, "no batch had more than one task");
            }
            Feature::Progress => {
                let Record { progress, log, .. } = self.any_record().await?;
                ensure!(progress.is_some_and(|progress| progress.message == PROGRESS), "a task has no progress");
                expect("log lines", log.len(), 1)?;
            }
            Feature::Limited | Feature::Rated => {
                let worker = self.start_worker().await?;
                expect("tasks with a limit", self.client.queue(QUEUE).limits().await?.tasks.len(), 1)?;
                worker.stop().await;
            }
            Feature::Once => {
                // The ledger reports a fault if the side effect runs again.
                let worker = self.start_worker().await?;
                tasks::with_once::enqueue(0, note()).on(&self.client).await?.result(MAX_STALL).await?;
                worker.stop().await;
            }
            _ => {}
        }
        Ok(())
    }

    async fn any_record(&self) -> Result<Record> {
        let task = self.client.queue(QUEUE).tasks().list(1).await?.pop().context("the queue has no task")?;
        self.client.get(&task.id).await?.context("a listed task has no record")
    }
}
