//! `/metrics/fleet`: the state of the store. Every process returns the same numbers.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};

use super::text::Metrics;
use crate::admin::autoscaling::desired_slots;
use crate::admin::overview::{Overview, QueueState, read_each};
use crate::internal::labels::Labels;
use crate::internal::lock;
use crate::store::StoreError;
use crate::types::Status;
use crate::web::Site;
use crate::web::extract::Shared;

/// Shorter than the default timeout of Prometheus, so that it learns of a store that does not reply.
const TIMEOUT: Duration = Duration::from_secs(8);

pub(in crate::web) async fn get(State(site): Shared) -> Response {
    let read = tokio::time::timeout(TIMEOUT, read(&site)).await.ok();
    let read = read.and_then(|read| read.inspect_err(|error| tracing::warn!(%error, "metrics could not be read")).ok());
    let (is_up, mut all) = (read.is_some(), read.unwrap_or_default());
    all.gauge("dtq_store_up", "Whether the store replies.").value(&[], u8::from(is_up));
    all.into_response()
}

async fn read(site: &Site) -> Result<Metrics, StoreError> {
    let overview = &site.overview().await?;
    let wanted =
        read_each(&overview.queues, |it| desired_slots(&site.client, &it.name, &it.stats, &it.limits, &it.minutes));
    let wanted = wanted.await.into_iter().collect::<Result<Vec<_>, _>>()?;
    let slots: u64 = overview.workers.iter().map(|worker| u64::from(worker.concurrency)).sum();
    let (mut all, labels) = (Metrics::default(), &mut lock(&site.labels));
    all.gauge("dtq_store_latency_seconds", "How long the store took to reply.")
        .value(&[], overview.latency.as_secs_f64());
    // Zeros would look like a fleet without workers.
    if overview.fleet_error.is_none() {
        all.gauge("dtq_fleet_workers", "Live workers.").value(&[], overview.workers.len());
        all.gauge("dtq_fleet_slots", "Slots of all live workers.").value(&[], slots);
    }
    all.gauge("dtq_queues_unreadable", "Queues that cannot be read. Their metrics are missing.")
        .value(&[], overview.missing().count());
    let mut groups = BTreeMap::<_, Group<'_>>::new();
    for (queue, wanted) in overview.queues.iter().zip(wanted) {
        let group = groups.entry(labels.queue(queue.name.as_str())).or_default();
        group.queues.push(queue);
        group.desired_slots += wanted;
    }
    queues(&mut all, &groups);
    schedules(&mut all, overview, labels);
    Ok(all)
}

/// The queues with the same label: one queue, or all that have the label `other`.
#[derive(Default)]
struct Group<'a> {
    queues: Vec<&'a QueueState>,
    desired_slots: u64,
}

impl Group<'_> {
    fn sum(&self, value: impl Fn(&QueueState) -> u64) -> u64 {
        self.queues.iter().copied().map(value).sum()
    }
}

fn queues(all: &mut Metrics, groups: &BTreeMap<&str, Group<'_>>) {
    let by_status = |all: &mut Metrics, finished: bool| {
        for (queue, group) in groups {
            for status in Status::ALL.into_iter().filter(|status| status.is_terminal() == finished) {
                all.value(&[("queue", queue), ("status", status.as_str())], group.sum(|it| it.stats.of(status)));
            }
        }
    };
    by_status(all.gauge("dtq_queue_tasks", "Unfinished tasks."), false);
    by_status(all.counter("dtq_queue_finished_total", "Tasks that finished."), true);
    let sums = |all: &mut Metrics, value: fn(&QueueState) -> u64| {
        groups.iter().for_each(|(queue, group)| all.value(&[("queue", queue)], group.sum(value)));
    };
    sums(all.counter("dtq_queue_retries_total", "Retries that were scheduled."), |it| it.stats.retries);
    sums(all.gauge("dtq_queue_dead_letters", "Dead letters that are kept."), |it| it.stats.dead_letters);
    sums(all.gauge("dtq_queue_paused", "Whether the queue is paused."), |it| it.limits.paused.is_some().into());
    all.gauge("dtq_queue_desired_slots", "Slots that would run all ready tasks within 30 s.");
    for (queue, group) in groups {
        all.value(&[("queue", queue)], group.desired_slots);
    }
    all.gauge("dtq_queue_oldest_queued_seconds", "How long the oldest ready task has waited.");
    for (queue, group) in groups {
        let oldest = group.queues.iter().filter_map(|it| it.oldest).max();
        all.value(&[("queue", queue)], oldest.unwrap_or_default().as_secs_f64());
    }
}

fn schedules(all: &mut Metrics, overview: &Overview, labels: &mut Labels) {
    let mut latest = BTreeMap::<_, Duration>::new();
    for queue in &overview.queues {
        for info in &queue.schedules {
            let next = info.next.filter(|_| queue.limits.paused.is_none());
            let late = latest.entry(labels.schedule(&info.schedule.spec.id.to_string()).to_owned()).or_default();
            *late = next.map(|next| overview.now().since(next)).unwrap_or_default().max(*late);
        }
    }
    all.gauge("dtq_schedule_late_seconds", "How long the next run of a schedule is overdue.");
    for (schedule, late) in latest {
        all.value(&[("schedule", &schedule)], late.as_secs_f64());
    }
}
