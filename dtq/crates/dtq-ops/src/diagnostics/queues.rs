//! Problems of one queue, its tasks and its schedules.

use std::time::Duration;

use dtq_core::store::StoreError;
use dtq_core::types::{
    AttemptCounts, AuditAction, ErrorKind, HeldGroup, Limit, MissedRunPolicy, QueueLimits, SeriesPoint, SeriesSpan,
    Status, TaskLimit, Timestamp, WorkerInfo,
};
use dtq_runtime::client::Client;

use super::failures::Failures;
use super::finding::{Finding, Kind, Level};
use super::{errors, groups, workflows};
use crate::common::autoscaling::desired_slots;
use crate::common::groups::queued_in;
use crate::common::overview::{Overview, QueueState};
use crate::text::phrases::{count_are, duration, minute, number, percent};

/// Shorter waits and attempts are never reported.
const MIN_REPORTED_WAIT: Duration = Duration::from_secs(60);

/// A queue or a task that has been paused for this long was probably forgotten.
const LONG_PAUSE: Duration = Duration::from_secs(12 * 3600);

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
    let stopped = stopped(client, overview, queue).await?.map(|found| overdue_after(found, queue.oldest));
    let isolated = failures.isolated_groups(&queue.name);
    let has_backlog = has_common_backlog(queue, &isolated);
    // The retries of a failing group expire without a backlog.
    let expiring = expiring(queue).filter(|_| has_backlog || isolated.is_empty());
    let found = [no_worker(overview, queue), expiring, paused(queue, now), stopped, unknown(queue, now)];
    let mut found: Vec<_> = found.into_iter().flatten().collect();
    found.extend(errors::find(queue, failures, now));

    // A backlog is only a symptom, so it is reported only if no finding above explains it.
    let unknown_tasks: usize = queue.unknown.iter().map(|tasks| tasks.count).sum();
    let explains_backlog = |finding: &Finding| match finding.kind {
        _ if finding.error.as_ref().is_some_and(|error| error.kind == ErrorKind::RateLimited) => true,
        Kind::DeadLetters | Kind::FailingTask | Kind::UnfinishedSaga | Kind::AwaitingRetry => false,
        Kind::Stopped => finding.task.is_none(),
        // At least half of the sampled tasks are unknown.
        Kind::UnknownTask => 2 * unknown_tasks >= overview.sample_size.min(queue.stats.queued as usize),
        _ => true,
    };
    if !found.iter().any(explains_backlog) {
        if let Some(finding) = stalled(overview, queue) {
            found.push(finding);
        } else if let Some(finding) = behind(queue).filter(|_| has_backlog)
            && !was_just_resumed(client, queue, now).await?
        {
            found.push(finding);
        }
    }
    found.extend(held_groups(queue, now));
    found.extend(errors::postponed(queue, failures));
    found.extend(workflows::blocked(queue, failures));
    found.extend(workflows::unreadable_signals(client, overview, queue).await?);
    found.extend(groups::find(queue, failures, now));
    errors::explain_pauses(&mut found, queue, failures);
    found.extend(workflows::unfinished_sagas(queue, failures));
    found.extend(workflows::handled(queue, failures));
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
    let mut finding = Finding::new(Kind::Full, format!("{} is full and rejects new tasks.", queue.name));
    finding.facts = vec![("Backlog", number(queue.limits.depth)), ("Depth limit", limit)];
    finding.facts.extend(groups::describe_largest(queue).map(|group| ("Largest group", group)));
    Some(finding)
}

/// Reports ordered groups that dead letters hold.
fn held_groups(queue: &QueueState, now: Timestamp) -> Option<Finding> {
    let HeldGroup { task, group, dead_letter, since, waiting, .. } = queue.limits.held_groups.first()?;
    let headline = format!("{} held in {}.", count_are(queue.limits.held_group_count, "ordered group"), queue.name);
    let finding = Finding::new(Kind::HeldGroup, headline).fact("Oldest", format!("{group:?} of {task}"));
    let finding = finding.fact("Since", minute(*since, now)).fact("Tasks behind it", number(*waiting));
    Some(Finding { example: Some(dead_letter.clone()), ..finding })
}

