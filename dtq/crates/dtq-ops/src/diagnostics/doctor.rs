//! The report of `doctor`: all problems with their remedies, and what is in order.

use dtq_core::store::{StoreError, StoreInfo};
use dtq_core::types::{TaskId, WorkerInfo};
use dtq_runtime::client::Client;

use super::failures::Failures;
use super::finding::{Fact, Finding, Level};
use super::{checks, store};
use crate::common::overview::{CheckDepth, Overview, QueueState};
use crate::text::phrases::count_are;

/// The result of one `doctor` check.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
#[cfg_attr(feature = "web", derive(utoipa::ToSchema), schema(as = Check))]
pub(crate) struct CheckResult {
    pub(crate) level: Level,
    /// What was checked or found, such as `store` or `no worker`.
    pub(crate) check: &'static str,
    pub(crate) message: String,
    /// Details for people, such as `{"Queued": "1,204"}`.
    #[serde(serialize_with = "as_object")]
    #[cfg_attr(feature = "web", schema(value_type = std::collections::BTreeMap<String, String>))]
    pub(crate) facts: Vec<Fact>,
    pub(crate) remedy: Option<String>,
}

fn as_object<S: serde::Serializer>(facts: &[Fact], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(facts.iter().cloned())
}

impl CheckResult {
    fn ok(check: &'static str, message: impl Into<String>) -> Self {
        Self { level: Level::Ok, check, message: message.into(), facts: Vec::new(), remedy: None }
    }

    fn note(check: &'static str, message: impl Into<String>) -> Self {
        Self { level: Level::Note, ..Self::ok(check, message) }
    }

    fn problem(check: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { level: Level::Problem, remedy: Some(remedy.into()), ..Self::ok(check, message) }
    }
}

/// Runs all checks. `program` is the name of the command in remedies.
pub(crate) async fn report(client: &Client, program: &str) -> Vec<CheckResult> {
    let error = match check_all(client, program).await {
        Ok(results) => return results,
        // The store's own check may know the cause, such as the holder of a lock.
        Err(error @ (StoreError::Refused { .. } | StoreError::Unusable { .. })) => {
            client.check().await.err().unwrap_or(error)
        }
        Err(error) => error,
    };
    let remedy = store::remedy(client.store().location(), &error);
    let message = match error {
        // The server is loading its data, for example.
        StoreError::Refused { detail, .. } => format!("The store rejects all calls: {detail}"),
        error => error.to_string(),
    };
    vec![CheckResult::problem("store", message, remedy), CheckResult::note("store", "all other checks were skipped")]
}

async fn check_all(client: &Client, program: &str) -> Result<Vec<CheckResult>, StoreError> {
    let overview = Overview::read(client, CheckDepth::Full).await?;
    let Overview { store, address, latency, workers, queues, .. } = &overview;
    let mut results = vec![
        CheckResult::ok("store", format!("{address} replies in {:.1} ms", latency.as_secs_f64() * 1000.0)),
        CheckResult::ok("version", format!("{} {}", store.product, store.version)),
    ];
    results.extend(settings(store));

    let failures = Failures::read(client, &overview).await?;
    let findings = checks::find(client, &overview, &failures).await?;
    results.push(live_workers(&overview, &findings));
    results.extend(workers.iter().filter_map(hanging));
    results.extend(busy_threads(workers, queues));
    // A store that joins the application's transactions rarely has an outbox.
    if client.store().transactions().is_none() || !overview.relays.is_empty() {
        results.extend(relays(&overview, &findings));
    }
    results.extend(findings.iter().map(|finding| result_of(finding, program)));
    results.extend(queues.iter().filter(|queue| queue.stats.dead_letters > 0).map(|queue| {
        let count = queue.stats.dead_letters;
        let queue = &queue.name;
        let message = format!("{count} in queue {queue:?}: run `{program} failures --queue {queue}` to see the errors");
        CheckResult::note("dead letters", message)
    }));
    let troubles = findings.iter().filter(|finding| finding.level < Level::Note);
    let healthy = queues
        .iter()
        .filter(|queue| !troubles.clone().any(|finding| finding.queue.as_ref() == Some(&queue.name)))
        .count();
    if healthy > 0 {
        results.push(CheckResult::ok("queues", format!("{healthy} healthy")));
    }
    Ok(results)
}

