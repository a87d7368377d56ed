//! The histories and signals of workflows, and the records of their finished steps.

use async_trait::async_trait;
use bytes::Bytes;
use serde_json::{Value, json};

use super::{Fields, Reply, Request, Transport, count, instant};
use crate::internal::codec;
use crate::store::{
    History, HistoryCursor, HistoryEntry, KeptStep, Result, SignalKey, SignalOutcome, SignalRequest, SuspensionKind,
    WorkflowStore,
};
use crate::types::{QueueName, TaskId, Timestamp};

#[async_trait]
impl<T: Transport> WorkflowStore for T {
    async fn history_page(&self, workflow: &TaskId, after: &HistoryCursor) -> Result<(History, bool)> {
        let fields = json!({ "workflow": workflow, "after": after });
        let reply = self.send(Request::in_queue("history", workflow.queue()).with(fields)).await?;
        Ok((read_page(workflow, &reply)?, reply.fields().flag("has_more")))
    }

    async fn signal(&self, signal: SignalRequest) -> Result<SignalOutcome> {
        let SignalRequest { workflow, id, name, value, key } = signal;
        let mut request = Request { is_replicated: true, ..Request::in_queue("signal", workflow.queue()) };
        let entry = request.attach(encode_entry(&HistoryEntry::Signal { name: name.clone(), value }));
        let request = request.with(json!({ "workflow": workflow, "id": id, "name": name, "entry": entry }));
        let request = request.with(json!({ "key": key.as_ref().map(encode_signal_key) }));
        self.send(request).await?.read("the outcome", Fields::parse)
    }

    async fn with_unreadable_signals(&self, queue: &QueueName, limit: usize) -> Result<Vec<TaskId>> {
        let request = Request::in_queue("with_unreadable_signals", queue).with(json!({ "limit": count(limit) }));
        Ok(self.send(request).await?.fields().items().filter_map(Fields::parse).collect())
    }

    async fn due_kept_steps(&self, queue: &QueueName) -> Result<Vec<KeptStep>> {
        let reply = self.send(Request::in_queue("due_kept_steps", queue)).await?;
        // If the id of its workflow is damaged, a step is kept for the full time.
        Ok(reply.fields().items().filter_map(read_kept_step).collect())
    }

    async fn delete_kept_steps(&self, queue: &QueueName, steps: Vec<KeptStep>) -> Result<()> {
        let write = |step: &KeptStep| json!({ "id": step.id, "finished_at": instant(step.finished_at) });
        let fields = json!({ "steps": Value::from_iter(steps.iter().map(write)) });
        self.send(Request::in_queue("delete_kept_steps", queue).with(fields)).await.map(drop)
    }
}

/// Returns the `text` of a key and its `hashes`, of which the first is stored.
pub fn encode_signal_key(SignalKey { text, hashes }: &SignalKey) -> Value {
    json!({ "text": text, "hashes": Value::from_iter(hashes.all().map(|hash| hash.cast_signed().to_string())) })
}

/// Returns the attachment for a new entry of a history.
pub fn encode_entry(entry: &HistoryEntry) -> Bytes {
    codec::json(entry).into()
}

fn read_page(workflow: &TaskId, reply: &Reply) -> Result<History> {
    reply.read(format_args!("the history of {workflow}"), |page| {
        Some(History {
            entries: reply.attachments.iter().map(|entry| read_entry(&String::from_utf8_lossy(entry))).collect(),
            end: page.get("end")?,
            now: page.time("now")?,
            writes: page.get("writes")?,
            wakes: page.get("wakes")?,
            signals: page.get("signals")?,
        })
    })
}

/// Parses the time of an entry, a space, and its JSON. Without its time, an entry is damaged.
fn read_entry(text: &str) -> (Timestamp, HistoryEntry) {
    let parts = text.split_once(' ').and_then(|(at, entry)| Some((at.parse().ok()?, entry)));
    let (at, entry) = parts.unwrap_or_default();
    (Timestamp::from_millis(at), HistoryEntry::read(entry))
}

fn read_kept_step(step: Fields<'_>) -> Option<KeptStep> {
    Some(KeptStep {
        id: step.get("id")?,
        finished_at: step.time("finished_at")?,
        workflow: step.get("workflow")?,
        number: step.get("number")?,
    })
}

/// Returns the name by which a store knows a kind of suspension.
pub const fn suspension_kind(kind: &SuspensionKind) -> &'static str {
    match kind {
        SuspensionKind::Idle => "idle",
        SuspensionKind::Backoff(_) => "backoff",
        SuspensionKind::Yield { wakes_on_entries: true } => "yield",
        SuspensionKind::Yield { wakes_on_entries: false } => "yield_until_timer",
    }
}
