//! The client's side of claim.sql, and the renewal of leases.

use std::time::Duration;

use bytes::Bytes;
use dtq_core::store::remote::read_schedule;
use dtq_core::store::{
    BATCH, Claim, ClaimReply, DueSchedule, History, HistoryCursor, HistoryEntry, LostAttempt, RenewOutcome, Renewal,
    Result, ShortHistory, StoreError,
};
use dtq_core::types::{Delivery, Lease, Metadata, Policy, Priority, TaskId, Timestamp};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

use super::records::enqueued_at;
use crate::PostgresStore;
use crate::json::{Time, millis, object};

/// A token is `TASK.LEASE`. It ends with this if the task has a key, an order, a step or a schedule, so that its
/// success needs a lock.
const CONCERNS_OTHERS: &str = "k";

/// The pause before the renewal of a locked task is repeated.
const RENEWAL_PAUSE: Duration = Duration::from_millis(10);

/// Returns a value of the SQL type `lease`. An invalid token gets the number 0, which matches no lease.
pub(super) fn lease_json(lease: &Lease) -> Value {
    object! { "id": lease.task_id, "lease": lease_number(lease).unwrap_or(0), "attempt": lease.attempt }
}

/// Returns the `LEASE` part of the token, unless the token is malformed or belongs to another task.
fn lease_number(lease: &Lease) -> Option<i64> {
    let (task, number) = lease.token.trim_end_matches(CONCERNS_OTHERS).split_once('.')?;
    if task.parse() != Ok(lease.task_id.number()) {
        return None;
    }
    number.parse().ok()
}

pub(super) fn concerns_others(lease: &Lease) -> bool {
    lease.token.ends_with(CONCERNS_OTHERS)
}

/// The attachments are the payloads of the tasks, and then the due schedules.
#[derive(Deserialize)]
struct Reply {
    now: Time,
    lease: Option<i64>,
    tasks: Option<Vec<StartedTask>>,
    report: Option<Report>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Report {
    more: bool,
    has_suspects: bool,
    over_quota: bool,
    paused: bool,
    needs_manifest: bool,
    lost: Vec<LostAttempt>,
    next_due_ms: Option<u64>,
    next_upkeep_ms: Option<u64>,
}

#[derive(Deserialize)]
struct StartedTask {
    id: TaskId,
    name: String,
    attempt: u32,
    priority: Priority,
    crashes: u32,
    metadata: Option<Metadata>,
    is_reclaimed: bool,
    is_suspect: bool,
    has_checkpoint: bool,
    concerns_others: bool,
    step: Option<Step>,
    history: Option<DeliveredHistory>,
    ready_at: Time,
    expires_at: Option<Time>,
    #[serde(flatten)]
    policy: Policy,
}

/// The result of `step_of_delivery`.
#[derive(Default, Deserialize)]
struct Step {
    protects_steps: bool,
    deadline: Option<Time>,
}

/// The result of `short_history`. An entry has its time, its nonce and its text.
#[derive(Deserialize)]
struct DeliveredHistory {
    entries: Option<Vec<(Time, i64, String)>>,
    writes: Option<u64>,
    wakes: Option<u64>,
    signals: Option<u64>,
}

impl DeliveredHistory {
    fn read_at(self, now: Timestamp) -> ShortHistory {
        let mut cursors = Vec::new();
        let mut entries = Vec::new();
        for (at, nonce, entry) in self.entries.into_iter().flatten() {
            entries.push((at.into(), HistoryEntry::read(&entry)));
            cursors.push(HistoryCursor { position: entries.len(), fingerprint: nonce.to_string() });
        }
        let end = cursors.last().cloned().unwrap_or_default();
        let [writes, wakes, signals] = [self.writes, self.wakes, self.signals].map(Option::unwrap_or_default);
        let whole = History { entries, end, now, writes, wakes, signals };
        ShortHistory { whole, cursors, received_at: Instant::now() }
    }
}

#[derive(Deserialize)]
struct OwnedLease {
    /// The store does not renew a locked task, so the client must then try again.
    renewed: bool,
    cancel_reason: Option<String>,
}

impl PostgresStore {
    pub(super) async fn claim_tasks(&self, claim: &Claim) -> Result<ClaimReply> {
        let call = self.call(claim.kind.operation(), claim_json(claim)).in_queue(&claim.queue);
        self.notifications.take_hint(claim.kind.into(), &claim.queue);
        // The worker's other queues wait for this claim, so it gives up about as soon as a chore does.
        let patience = self.target.options.response_timeout / 50;
        let Some((Reply { now, lease, tasks, report }, mut payloads)) = call.send_within(patience).await? else {
            return Ok(ClaimReply { more: true, ..ClaimReply::default() });
        };
        if tasks.is_some() {
            self.notifications.note_delivery(claim.kind.into(), &claim.queue);
        }
        let now = Timestamp::from(now);
        let report = report.unwrap_or_default();
        let mut tasks = tasks.unwrap_or_default();
        // A test's clock is read when the call is sent, so the time of a claim can be older than its tasks.
        let current = tasks.iter_mut().filter(|task| Timestamp::from(task.ready_at) <= now);
        let histories = current.filter_map(|task| Some((task.id.clone(), task.history.take()?.read_at(now)))).collect();
        let deliver =
            |task: StartedTask| task.into_delivery(lease.unwrap_or_default(), payloads.take().unwrap_or_default(), now);
        let deliveries = tasks.into_iter().map(deliver).collect();
        let schedules = payloads.rest().into_iter().filter_map(|text| read_schedule(&claim.queue, &text));
        Ok(ClaimReply {
            deliveries,
            histories,
            more: report.more,
            has_suspects: report.has_suspects,
            next_due: report.next_due_ms.map(Duration::from_millis),
            next_upkeep: report.next_upkeep_ms.map(Duration::from_millis),
            over_quota: report.over_quota,
            paused: report.paused,
            needs_manifest: report.needs_manifest,
            due_schedules: schedules.map(|schedule| DueSchedule { schedule, now }).collect(),
            lost: report.lost,
        })
    }

