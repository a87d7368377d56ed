//! `/metrics/fleet`: the state of the store. Every process returns the same numbers.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use dtq_core::internal::labels::Labels;
use dtq_core::internal::lock;
use dtq_core::store::StoreError;
use dtq_core::types::Status;
use tokio::time::Instant;

use super::text::Metrics;
use crate::common::autoscaling::desired_slots;
use crate::common::overview::{Overview, QueueState};
use crate::diagnostics::failures::Failures;
use crate::web::Site;
use crate::web::extract::SiteState;
use crate::web::snapshot::Snapshot;

/// Shorter than the default timeout of Prometheus, so that it learns of a store that does not reply.
const TIMEOUT: Duration = Duration::from_secs(8);

pub(in crate::web) async fn get(State(site): SiteState) -> Response {
    let read = match tokio::time::timeout(TIMEOUT, read(&site)).await {
        Ok(Ok(metrics)) => Some(metrics),
        Ok(Err(error)) => {
            tracing::warn!(%error, "metrics could not be read");
            None
        }
        Err(_) => {
            tracing::warn!(timeout = ?TIMEOUT, "metrics could not be read in time");
            None
        }
    };
    let is_up = read.is_some();
    let mut metrics = read.unwrap_or_default();
    metrics.gauge("dtq_store_up", "Whether the store is responding (1) or not (0).").value(&[], u8::from(is_up));
    metrics.into_response()
}

async fn read(site: &Site) -> Result<Metrics, StoreError> {
    let deadline = Instant::now() + TIMEOUT / 2;
    let overview = &site.overview().await?;
    // Listing tasks takes longer than counting them, and must not cost the scrape its other metrics.
    let snapshot = tokio::time::timeout_at(deadline, site.snapshot()).await;
    let slots: u64 = overview.workers.iter().map(|worker| u64::from(worker.concurrency)).sum();
    let mut metrics = Metrics::default();
    let labels = &mut lock(&site.labels);
    metrics
        .gauge("dtq_store_latency_seconds", "How long the store took to reply.")
        .value(&[], overview.latency.as_secs_f64());
    // Zeros would look like a fleet without workers.
    if overview.fleet_error.is_none() {
        metrics.gauge("dtq_fleet_workers", "Live workers.").value(&[], overview.workers.len());
        metrics.gauge("dtq_fleet_slots", "Total slots across all live workers.").value(&[], slots);
        outbox(&mut metrics, overview);
    }
    metrics
        .gauge("dtq_queues_unreadable", "Queues that cannot be read. Their metrics are missing.")
        .value(&[], overview.missing().count());
    reserve_served_queues(overview, labels);
    let mut groups = BTreeMap::<_, Group<'_>>::new();
    for queue in &overview.queues {
        groups.entry(labels.queues.value(queue.name.as_str())).or_default().queues.push(queue);
    }
    queues(&mut metrics, &groups);
    if overview.fleet_error.is_none() {
        metrics.gauge("dtq_queue_workers", "Live workers that serve the queue.");
        for (queue, group) in &groups {
            metrics.value(&[("queue", queue)], group.sum(|state| overview.workers_of(&state.name).count() as u64));
        }
    }
    match &snapshot {
        Ok(Ok(snapshot)) => failing_tasks(&mut metrics, &snapshot.failures, labels),
        Ok(Err(error)) => tracing::warn!(%error, "the checks for problems failed"),
        Err(_) => tracing::warn!("the checks for problems did not end in time"),
    }
    problems(&mut metrics, snapshot.ok().and_then(Result::ok).as_deref(), labels);
    schedules(&mut metrics, overview, labels);
    Ok(metrics)
}

/// Reserves label values for the queues of live workers, and then for those that have had a worker. Alerts need a
/// queue's metrics most when its workers are gone.
fn reserve_served_queues(overview: &Overview, labels: &mut Labels) {
    let has_run_tasks = |queue: &&QueueState| {
        let outcomes = [Status::Succeeded, Status::Failed, Status::DeadLettered];
        queue.stats.retries > 0 || outcomes.into_iter().any(|status| queue.stats.of(status) > 0)
    };
    let live = overview.workers.iter().flat_map(|worker| &worker.queues);
    let earlier = overview.queues.iter().filter(has_run_tasks).map(|queue| &queue.name);
    live.chain(earlier).for_each(|queue| labels.queues.reserve(queue.as_str()));
}

fn outbox(metrics: &mut Metrics, overview: &Overview) {
    let relays = &overview.relays;
    metrics.gauge("dtq_outbox_relays", "Live outbox relays.").value(&[], relays.len());
    let blocked = relays.iter().filter(|relay| relay.database_problem.is_some()).count();
    metrics.gauge("dtq_outbox_relays_failing", "Relays that cannot use their database.").value(&[], blocked);
    // Zeros would look like an empty outbox.
    let Some(backlog) = overview.backlog() else { return };
    metrics
        .gauge("dtq_outbox_pending", "Outbox rows waiting for a relay or for the store.")
        .value(&[], backlog.pending);
    metrics.gauge("dtq_outbox_failing", "Outbox rows that could not be applied.").value(&[], backlog.failing);
    metrics
        .gauge("dtq_outbox_oldest_seconds", "Age of the oldest pending outbox row.")
        .value(&[], backlog.oldest.as_secs_f64());
}

