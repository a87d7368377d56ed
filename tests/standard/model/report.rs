//! Prints a sequence and its replies.

use std::fmt;
use std::time::Duration;

use dtq::store::ClaimKind;

use super::answers::{Answer, Call, Delivered, Step};
use super::operations::{ClaimRequest, Delay, End, New, QUEUES, Ticks, UniqueKey, WORKERS};
use super::pure::Model;
use super::subject::time;

/// A description of a step, printed before the model runs it.
pub(super) fn step(step: &Step, model: &Model) -> String {
    let lease = |&grant: &usize| {
        let it = &model.grants[grant];
        format!("lease {grant} (task {}, attempt {})", it.task, it.attempt)
    };
    match step {
        Step::Enqueue(tasks) => list(tasks.iter().map(|(number, new)| format!("enqueue task {number}{new}"))),
        Step::Claim(request) => request.to_string(),
        Step::Settle(ends) => list(ends.iter().map(|(grant, end)| format!("settle {}: {end}", lease(grant)))),
        Step::Call(Call { grant, number, steps, previous, first_after_requeue }) => {
            let steps = list(steps.iter().map(|(number, new)| format!("task {number}{new}")));
            let requeue = if *first_after_requeue > 0 { " after a requeue" } else { "" };
            let previous = previous.map(|task| format!(", continuing task {task}")).unwrap_or_default();
            format!("{} calls step {number}{requeue}{previous}: {steps}", lease(grant))
        }
        Step::ContinueAsNew(grant) => format!("{} continues as new", lease(grant)),
        Step::CancelSteps { grant, number, force } => {
            let steps = number.map_or("all steps".to_owned(), |number| format!("step {number}"));
            format!("{} cancels {steps}{}", lease(grant), by_force(*force))
        }
        Step::Signal(number) => format!("signal to task {number}"),
        Step::Renew { worker, leases, lease: ticks } => {
            let leases = list(leases.iter().map(lease));
            format!("renew as {} for {}: {leases}", WORKERS[*worker], span(*ticks))
        }
        Step::Cancel { task, force } => format!("cancel task {task}{}", by_force(*force)),
        Step::Pause { queue, pause: true } => format!("pause {}", QUEUES[*queue]),
        Step::Pause { queue, pause: false } => format!("resume {}", QUEUES[*queue]),
        Step::Purge(queue) => format!("purge {}", QUEUES[*queue]),
        Step::TaskAction(number, action) => format!("{action:?} task {number} by hand"),
        Step::Advance(ticks) => format!("{} pass", span(*ticks)),
        Step::Reopen => "open the store again".to_owned(),
    }
}

/// A reply; `leases` is the number of its first lease.
pub(super) fn answer(answer: &Answer, leases: usize) -> String {
    let Answer::Claimed { delivered, more, later, paused } = answer else { return format!("{answer:?}") };
    let delivered = delivered.iter().enumerate().map(|(at, Delivered { task, attempt, reclaimed })| {
        let how = if *reclaimed { " reclaimed" } else { "" };
        format!("lease {}: task {task}, attempt {attempt}{how}", leases + at)
    });
    format!("[{}], more: {more}, something due later: {later}, paused: {paused}", list(delivered))
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join("; ")
}

fn by_force(force: bool) -> &'static str {
    if force { " by force" } else { "" }
}

fn span(ticks: Ticks) -> String {
    format!("{} s", time(ticks).as_secs())
}

/// Its options that differ from the default.
impl fmt::Display for New {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, " in {}, max_attempts {}", QUEUES[self.queue], self.max_attempts)?;
        if self.priority != 5 {
            write!(f, ", priority {}", self.priority)?;
        }
        match self.delay {
            Delay::Now => {}
            Delay::After(delay) => write!(f, ", after {}", span(delay))?,
            Delay::At(distance) => {
                let sign = if distance < 0 { '-' } else { '+' };
                write!(f, ", at now {sign} {}", span(distance.unsigned_abs()))?;
            }
        }
        if let Some(ttl) = self.ttl {
            write!(f, ", time to live {}", span(ttl))?;
        }
        if self.dead_letter {
            write!(f, ", dead letter")?;
        }
        if let Some(key) = self.key {
            write!(f, ", idempotency key {key}")?;
        }
        if let Some(UniqueKey { key, mode }) = self.unique {
            write!(f, ", unique key {key} ({mode:?})")?;
        }
        if self.has_common_arguments {
            write!(f, ", common arguments")?;
        }
        if time(self.retention) < Duration::from_secs(3600) {
            write!(f, ", kept for {}", span(self.retention))?;
        }
        Ok(())
    }
}

impl fmt::Display for ClaimRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let queue = QUEUES[self.queue];
        let worker = WORKERS[self.worker];
        let lease = span(self.lease);
        let sweep = if self.sweep { ", sweep" } else { "" };
        let kind = if self.kind == ClaimKind::Resumptions { "resumptions" } else { "tasks" };
        write!(f, "claim up to {} {kind} of {queue} as {worker}, lease {lease}{sweep}", self.max)
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Succeed { result: true } => f.write_str("success with a result"),
            Self::Succeed { result: false } => f.write_str("success"),
            Self::Retry(delay) => write!(f, "retry after {}", span(*delay)),
            Self::Snooze(delay) => write!(f, "snooze for {}", span(*delay)),
            Self::Fail => f.write_str("failure"),
            Self::Drop => f.write_str("dropped"),
            Self::Release => f.write_str("release"),
            Self::Suspend { until, misses_an_entry } => {
                let until = until.map_or("without a time".to_owned(), |until| format!("for {}", span(until)));
                write!(f, "suspended {until}{}", if *misses_an_entry { ", misses an entry" } else { "" })
            }
        }
    }
}
