//! Inline steps at scale: a long chain, an agent with a long conversation, and many workflows that wake at once.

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

const CHAIN: usize = 5000;
const TURNS: usize = 200;
const TOOL_BYTES: usize = 25_000;
const SLEEPERS: usize = 10_000;
/// The workflows whose timers fire after the others have woken, one every 20 ms.
const TIMERS: u64 = 100;
const SLOTS: usize = 32;
/// How long the sleepers may take to start.
const BEDTIME: Duration = Duration::from_secs(40);
const TIMEOUT: Duration = Duration::from_secs(600);

static RUNNING: AtomicUsize = AtomicUsize::new(0);
static MOST_RUNNING: AtomicUsize = AtomicUsize::new(0);

#[dtq::task(inline)]
async fn link(#[state] ledger: &Arc<Ledger>, number: usize) {
    ledger.mark(number);
}

#[dtq::task(queue = "bench")]
async fn inline_chain(flow: &Flow) -> Result<(), TaskError> {
    for number in 0..CHAIN {
        flow.run(link::enqueue(number)).await?;
    }
    Ok(())
}

/// Returns text that cannot be compressed.
#[dtq::task(inline)]
async fn tool(#[state] ledger: &Arc<Ledger>, conversation: Vec<String>) -> String {
    ledger.mark(conversation.len());
    std::iter::repeat_with(fastrand::alphanumeric).take(TOOL_BYTES).collect()
}

#[dtq::task(queue = "bench")]
async fn agent(flow: &Flow, turns: usize) -> Result<(), TaskError> {
    let mut conversation = Vec::new();
    for _ in 0..turns {
        conversation.push(flow.run(tool::enqueue(conversation.clone())).await?);
    }
    Ok(())
}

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
    let mut lines = chain(args).await?;
    for turns in [TURNS / 2, TURNS] {
        lines.push(conversation(args, turns).await?);
    }
    for is_inline in [false, true] {
        lines.push(wake_up(args, is_inline).await?);
    }
    Ok(lines)
}

/// Compares the last thousand steps of a chain with the first.
async fn chain(args: &Args) -> anyhow::Result<Vec<Line>> {
    let setting = Setting::new(args)?;
    let ledger = Ledger::new(CHAIN);
    let worker = worker(&setting, SLOTS, &ledger).await?;
    inline_chain::enqueue().on(&setting.client()?).await?;
    let thousand_after = async |name, done: usize| {
        ledger.ran_but(CHAIN - done).await;
        let span = Span::begin(&setting)?;
        ledger.ran_but(CHAIN - done - 1000).await;
        anyhow::Ok(span.end(&setting)?.line(name, args, 1000))
    };
    let first = thousand_after("chain-first", 0).await?;
    let last = thousand_after("chain-last", CHAIN - 1000).await?.compared_with(&first);
    worker.stop().await;
    Ok(vec![first, last.reconciled(ledger.reconcile())])
}

async fn conversation(args: &Args, turns: usize) -> anyhow::Result<Line> {
    let setting = Setting::new(args)?;
    let ledger = Ledger::new(turns);
    let worker = worker(&setting, SLOTS, &ledger).await?;
    let span = Span::begin(&setting)?;
    agent::enqueue(turns).on(&setting.client()?).await?.result(TIMEOUT).await?;
    let spent = span.end(&setting)?;
    worker.stop().await;
    Ok(spent
        .line("agent", args, turns)
        .reconciled(ledger.reconcile())
        .with("bytes_per_turn", spent.bytes / turns as f64))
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
