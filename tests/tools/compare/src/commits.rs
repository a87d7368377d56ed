//! Shows whether a call in a transaction costs the application its group commit. `commit_delay` imitates a slow disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use dtq::admin::TaskChanges;
use dtq::prelude::*;
use dtq::{Worker, WorkerConfig};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, PgPool, PgTransaction};
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;

use crate::figure::percentile;

const WRITERS: usize = 16;
const LEVELS: [&str; 3] = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"];
const CALLS: [Call; 5] = [Call::Enqueue, Call::Cancel, Call::Change, Call::Signal, Call::Complete];
const PAID: Signal<()> = Signal::new("paid");

/// How many transactions each writer commits in a run.
const COMMITS: usize = 15;

#[derive(Debug, Clone, Copy)]
enum Call {
    None,
    Enqueue,
    Cancel,
    Change,
    Signal,
    Complete,
}

#[dtq::task(queue = "commits")]
async fn follow_up() {}

#[dtq::task(queue = "commits")]
async fn collect(flow: &Flow) {
    for _ in 0..COMMITS {
        flow.signal(PAID).await;
    }
}

/// Lets a writer complete it.
#[dtq::task(queue = "commits")]
async fn lend_context(ctx: &Context) {
    let (lender, returned) = oneshot::channel();
    LOANS.lock().await.push(Loan { context: ctx.clone(), _lender: lender });
    let _ = returned.await;
}

static LOANS: Mutex<Vec<Loan>> = Mutex::const_new(Vec::new());

/// The attempt ends when this is dropped.
struct Loan {
    context: Context,
    _lender: oneshot::Sender<()>,
}

struct Application {
    client: Client,
    pool: PgPool,
}

/// The tasks that one writer's calls concern.
#[derive(Default)]
struct Targets {
    handles: Vec<Handle<()>>,
    loans: Vec<Loan>,
}

#[tokio::main]
pub(crate) async fn measure(url: &str, flush: Duration, runs: u32) -> Result<()> {
    let pool = PgPoolOptions::new().max_connections(WRITERS as u32).connect(url).await?;
    let delay = format!("ALTER SYSTEM SET commit_delay = {}", flush.as_micros());
    for sql in [
        "CREATE TABLE orders (id bigserial)",
        &delay,
        "ALTER SYSTEM SET commit_siblings = 0",
        "SELECT pg_reload_conf()",
    ] {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&pool).await?;
    }

    let client = Client::connect(url)?;
    let mut app = App::new();
    app.only_registered().register::<follow_up>().register::<collect>().register::<lend_context>();
    let worker = Worker::new(client.clone(), app, WorkerConfig::new().concurrency(WRITERS * COMMITS))?.start().await?;
    let application = Arc::new(Application { client, pool });

    println!(
        "commits of {WRITERS} writers with a flush of {flush:?}, relative to those without a call; median of {runs}"
    );
    for level in LEVELS {
        let mut ratios = CALLS.map(|_| Vec::new());
        for _ in 0..runs {
            let without_call = application.run(level, Call::None).await?;
            for (call, ratios) in CALLS.into_iter().zip(&mut ratios) {
                ratios.push(without_call.div_duration_f64(application.run(level, call).await?));
            }
        }
        print!("{level:16}");
        for (call, ratios) in CALLS.into_iter().zip(ratios) {
            print!("  {call:?} {:.2}", percentile(&ratios, 0.5));
        }
        println!();
    }
    worker.stop().await;
    Ok(())
}

impl Application {
    /// Returns the sum of the writers' times.
    async fn run(self: &Arc<Self>, level: &'static str, call: Call) -> Result<Duration> {
        let prepared = JoinSet::from_iter((0..WRITERS).map(|_| Arc::clone(self).prepare(call))).join_all().await;
        let mut writers = JoinSet::new();
        for targets in prepared {
            writers.spawn(Arc::clone(self).write(level, call, targets?));
        }
        writers.join_all().await.into_iter().sum()
    }

    async fn prepare(self: Arc<Self>, call: Call) -> Result<Targets> {
        let mut targets = Targets::default();
        let calls = vec![(); COMMITS];
        match call {
            Call::None | Call::Enqueue => {}
            Call::Cancel | Call::Change => {
                targets.handles =
                    follow_up::enqueue_many(calls).delay(Duration::from_secs(3600)).on(&self.client).await?;
            }
            Call::Signal => targets.handles.push(collect::enqueue().on(&self.client).await?),
            Call::Complete => {
                lend_context::enqueue_many(calls).on(&self.client).await?;
                while targets.loans.len() < COMMITS {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    targets.loans.extend(LOANS.lock().await.pop());
                }
            }
        }
        Ok(targets)
    }

    async fn write(self: Arc<Self>, level: &str, call: Call, targets: Targets) -> Result<Duration> {
        let began = Instant::now();
        for number in 0..COMMITS {
            let mut tx = self.pool.begin_with(AssertSqlSafe(format!("BEGIN ISOLATION LEVEL {level}"))).await?;
            sqlx::query("INSERT INTO orders DEFAULT VALUES").execute(&mut *tx).await?;
            self.call(call, &targets, number, &mut tx).await?;
            tx.commit().await?;
        }
        Ok(began.elapsed())
    }

    async fn call(&self, call: Call, targets: &Targets, number: usize, tx: &mut PgTransaction<'static>) -> Result<()> {
        match call {
            Call::None => {}
            Call::Enqueue => drop(follow_up::enqueue().on(&self.client).in_transaction(tx).await?),
            Call::Cancel => targets.handles[number].cancel("").in_transaction(tx).await?,
            Call::Change => {
                let changes = TaskChanges::new().priority(9);
                self.client.change(targets.handles[number].id(), changes, "").in_transaction(tx).await?;
            }
            Call::Signal => targets.handles[0].signal(PAID, ()).in_transaction(tx).await?,
            Call::Complete => targets.loans[number].context.complete_in(tx, ()).await?,
        }
        Ok(())
    }
}