fn live_workers(overview: &Overview, findings: &[Finding]) -> CheckResult {
    if !overview.workers.is_empty() {
        CheckResult::ok("workers", format!("{} alive", overview.workers.len()))
    } else if checks::rejects_all_writes(findings) {
        CheckResult::note("workers", "unknown, because the store rejects worker heartbeats")
    } else if overview.fleet_error.is_some() {
        CheckResult::note("workers", "the list of workers cannot be read")
    } else {
        CheckResult::note("workers", "no live workers")
    }
}

fn result_of(finding: &Finding, program: &str) -> CheckResult {
    let mut facts = Vec::from_iter(finding.cause.clone().map(|message| ("Error", message)));
    facts.extend(finding.facts.iter().cloned());
    facts.extend(finding.example.as_ref().map(TaskId::to_string).map(|id| ("Example", id)));
    let result = CheckResult::ok(finding.kind.label(), &finding.headline);
    CheckResult { level: finding.level, facts, remedy: finding.remedy(program), ..result }
}

fn relays(overview: &Overview, findings: &[Finding]) -> Option<CheckResult> {
    if overview.fleet_error.is_some() || checks::rejects_all_writes(findings) {
        return None;
    }
    let has_problem = findings.iter().any(|finding| finding.kind.concerns_outbox());
    Some(if overview.relays.is_empty() {
        // Most programs have no outbox, and the store cannot tell.
        CheckResult::ok("outbox", "0 relays; if you use `via_outbox`, a worker must call `app.outbox(pool)`")
    } else if has_problem {
        CheckResult::note("outbox", overview.outbox_summary())
    } else {
        CheckResult::ok("outbox", overview.outbox_summary())
    })
}

fn settings(store: &StoreInfo) -> Option<CheckResult> {
    let settings: Vec<_> = store.settings.iter().map(|(name, value)| format!("{name} {value}")).collect();
    if settings.is_empty() { None } else { Some(CheckResult::ok("settings", settings.join(", "))) }
}

/// Reports a worker with some slots that are blocked by hanging functions. If all are blocked, it has a finding
/// instead.
fn hanging(worker: &WorkerInfo) -> Option<CheckResult> {
    let WorkerInfo { id, hanging, concurrency, .. } = worker;
    if *hanging == 0 || hanging >= concurrency {
        return None;
    }
    let are = if *hanging == 1 { "is" } else { "are" };
    let by = "task functions that kept running after their attempt ended; the worker's log names them; \
                  any task that shares a unique key or a concurrency limit of 1 with them must wait";
    Some(CheckResult::note("workers", format!("{hanging} of {concurrency} slots of worker {id} {are} blocked by {by}")))
}

/// Reports the workers whose queued tasks may be waiting for a thread.
fn busy_threads(workers: &[WorkerInfo], queues: &[QueueState]) -> Option<CheckResult> {
    let has_work = |queue: &&QueueState| queue.limits.paused.is_none() && queue.stats.queued > queue.limits.throttled();
    let is_affected = |worker: &&WorkerInfo| {
        worker.lacks_threads() && queues.iter().filter(has_work).any(|queue| worker.queues.contains(&queue.name))
    };
    let affected = workers.iter().filter(is_affected).count();
    if affected == 0 {
        return None;
    }
    let workers = count_are(affected as u64, "worker");
    let advice = "raise --threads if they mostly wait for I/O";
    Some(CheckResult::note("workers", format!("{workers} out of threads for functions that are not async; {advice}")))
}
