//! The bounds on real time that dtq promises with its default settings. The tests check them only on simulated time,
//! because a busy machine can exceed any of them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use dtq::{App, Client, ClientLimits, Context, Handle, RunningWorker, Worker, WorkerConfig};
use dtq_tests::{Fault, Proxy, TIMEOUT, eventually};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::QUIET;
use crate::options::{Args, StoreKind};
use crate::report::{Line, percentile};
use crate::setting::{Setting, connect};

/// How long the store is away in an outage.
const OUTAGE: Duration = Duration::from_millis(1500);
/// How soon after the end of an outage the work continues.
const RETURN_MS: u32 = 2000;

/// Gets a permit when [`listens`] starts, and another when it is cancelled.
static EVENTS: Semaphore = Semaphore::const_new(0);

#[dtq::task(queue = "bench")]
async fn listens(ctx: &Context) {
    EVENTS.add_permits(1);
    ctx.cancelled().await;
    EVENTS.add_permits(1);
}

#[dtq::task(queue = "bench")]
async fn naps(time: Duration) {
    sleep(time).await;
}

/// The workers of all phases declare this schedule, so it is rare and stays out of the queue that most of them use.
#[dtq::task(queue = "leap-days", cron = "0 0 29 2 *")]
async fn on_leap_days() {}