fn no_worker(overview: &Overview, queue: &QueueState) -> Option<Finding> {
    let QueueState { name, stats, next_due, limits, groups, minutes, .. } = queue;
    let tasks = stats.unfinished().saturating_sub(groups.stopped());
    // Without the list of workers, the queue may still have some.
    let may_have_worker = overview.fleet_error.is_some() || overview.workers_of(name).next().is_some();
    if tasks == 0 || may_have_worker {
        return None;
    }
    // An autoscaler starts a worker only when one is needed.
    let level =
        if desired_slots(stats, *next_due, limits, groups, minutes) > 0 { Level::Problem } else { Level::Warning };
    let finding = Finding::new(Kind::NoWorker, format!("No worker is serving {name}."));
    Some(Finding { level, ..finding.fact("Unfinished", number(tasks)) })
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
    let idle = overview.workers_of(&queue.name).find(is_idle)?;
    let finding = Finding::new(Kind::Stalled, format!("Tasks in {} are not starting.", queue.name));
    Some(finding.fact("Oldest", duration(oldest)).fact("Idle worker", idle.id.as_str()))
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

/// Reports a queue that loses tasks by their time to live. Its wait cannot grow, so it never falls behind.
fn expiring(queue: &QueueState) -> Option<Finding> {
    let earlier = recent(queue).iter().find_map(|point| point.sample)?;
    let expired = queue.stats.expired.saturating_sub(earlier.expired);
    let others: u64 = recent(queue).iter().map(|point| point.counts.succeeded + point.counts.failed).sum();
    if expired < MIN_EXPIRED || percent(expired, expired + others) < MIN_EXPIRED_PERCENT {
        return None;
    }
    let finding = Finding::new(Kind::Expiring, format!("Tasks are expiring in {}.", queue.name));
    Some(finding.fact("Expired", format!("{} in the last {RECENT_MINUTES} min", number(expired))))
}

fn paused(queue: &QueueState, now: Timestamp) -> Option<Finding> {
    let pause = queue.limits.paused.as_ref()?;
    let finding = groups::pause(Kind::Paused, format!("{} is paused.", queue.name), pause, queue.stats.queued, now);
    Some(overdue_after(finding, Some(now.since(pause.since))))
}

/// Turns the warning about a pause into a problem if that has lasted too long.
fn overdue_after(finding: Finding, time: Option<Duration>) -> Finding {
    if time >= Some(LONG_PAUSE) { Finding { level: Level::Problem, ..finding } } else { finding }
}

async fn stopped(client: &Client, overview: &Overview, queue: &QueueState) -> Result<Option<Finding>, StoreError> {
    if queue.limits.concurrency == Some(0) && queue.stats.queued > 0 {
        let headline = format!("{} has a concurrency limit of 0.", queue.name);
        return Ok(Some(Finding::new(Kind::Stopped, headline).fact("Queued", number(queue.stats.queued))));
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
        let headline = format!("{task} has a concurrency limit of 0 in {}.", queue.name);
        Finding { task: Some(task.clone()), ..Finding::new(Kind::Stopped, headline) }
    }))
}

fn unknown(queue: &QueueState, now: Timestamp) -> Option<Finding> {
    let task = queue.unknown.first()?.task.clone();
    let names = Vec::from_iter(queue.unknown.iter().map(|tasks| tasks.line(now))).join(", ");
    let headline = format!("No worker can run {task} in {}.", queue.name);
    let mut finding = Finding::new(Kind::UnknownTask, headline).fact("Unknown", names);
    let steps: u64 = queue.unknown.iter().map(|tasks| tasks.steps as u64).sum();
    finding.facts.extend((steps > 0).then(|| ("Workflow steps", number(steps))));
    Some(Finding { task: Some(task), ..finding })
}

/// Returns false if nearly all queued tasks wait only for their own group, because that is failing or limited.
fn has_common_backlog(queue: &QueueState, isolated: &[String]) -> bool {
    let last = queue.last_minute();
    let running = (queue.stats.running as f64).max(last.durations.sum.as_secs_f64() / 60.0);
    let failing = isolated.iter().filter_map(|group| queued_in(&queue.limits, group)).sum();
    let own = queue.groups.restricted(running, last.attempts() as f64 / 60.0).max(failing);
    // The other tasks must amount to more than a minute of work.
    queue.stats.queued.saturating_sub(own) > if own > 0 { last.attempts() } else { 0 }
}

/// Reports a queue whose wait has grown, unless its backlog is shrinking: the tasks of one large import get older, too.
fn behind(queue: &QueueState) -> Option<Finding> {
    let oldest = queue.oldest.filter(|oldest| *oldest > MIN_REPORTED_WAIT)?;
    // One minute may lack its sample.
    let before = queue.minutes.iter().rev().skip(RECENT_MINUTES).take(2).find_map(|point| point.sample)?;
    let has_wait_grown = before.queued > 0 && oldest > before.oldest + MIN_REPORTED_WAIT / 2;
    let is_shrinking = queue.stats.queued < before.queued;
    if !has_wait_grown || is_shrinking {
        return None;
    }
    let finding = Finding::new(Kind::Behind, format!("{} is falling behind.", queue.name));
    Some(finding.fact("Queued", number(queue.stats.queued)).fact("Oldest", duration(oldest)))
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
        let finding = Finding::new(Kind::LongRunning, format!("{name} is slow in {}.", queue.name));
        let running = format!("{} for over {}", number(long.len() as u64), duration(*shortest));
        return Ok(Some(finding.fact("Running", running).fact("Usual time", format!("up to {}", duration(usual)))));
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
        Some(Finding::new(Kind::LateSchedule, headline).fact("Due", minute(due, now)))
    })
}
