//! Tasks that are enqueued in the transactions of a Postgres database.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dtq::Client;
use dtq::outbox::Relay;
use dtq_tests::{AppDatabase, PostgresServer, RecordingPool};
use futures_util::future::try_join_all;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::tasks::{noop, padding};
use super::worker;
use crate::ledger::Ledger;
use crate::options::Args;
use crate::process;
use crate::report::{Line, percentile};
use crate::setting::Setting;

/// The clients that commit at the same time.
const CLIENTS: usize = 16;

/// Transactions with and without an outbox row take this many turns of this length, because the speed of a machine
/// varies.
const TURNS: usize = 7;
const TURN: Duration = Duration::from_secs(2);

/// How long the clients commit while a relay runs. After a minute, the relay also delivers each row for the second
/// time.
const SUSTAINED: Duration = Duration::from_secs(120);

/// How long transactions commit in the other measurements.
const SHORT: Duration = Duration::from_secs(10);

/// An application with its database and a client of an empty store.
struct Application<'a> {
    args: &'a Args,
    database: AppDatabase,
    client: Client,
}

pub(super) async fn run(args: &Args, setting: &Setting) -> anyhow::Result<Vec<Line>> {
    // Each statement drops its servers, so that they do not disturb the next measurement.
    let commit_rate = Application::new(args, setting).await?.commit_rate().await?;
    let latency = Application::new(args, setting).await?.latency(setting).await?;
    let keeping_up = Application::new(args, &Setting::new(args)?).await?.keeping_up().await?;
    let eight_relays = Application::new(args, &Setting::new(args)?).await?.eight_relays().await?;
    let backlog = Application::new(args, &Setting::new(args)?).await?.backlog().await?;
    Ok(vec![commit_rate, latency, keeping_up, eight_relays, backlog])
}

impl<'a> Application<'a> {
    async fn new(args: &'a Args, setting: &Setting) -> anyhow::Result<Self> {
        let database = AppDatabase::on(PostgresServer::start_durable()?).await;
        database
            .execute("CREATE TABLE users (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, profile text NOT NULL)")
            .await;
        Ok(Self { args, database, client: setting.client()? })
    }

    /// Inserts a user, and enqueues the task with this number, if any. `before_commit` runs last.
    async fn sign_up(&self, task: Option<usize>, before_commit: impl FnOnce()) -> anyhow::Result<()> {
        let padding = padding(self.args.payload);
        let mut tx = self.database.pool.begin().await?;
        sqlx::query("INSERT INTO users (profile) VALUES ($1)").bind(&padding).execute(&mut *tx).await?;
        if let Some(number) = task {
            noop::enqueue(number, padding).on(&self.client).via_outbox(&mut tx).await?;
        }
        before_commit();
        Ok(tx.commit().await?)
    }

