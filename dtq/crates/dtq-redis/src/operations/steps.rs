//! Starts, lists and cancels the steps of workflows.

use std::collections::BTreeSet;

use async_trait::async_trait;
use dtq_core::internal::sorted_distinct;
use dtq_core::store::remote::{Request, encode_entry};
use dtq_core::store::{AdvanceRequest, CancelStepsRequest, HistoryEntry, Replacement, Result, StepStore};
use dtq_core::types::{NewTask, QueueName, TaskId};
use serde_json::{Value, json};

use super::enqueue;
use crate::lease_token::Token;
use crate::{RedisStore, protocol, task_format};

/// The first and the last cursor of `HSCAN`.
const SCAN_BOUNDARY: &str = "0";

#[async_trait]
impl StepStore for RedisStore {
    async fn advance(&self, advance: AdvanceRequest) -> Result<bool> {
        let (lease, tasks) = (&advance.lease, &advance.tasks);
        let Some(token) = Token::of(lease) else { return Ok(false) };
        let queue = lease.task_id.queue();
        let others = sorted_distinct(tasks.iter().map(|task| &task.queue).filter(|other| *other != queue));
        for other in &others {
            enqueue::index_queue_once(self, other).await?;
        }

        let mut request = Request::in_queue("advance", queue);
        let cluster_queue = if self.router.is_cluster() { Some(queue) } else { None };
        let fields = json!({
            "lease": token.to_json(),
            "cursor": advance.read,
            "writes": advance.writes,
            "handled_signals": advance.handled_signals,
            "closes_after": advance.closes_after,
            "has_unreadable_signals": advance.has_unreadable_signals,
            "awaited_signals": advance.awaited_signals,
            "unless_cancelled": advance.unless_cancelled,
            "milestone": advance.milestone,
            "entry": request.attach(encode_entry(&HistoryEntry::Worker(advance.entry))),
            "replacement": advance.replace.map(|replacement| attach_replacement(&mut request, replacement)),
            "steps": Value::from_iter(tasks.iter().map(|task| attach_step(&mut request, task, cluster_queue))),
        });

        let reply = self.call(&request.with(fields)).await?;
        if self.router.is_cluster() {
            for peer in others {
                self.exchanges.start(queue, peer);
            }
        }
        Ok(reply.fields().flag("is_applied"))
    }

    async fn unfinished_steps(&self, workflow: &TaskId) -> Result<Vec<(u32, TaskId)>> {
        // A scan may return a field twice.
        let mut steps = BTreeSet::new();
        let mut cursor = SCAN_BOUNDARY.to_owned();
        loop {
            let fields = json!({ "workflow": workflow, "cursor": cursor });
            let reply = self.call(&Request::in_queue("steps", workflow.queue()).with(fields)).await?;
            cursor = reply.read(format_args!("the steps of {workflow}"), |reply| {
                for step in reply.list("steps") {
                    steps.insert((step.get("number")?, step.get::<u32>("part"), step.get("task")?));
                }
                reply.get("cursor")
            })?;
            if cursor == SCAN_BOUNDARY {
                return Ok(steps.into_iter().map(|(number, _, id)| (number, id)).collect());
            }
        }
    }

    async fn cancel_steps(
        &self,
        CancelStepsRequest { lease, numbers, reason, mode }: CancelStepsRequest,
    ) -> Result<()> {
        let Some(token) = Token::of(&lease) else { return Ok(()) };
        let queue = lease.task_id.queue();
        let mut peers = BTreeSet::new();
        let mut rest = Vec::<String>::new();
        let mut cursor = SCAN_BOUNDARY.to_owned();
        loop {
            let fields = json!({
                "lease": token.to_json(), "cursor": cursor, "rest": rest,
                "reason": reason, "mode": mode, "numbers": numbers,
            });
            let reply = self.call(&Request::in_queue("cancel_steps", queue).with(fields)).await?;
            cursor = reply.read("the cursor", |reply| reply.get("cursor"))?;
            peers.extend(reply.fields().texts("peers").filter_map(|peer| QueueName::new(peer).ok()));
            rest = reply.fields().texts("rest").map(str::to_owned).collect();
            if cursor == SCAN_BOUNDARY && rest.is_empty() {
                break;
            }
        }
        self.exchanges.flush(queue, &peers).await;
        Ok(())
    }
}

fn attach_replacement(request: &mut Request, Replacement { kept, payload }: Replacement) -> Value {
    let kept =
        kept.iter().map(|(at, entry)| json!({ "time": at.as_millis(), "entry": request.attach(encode_entry(entry)) }));
    json!({
        "kept": Value::from_iter(kept),
        "payload": payload.map(|payload| request.attach(payload)),
    })
}

/// `cluster_queue`: the queue of the workflow if the store is a cluster.
fn attach_step(request: &mut Request, task: &NewTask, cluster_queue: Option<&QueueName>) -> Value {
    let how = match cluster_queue {
        Some(queue) => task_format::enqueue_options_on_cluster(task, queue),
        None => task_format::enqueue_options(task),
    };
    json!({ "queue": task.queue, "task": protocol::attach_task(request, task, &task_format::options(task), &how) })
}
