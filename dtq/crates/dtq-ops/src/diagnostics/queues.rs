//! Problems of one queue, its tasks and its schedules.

use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{
    AttemptCounts, AuditAction, ErrorKind, HeldGroup, Limit, MissedRunPolicy, QueueLimits, SeriesPoint, SeriesSpan,
    Status, TaskLimit, Timestamp, WorkerInfo,
};
use dtq_runtime::client::Client;

use super::failures::Failures;
use super::finding::{Finding, Kind};
use super::groups::{self, still_queued};
use super::{errors, workflows};
use crate::common::overview::{Overview, QueueState};
use crate::text::phrases::{by_actor, count, count_are, duration, minute, number, percent};

/// Shorter waits and attempts are never reported.
const MIN_REPORTED_WAIT: Duration = Duration::from_secs(60);

/// A single task is reported when it has been failing for this long, as in the example alert.
const LONG_FAILURE: Duration = Duration::from_secs(1800);

/// The number of minutes that the checks examine.
const RECENT_MINUTES: usize = 5;

/// The number of manual actions that the checks examine.
const RECENT_ACTIONS: usize = 200;

/// Expired tasks are reported if there are this many, and they make up this share of the finished tasks.
const MIN_EXPIRED: u64 = 5;
const MIN_EXPIRED_PERCENT: u64 = 20;

/// An attempt is reported if it takes this many times as long as 95 % of the attempts of its task.
const SLOW_FACTOR: u32 = 10;

/// Fewer attempts do not show how long a task usually takes.
const MIN_SAMPLE_SIZE: u64 = 10;

pub(super) async fn find(
    client: &Client,
    overview: &Overview,
    queue: &QueueState,
    failures: &Failures,
) -> Result<Vec<Finding>, StoreError> {
    let now = overview.now();
    let stopped = stopped(client, overview, queue).await?;
    let found = [no_worker(overview, queue), expiring(queue), paused(queue, now), stopped, unknown(queue, now)];
    let mut found: Vec<_> = found.into_iter().flatten().collect();
    found.extend(errors::find(queue, failures, now));
    found.extend(errors::unrecorded(client, queue, failures).await?);

    // A backlog is only a symptom, so it is reported only if no finding above explains it.
    let unknown_tasks: usize = queue.unknown.iter().map(|tasks| tasks.count).sum();
    let explains_backlog = |finding: &Finding| match finding.kind {
        _ if finding.error.as_ref().is_some_and(|error| error.kind == ErrorKind::RateLimited) => true,
        Kind::Failed | Kind::FailingTask | Kind::FailingGroup | Kind::AwaitingRetry => false,
        Kind::Stopped => finding.task.is_none(),
        // At least half of the sampled tasks are unknown.
        Kind::UnknownTask => 2 * unknown_tasks >= overview.sample_size.min(queue.stats.queued as usize),
        _ => true,
    };
    if !found.iter().any(explains_backlog) {
        if let Some(finding) = stalled(overview, queue) {
            found.push(finding);
        } else if let Some(finding) = behind(queue)
            && !was_just_resumed(client, queue, now).await?
        {
            found.push(finding);
        }
    }
    found.extend(held_groups(queue, now));
    found.extend(errors::postponed(queue, failures));
    found.extend(workflows::blocked(queue, failures));
    found.extend(workflows::unreadable_signals(client, overview, queue).await?);
    if found.is_empty() && !failures.are_all_paused(&queue.name) {
        found.extend(failing_for_long(queue));
    }
    found.extend(groups::find(queue, failures, now));
    errors::explain_pauses(&mut found, overview, queue, failures);
    found.extend(workflows::unfinished_sagas(queue, failures));
    found.extend(full(queue));
    found.extend(long_running(client, overview, queue).await?);
    // A paused queue runs no schedules, so they are expected to be late.
    if queue.limits.paused.is_none() {
        found.extend(late_schedules(queue, now));
    }
    Ok(found.into_iter().map(|finding| finding.in_queue(&queue.name)).collect())
}

fn full(queue: &QueueState) -> Option<Finding> {
    let limit = number(queue.reached_depth_limit()?);
    let mut sentences = vec![format!("Its backlog is {} and its depth limit is {limit}.", number(queue.limits.depth))];
    sentences.extend(groups::describe_largest(queue));
    Some(Finding::new(Kind::Full, format!("{} is full and rejects new tasks.", queue.name), sentences.join(" ")))
}

/// Reports ordered groups that dead letters hold.
fn held_groups(queue: &QueueState, now: Timestamp) -> Option<Finding> {
    let HeldGroup { task, group, dead_letter, since, waiting, .. } = queue.limits.held_groups.first()?;
    let headline = format!("{} held in {}.", count_are(queue.limits.held_group_count, "ordered group"), queue.name);
    let detail = format!(
        "The dead letter {dead_letter} has held the group {group:?} of {task} since {}, with {} behind it.",
        minute(*since, now),
        count(*waiting, "task")
    );
    Some(Finding {
        task: Some(task.clone()),
        example: Some(dead_letter.clone()),
        ..Finding::new(Kind::HeldGroup, headline, detail)
    })
}