    /// Lets all clients commit for a time, and counts their transactions.
    async fn commit_for(&self, time: Duration, has_task: bool, commits: &AtomicUsize) -> anyhow::Result<()> {
        let began = Instant::now();
        let client = async |_| {
            while began.elapsed() < time {
                self.sign_up(has_task.then_some(0), || {}).await?;
                commits.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        };
        try_join_all((0..CLIENTS).map(client)).await.map(drop)
    }

    fn relay(&self) -> Relay {
        Relay::new(self.database.pool.clone(), self.client.clone())
    }

    async fn enqueued(&self) -> anyhow::Result<usize> {
        Ok(usize::try_from(self.client.queue("bench").stats().await?.queued)?)
    }

    /// Compares transactions with an outbox row to those without one. No relay runs.
    async fn commit_rate(&self) -> anyhow::Result<Line> {
        let mut ratios = Vec::new();
        let mut totals = [0, 0];
        for _ in 0..TURNS {
            let [without, with] = [AtomicUsize::new(0), AtomicUsize::new(0)];
            self.commit_for(TURN, false, &without).await?;
            self.commit_for(TURN, true, &with).await?;
            let [without, with] = [without.into_inner(), with.into_inner()];
            ratios.push(with as f64 / without as f64);
            totals = [totals[0] + without, totals[1] + with];
        }
        ratios.sort_by(f64::total_cmp);

        let time = TURN * TURNS as u32;
        let line = Line::new("outbox-commit", self.args, totals[1], time);
        let line = line.with("plain_per_second", totals[0] as f64 / time.as_secs_f64());
        Ok(line.with("rate_over_plain", percentile(&ratios, 0.5)))
    }

    /// Measures the time from a commit to the start of the handler, at the rate in the options.
    async fn latency(&self, setting: &Setting) -> anyhow::Result<Line> {
        let tasks = self.args.rate * SHORT.as_secs() as u32;
        let ledger = Ledger::new(tasks as usize);
        let running = worker(setting, self.args.concurrency, &ledger).await?;
        let relay = tokio::spawn(self.relay().run());

        let began = Instant::now();
        let commit = async |number: u32| {
            sleep_until((began + SHORT * number / tasks).into()).await;
            self.sign_up(Some(number as usize), || ledger.due_in(number as usize, Duration::ZERO)).await
        };
        try_join_all((0..tasks).map(commit)).await?;
        ledger.all_ran().await;
        relay.abort();
        running.stop().await;

        let line = Line::new("outbox-start", self.args, tasks as usize, began.elapsed());
        Ok(line.with_percentiles(&ledger.lateness_ms()).reconciled(ledger.reconcile()))
    }

    /// Measures how far one relay falls behind clients that commit as fast as they can.
    async fn keeping_up(&self) -> anyhow::Result<Line> {
        let relay = tokio::spawn(self.relay().run());
        let commits = AtomicUsize::new(0);
        let mut most_behind = 0;
        let watch = async {
            loop {
                sleep(Duration::from_secs(1)).await;
                let committed = commits.load(Ordering::Relaxed);
                most_behind = most_behind.max(committed.saturating_sub(self.enqueued().await?));
            }
        };
        tokio::select! {
            result = self.commit_for(SUSTAINED, true, &commits) => result?,
            result = watch => return result,
        }

        let commits = commits.into_inner();
        let ended = Instant::now();
        while self.enqueued().await? < commits && ended.elapsed() < SUSTAINED {
            sleep(Duration::from_millis(5)).await;
        }
        let catch_up = ended.elapsed();
        let overdue = self.database.due_rows().await;
        relay.abort();

        let line =
            Line::new("outbox-relay", self.args, commits, SUSTAINED).with("most_rows_behind", most_behind as f64);
        let line =
            line.with("catch_up_ms", catch_up.as_secs_f64() * 1000.0).with("rows_due_afterwards", overdue as f64);
        Ok(line.reconciled(difference(commits, self.enqueued().await?)))
    }

    /// Counts the rows that eight relays send, while the clients commit as fast as they can. It ends before any second
    /// delivery.
    async fn eight_relays(&self) -> anyhow::Result<Line> {
        let pool = RecordingPool::new(&self.database);
        let mut relays = JoinSet::new();
        for _ in 0..8 {
            relays.spawn(Relay::new(pool.clone(), self.client.clone()).run());
        }
        let commits = AtomicUsize::new(0);
        self.commit_for(SHORT, true, &commits).await?;
        self.database.relayed().await;
        relays.shutdown().await;

        let commits = commits.into_inner();
        let line = Line::new("outbox-eight", self.args, commits, SHORT);
        let line = line.with("sent_over_committed", pool.rows_read() as f64 / commits as f64);
        Ok(line.reconciled(difference(commits, self.enqueued().await?)))
    }

    /// Measures the memory of this process while its relay drains a large outbox.
    async fn backlog(&self) -> anyhow::Result<Line> {
        let rows = self.args.backlog;
        self.sign_up(Some(0), || {}).await?;
        let columns = "queue, task, payload, options";
        let copies =
            format!("INSERT INTO dtq_outbox ({columns}) SELECT {columns} FROM dtq_outbox, generate_series(2, {rows})");
        self.database.execute(&copies).await;

        let began = Instant::now();
        let mut relay = pin!(self.relay().run());
        let mut early = None;
        let mut peak = 0;
        let watch = async {
            loop {
                sleep(Duration::from_millis(100)).await;
                peak = peak.max(process::resident());
                match self.enqueued().await? {
                    done if done >= rows => return anyhow::Ok(done),
                    done if done >= rows / 20 => early = early.or(Some(peak)),
                    _ => {}
                }
            }
        };
        let enqueued = tokio::select! {
            enqueued = watch => enqueued?,
            () = &mut relay => anyhow::bail!("the relay has ended"),
        };

        let line =
            Line::new("outbox-backlog", self.args, rows, began.elapsed()).with("peak_resident_mb", peak as f64 / 1e6);
        Ok(line
            .with("peak_over_early", early.map(|early| peak as f64 / early as f64))
            .reconciled(difference(rows, enqueued)))
    }
}

/// Returns the numbers of lost and of duplicate tasks.
fn difference(committed: usize, enqueued: usize) -> (usize, usize) {
    (committed.saturating_sub(enqueued), enqueued.saturating_sub(committed))
}