    pub(super) async fn renew_leases(&self, renewal: &Renewal) -> Result<Vec<RenewOutcome>> {
        let began = Instant::now();
        let limit = self.target.options.response_timeout;
        let mut outcomes = vec![RenewOutcome::Lost; renewal.leases.len()];
        let mut pending = Vec::from_iter(0..outcomes.len());
        while began.elapsed() < limit {
            let leases: Value = pending.iter().map(|&index| lease_json(&renewal.leases[index])).collect();
            let request = object! { "worker": renewal.worker, "lease_ms": millis(renewal.lease), "leases": leases };
            let replies: Vec<Option<OwnedLease>> = self.call("renew", request).send().await?;
            for (index, reply) in std::mem::take(&mut pending).into_iter().zip(replies) {
                match reply {
                    Some(OwnedLease { renewed: false, .. }) => pending.push(index),
                    Some(owned) => {
                        outcomes[index] =
                            owned.cancel_reason.map_or(RenewOutcome::Renewed, RenewOutcome::CancelRequested);
                    }
                    None => {}
                }
            }
            if pending.is_empty() {
                return Ok(outcomes);
            }
            tokio::time::sleep(RENEWAL_PAUSE).await;
        }
        Err(StoreError::timeout("renew", self.location.address.clone(), limit))
    }
}

fn claim_json(claim: &Claim) -> Value {
    object! {
        "worker": claim.worker,
        "lease_ms": millis(claim.lease),
        "slots": claim.max.min(BATCH),
        "unknown": claim.unknown,
        "quota_names": claim.quota.as_ref().map(|quota| &*quota.names),
        // A quota above the number of slots cannot be used up, see `note_restrictions`.
        "quota": claim.quota.as_ref().map(|quota| quota.max.min(BATCH + 1)),
        "manifest": claim.manifest,
        "reclaim_until_ms": claim.reclaim_until.map(Timestamp::as_millis),
        "accepts_suspect": claim.accepts_suspect,
        "releases_unlisted": claim.releases_unlisted.then_some(true),
        "owned_leases": claim.owned_leases.as_ref().map(|leases| Value::from_iter(leases.iter().map(lease_json))),
    }
}

impl StartedTask {
    fn into_delivery(self, lease: i64, payload: Bytes, now: Timestamp) -> Delivery {
        let token = format!("{}.{lease}{}", self.id.number(), if self.concerns_others { CONCERNS_OTHERS } else { "" });
        let grant = (self.id.number(), lease);
        let step = self.step.unwrap_or_default();
        Delivery {
            enqueued_at: enqueued_at(&self.id),
            lease: Lease::new(self.id, self.attempt, token, grant),
            task: self.name,
            payload,
            priority: self.priority,
            policy: self.policy,
            expires_at: self.expires_at.map(Timestamp::from),
            ready_at: if self.is_reclaimed { now } else { self.ready_at.into() },
            claimed_at: now,
            reclaimed: self.is_reclaimed,
            suspect: self.is_suspect,
            crashes: self.crashes,
            resumes: self.has_checkpoint,
            protects_steps: step.protects_steps,
            step_deadline: step.deadline.map(Timestamp::from),
            metadata: self.metadata.unwrap_or_default(),
        }
    }
}