/// The queues with the same label: one queue, or all that have the label `other`.
#[derive(Default)]
struct Group<'a> {
    queues: Vec<&'a QueueState>,
}

impl Group<'_> {
    fn sum(&self, value: impl Fn(&QueueState) -> u64) -> u64 {
        self.queues.iter().copied().map(value).sum()
    }
}

fn queues(metrics: &mut Metrics, groups: &BTreeMap<&str, Group<'_>>) {
    let by_status = |metrics: &mut Metrics, finished: bool| {
        for (queue, group) in groups {
            for status in Status::ALL.into_iter().filter(|status| status.is_terminal() == finished) {
                metrics
                    .value(&[("queue", queue), ("status", status.as_str())], group.sum(|state| state.stats.of(status)));
            }
        }
    };
    by_status(metrics.gauge("dtq_queue_tasks", "Unfinished tasks."), false);
    by_status(metrics.counter("dtq_queue_finished_total", "Tasks that finished."), true);
    let sums = |metrics: &mut Metrics, value: fn(&QueueState) -> u64| {
        groups.iter().for_each(|(queue, group)| metrics.value(&[("queue", queue)], group.sum(value)));
    };
    sums(metrics.counter("dtq_queue_retries_total", "Retries that were scheduled."), |state| state.stats.retries);
    sums(metrics.gauge("dtq_queue_dead_letters", "Dead letters currently stored."), |state| state.stats.dead_letters);
    sums(metrics.gauge("dtq_queue_paused", "Whether the queue is paused."), |state| {
        state.limits.paused.is_some().into()
    });
    sums(metrics.gauge("dtq_queue_paused_groups", "Groups that are paused."), |state| state.limits.paused_group_count);
    sums(metrics.gauge("dtq_queue_unpaused_tasks", "Queued tasks, except those of paused groups."), |state| {
        state.stats.queued.saturating_sub(state.groups.stopped())
    });
    let help = "Running tasks, plus the slots needed to run all ready tasks within 30 seconds.";
    sums(metrics.gauge("dtq_queue_desired_slots", help), |state| {
        desired_slots(&state.stats, state.next_due, &state.limits, &state.groups, &state.minutes)
    });
    let longest = |metrics: &mut Metrics, value: fn(&QueueState) -> Option<Duration>| {
        for (queue, group) in groups {
            let longest = group.queues.iter().copied().filter_map(value).max();
            metrics.value(&[("queue", queue)], longest.unwrap_or_default().as_secs_f64());
        }
    };
    longest(metrics.gauge("dtq_queue_oldest_queued_seconds", "How long the oldest ready task has waited."), |state| {
        state.oldest
    });
    let help = "The longest time for which an unfinished task has been failing.";
    longest(metrics.gauge("dtq_queue_oldest_failing_seconds", help), |state| state.failing_for);
}

/// Adds what is red on the Overview. It is a problem too if that is unknown.
fn problems(metrics: &mut Metrics, snapshot: Option<&Snapshot>, labels: &mut Labels) {
    let mut counts = BTreeMap::<_, u64>::new();
    for finding in snapshot.iter().flat_map(|snapshot| snapshot.problems()) {
        let mut series = vec![("kind", finding.kind.label())];
        series.extend(finding.queue.as_ref().map(|queue| ("queue", labels.queues.value(queue.as_str()))));
        *counts.entry(series).or_default() += 1;
    }
    counts.insert(vec![("kind", "unchecked")], snapshot.is_none().into());
    metrics.gauge("dtq_problems", "Problems for which a person must act, as in `doctor`.");
    for (series, count) in counts {
        metrics.value(&series, count);
    }
}

fn failing_tasks(metrics: &mut Metrics, failures: &Failures, labels: &mut Labels) {
    let mut counts = BTreeMap::<_, u64>::new();
    for error in &failures.errors {
        *counts.entry((labels.queues.value(error.queue.as_str()), error.state)).or_default() += error.count;
    }
    metrics.gauge("dtq_failing_tasks", "Tasks whose last attempt failed, by the state of their error.");
    for ((queue, state), count) in counts {
        metrics.value(&[("queue", queue), ("state", state.as_str())], count);
    }
}

fn schedules(metrics: &mut Metrics, overview: &Overview, labels: &mut Labels) {
    let mut latest = BTreeMap::<_, Duration>::new();
    for queue in &overview.queues {
        for info in &queue.schedules {
            let late = latest.entry(labels.schedules.value(&info.schedule.spec.id.to_string()).to_owned()).or_default();
            if queue.limits.paused.is_none()
                && let Some(next) = info.next
            {
                *late = overview.now().since(next).max(*late);
            }
        }
    }
    metrics.gauge("dtq_schedule_late_seconds", "How overdue the schedule's next run is.");
    for (schedule, late) in latest {
        metrics.value(&[("schedule", &schedule)], late.as_secs_f64());
    }
}
