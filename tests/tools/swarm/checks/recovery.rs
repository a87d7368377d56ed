//! What must happen eventually: every worker runs new work, and all earlier work finishes and leaves nothing behind.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::evidence::may_be_lost;
use crate::faults::{JUMP_BACK, POISONED_QUEUES};
use crate::handlers::{SCHEDULES, simple, simple_plain};
use crate::ledger::{Entry, Event, Promise};
use crate::plan::{Feature, Kind, Plan, WORKERS};
use crate::run::{Run, eventually};
use crate::worker::CONCURRENCY;

const SUBSCRIBERS: [Feature; 3] = [Feature::Streams, Feature::Claiming, Feature::ReliableLists];

/// More probes than two workers have slots for.
const PROBES: usize = WORKERS * CONCURRENCY;

pub(super) async fn await_all(run: &Run) -> anyhow::Result<()> {
    eventually(async || repeat_operator_actions(run).await).await?;
    if run.plan.injects(Kind::Poison) {
        // No worker exits from then on.
        for queue in POISONED_QUEUES {
            let key = format!("poison-{queue}/worker_lost");
            let is_dead = || run.ledger.select(|event| is_done(event, &key).then_some(())).pop();
            eventually(async || is_dead().context("a poison task is not a dead letter")).await?;
        }
    }
    tokio::try_join!(every_worker_runs_new_work(run, "end"), every_schedule_fires(run))?;

    if run.plan.injects(Kind::ClockBack) {
        // Only workflows wait for instants, which the step has delayed.
        eventually(async || all_but_workflows_finish(run).await).await?;
        run.plan.faults.iter().filter(|fault| fault.kind == Kind::ClockBack).for_each(|_| run.advance_clock(JUMP_BACK));
    }
    if run.plan.has(Feature::Outbox) {
        deliver_outbox_again(run).await?;
    }

    let mut workflows = run.ledger.select(|event| match event {
        Event::Accepted(accepted) if matches!(accepted.promise, Promise::Workflow(_)) => Some(accepted.clone()),
        _ => None,
    });
    eventually(async || {
        repeat_operator_actions(run).await?;
        run.attend_to_workflows(&mut workflows).await?;
        ensure!(workflows.is_empty(), "these workflows do not finish: {:?}", &workflows[..workflows.len().min(3)]);
        run.ledger.read(|entries| expected_items_are_done(&run.plan, entries))
    })
    .await?;
    // A workflow can still call a step in a queue that has drained, so all queues are checked twice.
    for queue in run.plan.queues().repeat(2) {
        eventually(async || is_drained(run, queue).await).await?;
    }
    Ok(())
}

fn is_done(event: &Event, key: &str) -> bool {
    matches!(event, Event::Done(done) if done == key)
}

/// Repeats the operator's last actions, because a failover may have lost them. A running task is cancelled only after
/// its requeue was refused.
async fn repeat_operator_actions(run: &Run) -> anyhow::Result<()> {
    if run.plan.has(Feature::OperatorActions) || run.plan.injects(Kind::Poison) {
        for queue in run.plan.queues() {
            run.lift_restrictions(queue).await?;
        }
        let ids = run.ledger.select(|event| if let Event::Requeuing(id) = event { Some(id.clone()) } else { None });
        for record in try_join_all(ids.iter().map(|id| run.client.get(id))).await?.into_iter().flatten() {
            if record.status == dtq::types::Status::Cancelled {
                run.client.requeue([record.id]).send("swarm").await?;
            }
        }
    }
    Ok(())
}

/// Checks that each worker completes a new task from each queue, and a new message of each subscriber. `phase` makes
/// the keys unique.
pub(crate) async fn every_worker_runs_new_work(run: &Run, phase: &str) -> anyhow::Result<()> {
    let (round, retention, attempts) = (run.plan.round, run.plan.retention(), run.plan.max_attempts());
    let tasks = run.plan.queues().into_iter().map(async |queue| {
        let key = format!("probe-{round}-{phase}-{queue}");
        let send = async || {
            if queue == "threads" {
                simple_plain::enqueue(key.clone(), 20)
                    .max_attempts(attempts)
                    .retention(retention)
                    .on(&run.client)
                    .await?;
            } else {
                let probe = simple::enqueue(key.clone(), 200).queue(queue);
                probe.max_attempts(attempts).retention(retention).on(&run.client).await?;
            }
            Ok(())
        };
        every_worker_completes(run, &key, send).await
    });
    let messages = SUBSCRIBERS.into_iter().filter(|feature| run.plan.has(*feature)).map(async |feature| {
        let key = format!("probe-{round}-{phase}-{feature:?}");
        every_worker_completes(run, &key, async || run.send_message(feature, &key).await).await
    });
    tokio::try_join!(try_join_all(tasks), try_join_all(messages)).map(drop)
}

