//! Many workflows that wake at once, and then run a queued or an inline step.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use dtq::prelude::*;
use dtq::types::Timestamp;

use super::{Span, worker};
use crate::ledger::Ledger;
use crate::options::Args;
use crate::report::Line;
use crate::setting::Setting;

const SLEEPERS: usize = 10_000;
/// The workflows whose timers fire after the others have woken, one every 20 ms.
const TIMERS: u64 = 100;
const SLOTS: usize = 32;
/// How long the sleepers may take to start.
const BEDTIME: Duration = Duration::from_secs(40);
const TIMEOUT: Duration = Duration::from_secs(600);

static RUNNING: AtomicUsize = AtomicUsize::new(0);
static MOST_RUNNING: AtomicUsize = AtomicUsize::new(0);

async fn work(ledger: &Ledger, number: usize) {
    MOST_RUNNING.fetch_max(RUNNING.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_millis(10)).await;
    RUNNING.fetch_sub(1, Ordering::Relaxed);
    ledger.mark(number);
}

#[dtq::task(inline)]
async fn inline_work(#[state] ledger: &Arc<Ledger>, number: usize) {
    work(ledger, number).await;
}

#[dtq::task(queue = "bench")]
async fn queued_work(#[state] ledger: &Arc<Ledger>, number: usize) {
    work(ledger, number).await;
}

#[dtq::task(queue = "bench")]
async fn sleeper(flow: &Flow, until: i64, number: usize, is_inline: bool) -> Result<(), TaskError> {
    flow.sleep_until(Timestamp::from_millis(until)).await;
    if is_inline {
        Ok(flow.run(inline_work::enqueue(number)).await?)
    } else {
        Ok(flow.run(queued_work::enqueue(number)).await?)
    }
}

/// Does nothing after its timer, so that its record shows how late that was.
#[dtq::task(queue = "bench")]
async fn timer(flow: &Flow, until: i64) {
    flow.sleep_until(Timestamp::from_millis(until)).await;
}

pub(super) async fn run(args: &Args) -> anyhow::Result<Vec<Line>> {
    Ok(vec![wake_up(args, false).await?, wake_up(args, true).await?])
}

/// The percentiles are the delays of other workflows' timers.
async fn wake_up(args: &Args, is_inline: bool) -> anyhow::Result<Line> {
    let setting = Setting::new(args)?;
    let client = setting.client()?;
    let ledger = Ledger::new(SLEEPERS);
    let until = Timestamp::from(SystemTime::now() + BEDTIME);
    let times = Vec::from_iter((1..=TIMERS).map(|number| until.plus(Duration::from_millis(20 * number))));
    let timers = timer::enqueue_many(times.iter().map(|time| time.as_millis())).on(&client).await?;
    sleeper::enqueue_many((0..SLEEPERS).map(|number| (until.as_millis(), number, is_inline))).on(&client).await?;
    let worker = worker(&setting, SLOTS, &ledger).await?;
    tokio::time::sleep(until.since(SystemTime::now().into()).saturating_sub(Duration::from_secs(1))).await;
    let waiting = client.queue("bench").stats().await?.waiting;
    anyhow::ensure!(waiting == SLEEPERS as u64 + TIMERS, "only {waiting} workflows have reached their timer");

    MOST_RUNNING.store(0, Ordering::Relaxed);
    let span = Span::begin(&setting)?;
    ledger.all_ran().await;
    let spent = span.end(&setting)?;
    let mut delays = Vec::new();
    for (timer, due) in timers.iter().zip(times) {
        timer.result(TIMEOUT).await?;
        let finished_at = client.get(timer.id()).await?.and_then(|record| record.finished_at);
        delays.extend(finished_at.map(|at| at.since(due).as_secs_f64() * 1000.0));
    }
    delays.sort_by(f64::total_cmp);
    worker.stop().await;

    let most = MOST_RUNNING.load(Ordering::Relaxed);
    anyhow::ensure!(most <= SLOTS, "{most} steps have run at once in {SLOTS} slots");
    let line = spent.line(if is_inline { "wake-inline" } else { "wake-queued" }, args, SLEEPERS);
    Ok(line.reconciled(ledger.reconcile()).with_percentiles(&delays).with("most_running", most as f64))
}
