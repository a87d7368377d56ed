//! The worker process.

use std::time::Duration;

use anyhow::Context;
use dtq::types::QueueName;
use dtq::{App, Client, KeyRing, RedisOptions, SqliteOptions, Synchronous, Worker, WorkerConfig};
use dtq_tests::{AppDatabase, connect_pool};
use tokio::signal::unix::{SignalKind, signal};

use crate::args::{PlaceArgs, WorkerArgs};
use crate::hooks::KEY_ID;
use crate::ledger::{Entry, Ledger, SECOND, now};
use crate::plan::QUEUES;

pub(crate) const LEASE: Duration = Duration::from_secs(2);
/// The time limit for replies of Redis. It is shorter than most black holes, so some replies are lost.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn run(args: &WorkerArgs) -> anyhow::Result<()> {
    dtq_tests::end_with_parent();
    let mut terminate = signal(SignalKind::terminate())?;
    let client = connect(&args.place).await;
    let ledger = args.place.open_ledger()?;
    watch_for_pauses(args.place.open_ledger()?)?;
    let mut app = App::new();
    let folder = args.place.ledger.parent().context("the ledger has no folder")?;
    app.state(ledger).outbox(connect_pool(&AppDatabase::sqlite_url(folder)));
    let running = Worker::new(client, app, config()?)?.start().await?;
    terminate.recv().await;
    running.stop().await;
    Ok(())
}

fn config() -> anyhow::Result<WorkerConfig> {
    let queues = QUEUES.iter().map(|name| QueueName::new(name)).collect::<Result<Vec<_>, _>>()?;
    let config = WorkerConfig::new().weighted_queues(queues.into_iter().map(|queue| (queue, 1)));
    let mut config = config.concurrency(16).lease(LEASE).drain_timeout(Duration::from_millis(100));
    config.cancel_grace = Duration::from_millis(500);
    config.heartbeat = Duration::from_millis(500);
    Ok(config)
}

impl PlaceArgs {
    pub(crate) fn open_ledger(&self) -> anyhow::Result<Ledger> {
        Ledger::open(&self.ledger, &self.name)
    }
}

/// A client. If the store cannot be opened, waits for it.
pub(crate) async fn connect(place: &PlaceArgs) -> Client {
    loop {
        match open(&place.url, place.normal) {
            Ok(client) => return client,
            Err(error) => eprintln!("{error}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Opens the store of a run. Its event log is large, because the program must be able to read all events.
pub(crate) fn open(url: &str, normal: bool) -> anyhow::Result<Client> {
    let client = match url.strip_prefix("sqlite:") {
        Some(path) => {
            let synchronous = if normal { Synchronous::Normal } else { Synchronous::Full };
            let options = SqliteOptions::default().synchronous(synchronous).event_log_size(10_000_000);
            Client::sqlite(path, options)
        }
        None => {
            let response_timeout = RESPONSE_TIMEOUT;
            let connect_timeout = RESPONSE_TIMEOUT;
            let options = RedisOptions::default()
                .response_timeout(response_timeout)
                .connect_timeout(connect_timeout)
                .event_log_size(1 << 17);
            Client::redis(url, options)
        }
    };
    Ok(client?.with_key_ring(KeyRing::new(KEY_ID, [7; 32])?))
}

/// Records when this process did not run for a quarter of a lease, because it was stopped or the machine was busy.
fn watch_for_pauses(ledger: Ledger) -> std::io::Result<()> {
    let watch = move || {
        let mut last = now();
        loop {
            std::thread::sleep(Duration::from_millis(100));
            let this = now();
            if this - last > SECOND / 2 {
                ledger.write(&Entry::Paused { from: last, to: this });
            }
            last = this;
        }
    };
    std::thread::Builder::new().name("pauses".into()).spawn(watch).map(drop)
}