/// Sends probes until each worker has completed one.
async fn every_worker_completes(
    run: &Run,
    key: &str,
    send: impl AsyncFn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let completers = || -> Vec<String> {
        let is_probe = |entry: &&Entry| is_done(&entry.event, key);
        run.ledger.read(|entries| entries.iter().filter(is_probe).map(|entry| entry.process.clone()).collect())
    };
    eventually(async || {
        let (before, began) = (completers().len(), Instant::now());
        try_join_all((0..PROBES).map(|_| send())).await?;
        // More probes would only add to the backlog of a slow machine.
        while completers().len() < before + PROBES && began.elapsed() < Duration::from_secs(5) {
            sleep(Duration::from_millis(200)).await;
        }
        for worker in &run.workers {
            let name = worker.process.lock().await.name();
            ensure!(completers().contains(&name), "{name} has not completed {key}");
        }
        Ok(())
    })
    .await
}

async fn every_schedule_fires(run: &Run) -> anyhow::Result<()> {
    let before = run.ledger.read(<[Entry]>::len);
    for schedule in SCHEDULES.into_iter().filter(|_| run.plan.has(Feature::Schedules)) {
        let has_fired = || run.ledger.read(|entries| entries[before..].iter().any(|new| is_done(&new.event, schedule)));
        eventually(async || has_fired().then_some(()).with_context(|| format!("{schedule} does not fire"))).await?;
    }
    Ok(())
}

async fn all_but_workflows_finish(run: &Run) -> anyhow::Result<()> {
    repeat_operator_actions(run).await?;
    ensure!(run.database.number("SELECT count(*) FROM dtq_outbox WHERE due_at = 0").await == 0, "rows are not relayed");
    for task in run.client.tasks().unfinished().list(usize::MAX).await? {
        let item = task.metadata.get(crate::handlers::ITEM);
        ensure!(item.is_none_or(|item| item.starts_with("Workflows")), "this task does not finish: {task:?}");
    }
    run.ledger.read(|entries| expected_items_are_done(&run.plan, entries))
}

/// Brings the second delivery of each row forward instead of waiting a minute. It restores what the store has lost.
async fn deliver_outbox_again(run: &Run) -> anyhow::Result<()> {
    // The first round may only end the deliveries that began before the last fault.
    for _ in 0..2 {
        run.database.make_due().await;
        eventually(async || (run.database.due_rows().await == 0).then_some(()).context("the outbox is not relayed"))
            .await?;
    }
    let errors = run.database.errors().await;
    ensure!(errors.is_empty(), "rows of the outbox have errors: {errors:?}");
    Ok(())
}

/// Returns an error unless each key is done at least as often as it is expected.
fn expected_items_are_done(plan: &Plan, entries: &[Entry]) -> anyhow::Result<()> {
    let windows: Vec<_> = entries
        .iter()
        .filter_map(|entry| if let Event::Fault(window) = &entry.event { Some(window.clone()) } else { None })
        .collect();
    let mut missing = HashMap::<&str, isize>::new();
    for entry in entries {
        match &entry.event {
            Event::Expected { key, sent } if !may_be_lost(plan, &windows, (*sent, entry.at)) => {
                *missing.entry(key).or_default() += 1;
            }
            Event::Done(key) => *missing.entry(key).or_default() -= 1,
            _ => {}
        }
    }
    missing.retain(|_, count| *count > 0);
    let examples: Vec<_> = missing.keys().take(10).collect();
    ensure!(missing.is_empty(), "{} accepted items were not completed, such as {examples:?}", missing.len());
    Ok(())
}

/// Returns an error while a queue has an unfinished task or remains of one, such as a step of a cancelled workflow.
async fn is_drained(run: &Run, name: &str) -> anyhow::Result<()> {
    let queue = run.client.queue(name);
    let stats = queue.stats().await?;
    if stats.unfinished() > 0 {
        bail!("{name} does not drain: {stats:?}, such as {:?}", queue.tasks().unfinished().list(2).await?);
    }
    run.servers.lock().await.ensure_no_entries(name)
}

#[cfg(test)]
#[test]
fn each_expected_item_needs_its_own_completion() {
    let expected = || Event::Expected { key: "value".into(), sent: 0 };
    let story = super::story::Story::new().with(expected()).with(Event::Done("value".into()));
    assert!(expected_items_are_done(&story.plan, &story.entries).is_ok());
    let story = story.with(expected());
    assert!(expected_items_are_done(&story.plan, &story.entries).is_err());
}
