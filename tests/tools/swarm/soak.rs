//! The soak test: rounds of faults and checks on the same store and workers. Worker memory and store size must level
//! off.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::chart::{self, Panel};
use crate::plan;
use crate::run::{Run, eventually};

/// The default length of a round.
pub(crate) const ROUND: Duration = Duration::from_secs(60);

/// The retention of finished tasks and idempotency keys. Scheduled tasks have it as an option, and the operator prunes
/// the `on_failure` tasks.
pub(crate) const RETENTION: Duration = Duration::from_secs(300);

/// The size of a worker's workflow cache in bytes. The default would take half of the run to fill, and hide a leak
/// meanwhile.
pub(crate) const WORKFLOW_CACHE: usize = 1 << 20;

/// A shorter run does not fill the event logs, so its growth is not checked.
const MIN_DURATION_FOR_GROWTH: Duration = Duration::from_secs(3600);

/// The largest permitted ratio of the last quarter of the samples to the quarter before it.
const MAX_GROWTH: f64 = 1.05;

const MIB: f64 = 1024.0 * 1024.0;

/// Runs rounds for `duration`, and returns the number of completed items.
pub(crate) async fn run(run: &mut Run, duration: Duration, chart: Option<&Path>) -> anyhow::Result<usize> {
    let began = Instant::now();
    let mut memory = Panel::new("Memory of the worker that is never restarted (MiB)".into());
    let mut store = Panel::new(format!("Size of the store, {} (MiB)", plan::name(&run.plan.store)));
    let mut items = 0;
    let mut faults = 0;
    while began.elapsed() < duration {
        items += run.round().await?;
        faults += run.plan.faults.len();
        // Dead letters would be kept for 30 days.
        for queue in run.plan.queues() {
            eventually(async || run.client.queue(queue).dead_letters().purge("swarm").await).await?;
        }
        run.servers.lock().await.vacuum()?;

        let minutes = began.elapsed().as_secs_f64() / 60.0;
        let resident = run.workers[0].process.lock().await.resident_memory()? as f64 / MIB;
        let size = run.servers.lock().await.size()? as f64 / MIB;
        println!("  {minutes:4.1} min: {items} items, {faults} faults, worker {resident:.1} MiB, store {size:.1} MiB");
        memory.points.push((minutes, resident));
        store.points.push((minutes, size));

        run.ledger.truncate()?;
        run.open_workflows.get_mut().clear();
        run.plan.next_round();
        run.plan.write(&run.folder)?;
    }

    let panels = [memory, store];
    if let Some(path) = chart {
        std::fs::write(path, chart::svg(&panels)?)?;
    }
    if duration >= MIN_DURATION_FOR_GROWTH {
        for Panel { title, points } in &panels {
            let growth = growth(points);
            println!("  {title}: the last quarter is {growth:.3} times the one before");
            ensure!(growth <= MAX_GROWTH, "still growing: {title}");
        }
    }
    Ok(items)
}

/// Returns the mean of the last quarter of the values, divided by that of the quarter before it.
fn growth(points: &[(f64, f64)]) -> f64 {
    let quarters = points.rchunks_exact((points.len() / 4).max(1));
    let mut sums = quarters.map(|quarter| quarter.iter().map(|(_, value)| value).sum::<f64>());
    sums.next().zip(sums.next()).map_or(f64::NAN, |(last, before)| last / before)
}

#[cfg(test)]
#[test]
fn a_steady_leak_exceeds_the_limit_and_a_plateau_does_not() {
    let series = |value: fn(f64) -> f64| (0..50).map(f64::from).map(|x| (x, value(x))).collect::<Vec<_>>();
    assert!(growth(&series(|minute| 20.0 + minute / 8.0)) > MAX_GROWTH);
    assert!(growth(&series(|minute| 20.0 + minute.min(20.0))) <= MAX_GROWTH);
}