fn describe_backlog(tasks: u64) -> String {
    format!("{} waiting.", count_are(tasks, "task"))
}

fn no_worker(overview: &Overview, queue: &QueueState) -> Option<Finding> {
    let name = &queue.name;
    let tasks = queue.stats.unfinished().saturating_sub(queue.groups.stopped());
    // Without the list of workers, the queue may still have some.
    let may_have_worker = overview.fleet_error.is_some() || overview.workers_of(name).next().is_some();
    if tasks == 0 || may_have_worker {
        return None;
    }
    Some(Finding::new(Kind::NoWorker, format!("No worker is serving {name}."), describe_backlog(tasks)))
}

/// Reports ready tasks that wait beside idle workers, while no task of the queue runs and no limit explains it.
fn stalled(overview: &Overview, queue: &QueueState) -> Option<Finding> {
    let oldest = queue.oldest.filter(|oldest| *oldest > MIN_REPORTED_WAIT)?;
    // Short tasks may not be running at the instant of the check.
    let has_run_lately = queue.minutes.iter().rev().take(2).any(|point| point.counts.attempts() > 0);
    if queue.stats.running > 0 || has_run_lately || may_wait_for_limit(&queue.limits, overview.now()) {
        return None;
    }

    let is_idle =
        |worker: &&WorkerInfo| worker.running == 0 && overview.now().since(worker.started_at) > MIN_REPORTED_WAIT;
    let idle: Vec<_> = overview.workers_of(&queue.name).filter(is_idle).collect();
    let name = &queue.name;
    let example = &idle.first()?.id;
    let oldest = duration(oldest);
    let workers = count_are(idle.len() as u64, "worker");
    let detail = format!("The oldest has waited {oldest}, although {workers} idle (for example, {example}).");
    Some(Finding::new(Kind::Stalled, format!("Tasks in {name} are not starting."), detail))
}

/// Returns true if a limit can keep tasks waiting although none is running.
fn may_wait_for_limit(limits: &QueueLimits, now: Timestamp) -> bool {
    let is_limited = |task: &TaskLimit| {
        let is_in_cooldown = task.rate_limited_until.is_some_and(|until| until > now);
        is_in_cooldown
            || task.concurrency() == Limit::AtMost(0)
            || task.rate() != Limit::Unlimited
            || task.groups.is_some()
    };
    limits.rate.is_some() || limits.tasks.iter().any(is_limited)
}

fn recent(queue: &QueueState) -> &[SeriesPoint] {
    &queue.minutes[queue.minutes.len().saturating_sub(RECENT_MINUTES)..]
}

/// Reports tasks whose retries have become too rare for the other checks.
fn failing_for_long(queue: &QueueState) -> Option<Finding> {
    let time = queue.failing_for.filter(|time| *time >= LONG_FAILURE)?;
    let headline = format!("A task in {} has been failing for {}.", queue.name, duration(time));
    let detail = match queue.stats.retrying {
        0 => "It is queued or running, and may be held back by a rate limit.".to_owned(),
        retrying => format!("{} waiting for a retry.", count_are(retrying, "task")),
    };
    Some(Finding::new(Kind::FailingForLong, headline, detail))
}

/// Reports a queue that loses tasks by their time to live. Its wait cannot grow, so it never falls behind.
fn expiring(queue: &QueueState) -> Option<Finding> {
    let earlier = recent(queue).iter().find_map(|point| point.sample)?;
    let expired = queue.stats.expired.saturating_sub(earlier.expired);
    let others: u64 = recent(queue).iter().map(|point| point.counts.succeeded + point.counts.failed).sum();
    if expired < MIN_EXPIRED || percent(expired, expired + others) < MIN_EXPIRED_PERCENT {
        return None;
    }
    let detail = format!("{} did not start in time in the last {RECENT_MINUTES} min.", count(expired, "task"));
    Some(Finding::new(Kind::Expiring, format!("Tasks are expiring in {}.", queue.name), detail))
}

fn paused(queue: &QueueState, now: Timestamp) -> Option<Finding> {
    let pause = queue.limits.paused.as_ref()?;
    let headline = format!("{} has been paused since {}", queue.name, minute(pause.since, now));
    Some(Finding::new(
        Kind::Paused,
        headline,
        format!("{}. {}", by_actor(&pause.actor), describe_backlog(queue.stats.backlog())),
    ))
}

async fn stopped(client: &Client, overview: &Overview, queue: &QueueState) -> Result<Option<Finding>, StoreError> {
    if queue.limits.concurrency == Some(0) && queue.stats.queued > 0 {
        let headline = format!("The concurrency limit of {} is 0.", queue.name);
        return Ok(Some(Finding::new(Kind::Stopped, headline, still_queued(queue.stats.queued))));
    }
    if queue.stopped_tasks().next().is_none() {
        return Ok(None);
    }

    // A suspected poison task stays at the front of the queue, and does not count as throttled.
    let next = client.queue(&queue.name).tasks().status(Status::Queued).page(None, overview.sample_size).await?.tasks;
    let has_tasks = |limit: &&TaskLimit| {
        limit.throttled > 0 || limit.queued_groups > 0 || next.iter().any(|task| task.task == limit.task)
    };
    Ok(queue.stopped_tasks().find(has_tasks).map(|TaskLimit { task, .. }| {
        let headline = format!("The concurrency limit of the task {task} is 0 in {}.", queue.name);
        Finding {
            task: Some(task.clone()),
            ..Finding::new(Kind::Stopped, headline, "None of its queued tasks can start.")
        }
    }))
}