/// Each measurement, with its bound in milliseconds.
#[derive(Default)]
struct Times(Vec<(&'static str, u32, Duration)>);

impl Times {
    async fn measure(
        &mut self,
        name: &'static str,
        bound_ms: u32,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        timeout(TIMEOUT, work).await.context(name)?.context(name)?;
        self.0.push((name, bound_ms, began.elapsed()));
        Ok(())
    }
}

pub(super) async fn run(args: &Args, mut setting: Setting) -> anyhow::Result<Vec<Line>> {
    let mut times = Times::default();
    let client = setting.client()?;
    client.check().await?;
    between_clients(&mut times, &client, connect(args, &setting.place())?).await?;

    if let Some(port) = setting.port() {
        let proxy = Proxy::to(port).await?;
        let url = setting.place().replace(&format!(":{port}"), &format!(":{}", proxy.port()));
        let remote = || Client::connect(&url);
        let claim = if args.store == StoreKind::Postgres { "run_claim(" } else { "_claim\r\n" };
        after_a_lost_claim(&mut times, &client, remote()?, &proxy, claim).await?;
        after_outages(&mut times, &client, remote()?, &proxy).await?;
        during_outages(&mut times, &client, remote, &proxy).await?;
        after_server_faults(&mut times, &client, &mut setting).await?;
    }

    let lines = times.0.chunk_by(|one, other| one.0 == other.0).map(|rounds| {
        let (name, bound_ms, _) = rounds[0];
        let mut millis = Vec::from_iter(rounds.iter().map(|(_, _, time)| time.as_secs_f64() * 1e3));
        millis.sort_by(f64::total_cmp);
        Line::new(name, args, rounds.len(), rounds.iter().map(|(_, _, time)| *time).sum())
            .with("p50_ms", percentile(&millis, 0.5))
            .with("max_ms", percentile(&millis, 1.0))
            .with("bound_ms", f64::from(bound_ms))
    });
    Ok(lines.collect())
}

/// The worker and the client share no connection, so only the store can tell one about the other.
async fn between_clients(times: &mut Times, client: &Client, other: Client) -> anyhow::Result<()> {
    let worker = start_worker(other).await?;
    sleep(QUIET).await;
    for _ in 0..10 {
        times.measure("wake", 1000, run_a_task(client)).await?;
        sleep(Duration::from_millis(100)).await;
    }
    for _ in 0..10 {
        let task = running_task(client).await?;
        let cancel = async {
            task.cancel("benchmark").await?;
            next_event().await
        };
        times.measure("cancel", 250, cancel).await?;
    }
    worker.stop().await;
    Ok(())
}

/// `claim` is a text that only the request of a claim contains.
async fn after_a_lost_claim(
    times: &mut Times,
    client: &Client,
    remote: Client,
    proxy: &Proxy,
    claim: &str,
) -> anyhow::Result<()> {
    let task = naps::enqueue(Duration::ZERO).on(client).await?;
    proxy.lose_reply_to(claim);
    let worker = start_worker(remote).await?;
    eventually("the reply is lost", || async { (!proxy.is_trap_set()).then_some(()) }).await;
    times.measure("lost-claim", 1500, async { Ok(task.result(TIMEOUT).await?) }).await?;
    worker.stop().await;
    Ok(())
}

async fn after_outages(times: &mut Times, client: &Client, remote: Client, proxy: &Proxy) -> anyhow::Result<()> {
    let outage = async || {
        proxy.set(Fault::Refuse);
        sleep(OUTAGE).await;
        proxy.set(Fault::None);
    };
    let worker = start_worker(remote.clone()).await?;
    run_a_task(client).await?;
    outage().await;
    times.measure("back-task", RETURN_MS, run_a_task(client)).await?;

    let task = running_task(client).await?;
    let ((), cancelled) = futures_util::future::join(outage(), async { task.cancel("benchmark").await }).await;
    cancelled?;
    times.measure("back-cancel", RETURN_MS, next_event()).await?;
    worker.stop().await;

    // This task ends during the outage of its waiter.
    let worker = start_worker(client.clone()).await?;
    let task = naps::enqueue(OUTAGE / 2).on(&remote).await?;
    let waiter = tokio::spawn(async move { task.result(TIMEOUT).await });
    sleep(OUTAGE / 8).await;
    outage().await;
    times.measure("back-result", RETURN_MS, async { Ok(waiter.await??) }).await?;
    worker.stop().await;
    Ok(())
}

/// Calls and shutdowns end in time, although the store refuses them or does not reply.
async fn during_outages(
    times: &mut Times,
    client: &Client,
    remote: impl Fn() -> Result<Client, dtq::StoreError>,
    proxy: &Proxy,
) -> anyhow::Result<()> {
    let short = ClientLimits::default().enqueue_timeout(Duration::from_millis(300));
    for (name, bound_ms, fault, limits) in [
        ("refused", 5000, Fault::Refuse, ClientLimits::default()),
        ("no-reply", 10_000, Fault::BlackHole, ClientLimits::default()),
        ("own-timeout", 5000, Fault::BlackHole, short),
    ] {
        let producer = remote()?.with_limits(limits);
        producer.check().await?;
        proxy.set(fault);
        times.measure(name, bound_ms, fails(async { naps::enqueue(Duration::ZERO).on(&producer).await })).await?;
        proxy.set(Fault::None);
    }

    for (name, fault) in [
        ("wait-refused", Fault::Refuse),
        ("wait-silent", Fault::BlackHole),
        ("wait-slow", Fault::Delay(Duration::from_secs(3))),
    ] {
        let task = naps::enqueue(Duration::ZERO).delay(10 * TIMEOUT).on(&remote()?).await?;
        proxy.set(fault);
        times.measure(name, 2000, fails(task.result(Duration::from_secs(1)))).await?;
        proxy.set(Fault::None);
    }

    for (name, fault) in [("stop-refused", Fault::Refuse), ("stop-silent", Fault::BlackHole)] {
        let worker = start_worker(remote()?).await?;
        let task = running_task(client).await?;
        proxy.set(fault);
        let stop = async {
            ensure!(!worker.stop().await.drained, "the worker had nothing to settle");
            Ok(())
        };
        times.measure(name, 6000, stop).await?;
        proxy.set(Fault::None);
        // No later worker runs it again.
        task.cancel("benchmark").await?;
    }
    Ok(())
}

async fn after_server_faults(times: &mut Times, client: &Client, setting: &mut Setting) -> anyhow::Result<()> {
    let worker = start_worker(setting.client()?).await?;
    run_a_task(client).await?;
    tokio::task::block_in_place(|| setting.restart(OUTAGE))?;
    times.measure("restart", RETURN_MS, run_a_task(client)).await?;

    if let Setting::Redis { server, .. } = setting {
        for (name, command) in [
            ("wiped-code", "FUNCTION FLUSH"),
            ("wiped-stream", "DEL dtq:{bench}:p5"),
            ("wiped-group", "XGROUP DESTROY dtq:{bench}:p5 workers"),
            ("back-killed", "CLIENT KILL TYPE normal"),
            ("wiped-all", "FLUSHALL"),
        ] {
            server.query::<redis::Value>(command)?;
            times.measure(name, RETURN_MS, run_a_task(client)).await?;
        }
        server.query::<()>("FLUSHALL")?;
        let schedule_returns = async {
            eventually("the schedule returns", || async { client.schedules().list().await.ok()?.pop() }).await;
            Ok(())
        };
        times.measure("wiped-cron", 6000, schedule_returns).await?;
    }
    worker.stop().await;
    Ok(())
}

async fn start_worker(client: Client) -> anyhow::Result<RunningWorker> {
    let mut app = App::new();
    app.only_registered().register::<listens>().register::<naps>().register::<on_leap_days>();
    let config = WorkerConfig::new().drain_timeout(Duration::from_millis(500));
    Ok(Worker::new(client, app, config)?.start().await?)
}

/// Enqueues a task, and waits for its result. The client may have to connect again first.
async fn run_a_task(client: &Client) -> anyhow::Result<()> {
    let enqueue = || async { naps::enqueue(Duration::ZERO).on(client).await.ok() };
    Ok(eventually("a task is accepted", enqueue).await.result(TIMEOUT).await?)
}

async fn running_task(client: &Client) -> anyhow::Result<Handle<()>> {
    EVENTS.forget_permits(usize::MAX);
    let task = listens::enqueue().on(client).await?;
    timeout(TIMEOUT, next_event()).await??;
    Ok(task)
}

async fn next_event() -> anyhow::Result<()> {
    EVENTS.acquire().await?.forget();
    Ok(())
}

async fn fails<T, E>(call: impl Future<Output = Result<T, E>>) -> anyhow::Result<()> {
    ensure!(call.await.is_err(), "the call has succeeded during the outage");
    Ok(())
}
