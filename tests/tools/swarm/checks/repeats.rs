//! A task runs again only for a reason: its earlier attempt failed by design, or a fault affected that attempt.

use std::collections::{BTreeMap, HashSet};

use anyhow::{Context, ensure};

use super::evidence::{Attempt, Evidence};
use crate::ledger::End;
use crate::plan::Kind;

pub(super) fn check(evidence: &Evidence) -> anyhow::Result<usize> {
    Ok(causes(evidence)?.values().sum())
}

/// Returns how many repeats each cause explains.
pub(super) fn causes(evidence: &Evidence) -> anyhow::Result<BTreeMap<String, usize>> {
    let keyed: HashSet<_> = evidence.tasks().filter(|(_, design)| design.is_keyed).map(|(task, _)| &task.key).collect();
    let mut causes = BTreeMap::new();
    for (key, attempts) in &evidence.attempts {
        let is_step = key.contains('/');
        for (index, next) in attempts.iter().enumerate() {
            // Without an idempotency key, a repeated enqueue creates another task, whose attempts are no repeats.
            let is_same = |earlier: &&Attempt| is_step || keyed.contains(key) || earlier.task == next.task;
            if let Some(earlier) = attempts[..index].iter().rfind(is_same) {
                let cause = cause(evidence, key, earlier, next).with_context(|| format!("{key}: {attempts:?}\n"))?;
                *causes.entry(cause).or_default() += 1;
            }
        }
    }
    Ok(causes)
}

fn cause(evidence: &Evidence, key: &str, earlier: &Attempt, next: &Attempt) -> anyhow::Result<String> {
    match earlier.end.filter(|(at, _)| *at <= next.began) {
        Some((_, End::Failed)) if next.number > earlier.number => return Ok("Retry".into()),
        // A worker may be killed after its claim and before the handler begins, so the ledger can skip a number.
        Some((_, End::Snoozed)) if next.number >= earlier.number => return Ok("Snooze".into()),
        _ => {}
    }
    let mut faults: Vec<_> = evidence.faults_during(earlier, next.began).collect();
    // A frozen worker can begin its attempt after the next one.
    faults.extend(evidence.faults_during(next, next.began).filter(|_| next.number < earlier.number));
    let rollback = if earlier.task == next.task {
        let claimed = evidence.earliest_claim(earlier).min(evidence.earliest_claim(next));
        evidence.rollback_between(claimed, earlier.end.map_or(next.began, |(at, _)| at))
    } else {
        // After a rollback, a workflow can call a step again, and both tasks may wait long in another queue.
        evidence.rollback_during(key)
    };
    faults.extend(rollback);
    if faults.is_empty() {
        faults.extend(evidence.faults_during_slow_settlement(earlier, next.began));
    }

    // A stall is often the effect of an injected fault, which is the better explanation.
    let fault = faults.iter().find(|kind| **kind != Kind::Stall).or(faults.first());
    let fault = fault.with_context(|| format!("nothing explains {}", next.token))?;
    // A shutdown returns a task without using an attempt.
    let may_repeat_number = faults.iter().any(|kind| *kind == Kind::Deploy || kind.rolls_back())
        || evidence.was_stopped_while_completing(earlier, next.began);
    ensure!(earlier.number != next.number || may_repeat_number, "attempt {} ran twice", next.number);
    Ok(format!("{fault:?}"))
}

#[cfg(test)]
mod tests {
    use super::super::story::{Story, id};
    use super::*;
    use crate::ledger::Event;

    /// The first attempt lasts from second 10 to 11.
    fn repeated(end: End, number: u32) -> Story {
        Story::new().attempt("a", 1, 1, 10, end).attempt("a", 1, number, 40, End::Succeeded)
    }

    #[test]
    fn a_designed_failure_explains_only_the_next_attempt() {
        repeated(End::Failed, 2).passes(check);
        repeated(End::Snoozed, 1).passes(check);
        repeated(End::Snoozed, 2).passes(check);
        repeated(End::Failed, 1).fails(check, "nothing explains");
        repeated(End::Succeeded, 2).fails(check, "nothing explains");
        repeated(End::Dropped, 2).fails(check, "nothing explains");
    }

    #[test]
    fn a_kill_explains_what_its_process_had_not_settled() {
        repeated(End::Succeeded, 2).fault(Kind::Kill, "worker", 12, 12).passes(check);
        repeated(End::Succeeded, 2).fault(Kind::Kill, "worker", 13, 13).fails(check, "nothing explains");
        repeated(End::Succeeded, 2).fault(Kind::Kill, "another", 11, 11).fails(check, "nothing explains");
    }

    #[test]
    fn a_slow_store_leaves_more_time_for_a_kill_but_explains_nothing_itself() {
        let slow = || repeated(End::Succeeded, 2).enqueued_between(10, 11);
        let killed_at = |second| slow().fault(Kind::Kill, "worker", second, second);
        killed_at(13).passes(check);
        killed_at(13).fault(Kind::Kill, "another", 10, 11).passes(check);
        killed_at(14).fails(check, "nothing explains");
        killed_at(13).fault(Kind::FrozenProducer, "producer", 10, 11).fails(check, "nothing explains");
        slow().fails(check, "nothing explains");
    }

    #[test]
    fn a_fault_has_an_aftermath_that_ends() {
        repeated(End::Succeeded, 2).fault(Kind::Network, "worker", 1, 8).passes(check);
        repeated(End::Succeeded, 2).fault(Kind::Network, "worker", 1, 6).fails(check, "nothing explains");
    }

    #[test]
    fn only_a_shutdown_or_a_rollback_repeats_a_number() {
        repeated(End::Dropped, 1).fault(Kind::Deploy, "worker", 10, 11).passes(check);
        repeated(End::Dropped, 1).fault(Kind::Failover, "", 10, 11).passes(check);
        repeated(End::Dropped, 1).fault(Kind::Kill, "worker", 10, 11).fails(check, "attempt 1 ran twice");
        let killed = repeated(End::Dropped, 1).fault(Kind::Kill, "worker", 10, 11);
        killed.fault(Kind::Failover, "", 1, 2).fails(check, "attempt 1 ran twice");
    }

    #[test]
    fn a_late_shutdown_repeats_a_number_only_if_a_fault_has_hit_a_completion() {
        let deployed = || repeated(End::Succeeded, 1).fault(Kind::Deploy, "worker", 20, 21);
        let completing = || deployed().with(Event::Completing { task: id(1), token: "worker#10".into() });
        completing().fault(Kind::Network, "worker", 10, 11).passes(check);
        completing().fails(check, "nothing explains");
        deployed().fault(Kind::Network, "worker", 10, 11).fails(check, "attempt 1 ran twice");
    }

    #[test]
    fn a_fault_that_ends_no_lease_explains_nothing() {
        for kind in [Kind::ClockBack, Kind::Latency] {
            repeated(End::Succeeded, 2).fault(kind, "", 10, 11).fails(check, "nothing explains");
        }
    }
}