fn unknown(queue: &QueueState, now: Timestamp) -> Option<Finding> {
    let task = queue.unknown.first()?.task.clone();
    let headline = format!("No worker can run the task {task}.");
    let names = queue.unknown.iter().map(|tasks| tasks.line(now)).collect::<Vec<_>>().join(", ");
    let mut detail = format!("Among the next tasks in {}, no live worker can run {names}.", queue.name);
    let steps: u64 = queue.unknown.iter().map(|tasks| tasks.steps as u64).sum();
    if steps > 0 {
        let steps = count(steps, "workflow step");
        detail += &format!(" This includes {steps}, which can happen after rolling back a version that added a step.");
    }
    Some(Finding { task: Some(task), ..Finding::new(Kind::UnknownTask, headline, detail) })
}

/// Reports a queue whose wait has grown, unless its backlog is shrinking: the tasks of one large import get older, too.
fn behind(queue: &QueueState) -> Option<Finding> {
    let oldest = queue.oldest.filter(|oldest| *oldest > MIN_REPORTED_WAIT)?;
    // The oldest task may be delayed on purpose, so the other tasks must amount to more than a minute of work.
    let restricted = queue.groups.restricted();
    if restricted > 0 && queue.stats.queued.saturating_sub(restricted) <= queue.last_minute().attempts() {
        return None;
    }
    // One minute may lack its sample.
    let before = queue.minutes.iter().rev().skip(RECENT_MINUTES).take(2).find_map(|point| point.sample)?;
    let has_wait_grown = before.queued > 0 && oldest > before.oldest + MIN_REPORTED_WAIT / 2;
    let is_shrinking = queue.stats.queued < before.queued;
    if !has_wait_grown || is_shrinking {
        return None;
    }
    let detail = format!("The oldest task has waited {}.", duration(oldest));
    Some(Finding::new(Kind::Behind, format!("{} is falling behind.", queue.name), detail))
}

/// Returns true if the minutes that [`behind`] examines include a pause, which explains a growing backlog.
async fn was_just_resumed(client: &Client, queue: &QueueState, now: Timestamp) -> Result<bool, StoreError> {
    let from = now.minus(Duration::from_secs(60 * (RECENT_MINUTES as u64 + 1)));
    let actions = client.queue(&queue.name).audit(None, RECENT_ACTIONS).await?;
    Ok(actions.iter().any(|entry| entry.action == AuditAction::Resume && entry.at >= from))
}

/// Reports the first task name whose attempts run much longer than on the last day.
async fn long_running(client: &Client, overview: &Overview, queue: &QueueState) -> Result<Option<Finding>, StoreError> {
    let mut running = Vec::new();
    for task in overview.workers.iter().flat_map(|worker| &worker.longest_running) {
        let time = overview.now().since(task.since);
        if time > MIN_REPORTED_WAIT && *task.id.queue() == queue.name {
            running.push((task.task.as_str(), time));
        }
    }
    running.sort();
    let by_name: Vec<_> = running.chunk_by(|one, other| one.0 == other.0).collect();
    for attempts in by_name {
        let name = attempts[0].0;
        let day =
            client.queue(&queue.name).task_series(name, SeriesSpan::Day).await?.iter().map(|point| &point.counts).sum();
        let Some(usual) = usual_duration(&day) else { continue };
        let long = &attempts[attempts.partition_point(|(_, time)| *time <= usual * SLOW_FACTOR)..];
        let Some((_, shortest)) = long.first() else { continue };
        let tasks = count(long.len() as u64, "task");
        let have = if long.len() == 1 { "has" } else { "have" };
        let headline = format!("{tasks} in {} {have} been running for over {}.", queue.name, duration(*shortest));
        let detail = format!("{name} usually takes up to {}.", duration(usual));
        return Ok(Some(Finding::new(Kind::LongRunning, headline, detail)));
    }
    Ok(None)
}

/// Returns the time within which 95 % of the attempts ended. The mean stands in for times beyond the last bucket.
fn usual_duration(counts: &AttemptCounts) -> Option<Duration> {
    let times = &counts.durations;
    if times.count() < MIN_SAMPLE_SIZE {
        return None;
    }
    times.quantile(0.95).max(times.mean())
}

fn late_schedules(queue: &QueueState, now: Timestamp) -> impl Iterator<Item = Finding> {
    queue.schedules.iter().filter_map(move |info| {
        let due = info.next.filter(|due| now.since(*due) > MissedRunPolicy::GRACE_PERIOD)?;
        let headline = format!("The schedule {} is {} late.", info.schedule.spec.id.name(), duration(now.since(due)));
        Some(Finding::new(Kind::LateSchedule, headline, format!("It was due at {}.", minute(due, now))))
    })
}
