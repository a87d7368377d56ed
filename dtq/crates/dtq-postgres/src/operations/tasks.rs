//! The calls of producers and of running attempts.

use std::time::Duration;

use async_trait::async_trait;
use dtq_core::store::{
    BeginOnceRequest, CancellationQuery, Cancellations, Claim, ClaimReply, EndOnceRequest, EnqueueOutcome, KeyMatches,
    OncePage, OnceState, RenewOutcome, Renewal, Report, Result, SettleOutcome, Settlement, TaskStore, WaitRequest,
    WorkQuery,
};
use dtq_core::types::{Delivery, NewTask, QueueName, Record, TaskId};
use serde::Deserialize;
use serde_json::Value;

use super::claim::lease_json;
use super::settle::result_of;
use crate::PostgresStore;
use crate::call::in_batches;
use crate::json::{merge, millis, object};

#[derive(Deserialize)]
struct KeyMatch {
    name: String,
    id: TaskId,
    is_unique: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum OnceReply {
    Begun,
    Done,
    Busy,
    Lost,
}

#[async_trait]
impl TaskStore for PostgresStore {
    async fn enqueue(&self, tasks: Vec<NewTask>) -> Result<Vec<EnqueueOutcome>> {
        in_batches(
            &tasks,
            |task| &task.queue,
            |task| Some(&task.payload),
            |queue, batch| self.enqueue_batch(queue, batch),
        )
        .await
    }

    async fn find_by_key(&self, queue: &QueueName, key: &str) -> Result<KeyMatches> {
        let mut matches = KeyMatches::default();
        for KeyMatch { name, id, is_unique } in self.call("find_by_key", key).in_queue(queue).send::<Vec<_>>().await? {
            if is_unique {
                matches.unique.entry(name).or_default().push(id);
            } else {
                matches.idempotent.insert(name, id);
            }
        }
        Ok(matches)
    }

    async fn claim(&self, claim: Claim) -> Result<ClaimReply> {
        self.claim_tasks(&claim).await
    }

    async fn may_start(&self, deliveries: Vec<Delivery>) -> Result<Vec<bool>> {
        let leases: Value = deliveries.iter().map(|delivery| lease_json(&delivery.lease)).collect();
        self.call("may_start", leases).send().await
    }

    async fn settle(&self, settlements: Vec<Settlement>) -> Result<Vec<SettleOutcome>> {
        in_batches(
            &settlements,
            |settlement| settlement.delivery.lease.task_id.queue(),
            result_of,
            |queue, batch| self.settle_batch(queue, batch),
        )
        .await
    }

    async fn renew(&self, renewal: Renewal) -> Result<Vec<RenewOutcome>> {
        self.renew_leases(&renewal).await
    }

    async fn next_work(&self, query: WorkQuery) -> Result<Vec<Option<Duration>>> {
        let with_checks = true;
        self.times_until_work(&query, with_checks).await
    }

    async fn wait(&self, wait: WaitRequest) -> Result<Vec<QueueName>> {
        self.wait_for_work(wait).await
    }

    async fn cancellations(&self, query: CancellationQuery) -> Result<Cancellations> {
        self.wait_for_cancellations(&query).await
    }

    async fn report(&self, reports: Vec<Report>) -> Result<Vec<bool>> {
        in_batches(
            &reports,
            |report| report.lease.task_id.queue(),
            |report| report.checkpoint.as_ref(),
            |queue, batch| {
                let request: Value = batch.iter().copied().map(report_json).collect();
                self.call("report", request)
                    .in_queue(queue)
                    .attach(batch.iter().map(|report| report.checkpoint.as_ref()))
                    .send()
            },
        )
        .await
    }

    async fn begin_once(&self, request: BeginOnceRequest) -> Result<OnceState> {
        let BeginOnceRequest { lease, key, run } = request;
        let call = self.call("begin_once", merge(lease_json(&lease), object! { "key": key, "run": run }));
        let (reply, mut result) = call.in_queue(lease.task_id.queue()).send_for_attachments().await?;
        Ok(match reply {
            OnceReply::Begun => OnceState::Begun,
            OnceReply::Done => OnceState::Done(result.take().unwrap_or_default()),
            OnceReply::Busy => OnceState::Busy,
            OnceReply::Lost => OnceState::Lost,
        })
    }

    async fn end_once(&self, end: EndOnceRequest) -> Result<bool> {
        let (result, retention) = end.done.unzip();
        let request = merge(
            lease_json(&end.lease),
            object! { "key": end.key, "run": end.run, "retention_ms": retention.map(millis) },
        );
        self.call("end_once", request).in_queue(end.lease.task_id.queue()).attach([result.as_ref()]).send().await
    }

    async fn once_results(&self, queue: &QueueName, after: Option<String>) -> Result<OncePage> {
        let call = self.call("once_results", after.unwrap_or_default()).in_queue(queue);
        let (keys, mut results) = call.send_for_attachments::<Vec<String>>().await?;
        Ok(OncePage::in_order(keys.into_iter().map(|key| (key, results.take().unwrap_or_default())).collect()))
    }

    async fn get(&self, id: &TaskId) -> Result<Option<Record>> {
        self.read_record(id).await
    }
}

fn report_json(report: &Report) -> Value {
    let progress =
        report.progress.as_ref().map(|(done, message)| object! { "millionths": done.millionths(), "message": message });
    merge(
        lease_json(&report.lease),
        object! { "progress": progress, "lines": report.lines, "first_line": report.first_line },
    )
}
