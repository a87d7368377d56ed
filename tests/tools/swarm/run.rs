//! One run: starts the store and the processes, injects the faults under load, and checks the outcome.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::bail;
use dtq::Client;
use dtq_tests::{AppDatabase, Proxy, RedisServer, ServerClock, ServerConfig};
use futures_util::future::try_join_all;
use tokio::sync::Mutex;
use tokio::time::sleep;

use crate::fleet::Member;
use crate::ledger::{Accepted, Ledger};
use crate::plan::{Plan, WORKERS};
use crate::servers::{self, Servers};
use crate::workload::Caller;
use crate::{checks, soak, stalls};

/// How long anything may take that must happen eventually.
const TIMEOUT: Duration = Duration::from_secs(120);

/// What the faults, the workload and the checks of a run share.
pub(crate) struct Run {
    pub(crate) plan: Plan,
    pub(crate) folder: PathBuf,
    pub(crate) client: Client,
    pub(crate) ledger: Ledger,
    /// The client of the subscribers' Redis server.
    pub(crate) messages: redis::Client,
    /// A fault locks the servers, so that they have one at a time.
    pub(crate) servers: Arc<Mutex<Servers>>,
    pub(crate) workers: Vec<Member>,
    pub(crate) producer: Member,
    pub(crate) clock: ServerClock,
    pub(crate) database: AppDatabase,
    /// The workflows that may still need a cancellation or a requeue.
    pub(crate) open_workflows: Mutex<Vec<Accepted>>,
    /// The events that a soak test has read in its current round.
    pub(crate) followed_events: Mutex<Vec<checks::Change>>,
    /// The subscribers' Redis server, unless it is the store.
    _messages_server: Option<RedisServer>,
}

/// Runs the plan in a folder. Prints the outcome, and returns true if all checks passed.
pub(crate) async fn run(folder: &Path, clock: ServerClock, chart: Option<&Path>) -> anyhow::Result<bool> {
    let began = Instant::now();
    let mut run = Run::start(folder, clock).await?;
    let outcome = async {
        let items = match run.plan.soak {
            Some(duration) => soak::run(&mut run, duration, chart).await?,
            None => run.round().await?,
        };
        run.stop_workers().await.map(|()| items)
    };
    let outcome = Box::pin(outcome).await;
    let seconds = began.elapsed().as_secs();
    match &outcome {
        Ok(items) => println!("  passed: {items} items in {seconds} s"),
        Err(error) => println!("  FAILED after {seconds} s: {error:#}"),
    }
    Ok(outcome.is_ok())
}

impl Run {
    async fn start(folder: &Path, clock: ServerClock) -> anyhow::Result<Self> {
        let plan = Plan::read(folder)?;
        let servers = Servers::start(&plan, folder)?;
        servers.watch(folder)?;
        stalls::watch_disk(folder)?;
        if servers.single().is_some() {
            // The proxies of all processes run on this runtime.
            stalls::watch_runtime(folder, "")?;
        }
        let url = servers.url(plan.durability);
        let client = servers::connect(&plan, &url)?;
        let database = AppDatabase::sqlite_in(folder).await;
        let has_messages = matches!(servers, Servers::Redis(_)) && !plan.may_lose_accepted();
        let messages_server = (!has_messages).then(|| ServerConfig::default().start()).transpose()?;
        let messages_url = messages_server.as_ref().map_or(url.clone(), RedisServer::url);

        let member = async |role, number| {
            let proxy = match servers.single() {
                Some(port) => Some(Proxy::to(port).await?),
                None => None,
            };
            let url = proxy.as_ref().map_or(url.clone(), |proxy| servers.url_at(proxy.port()));
            let messages_url = if has_messages { url.clone() } else { messages_url.clone() };
            anyhow::Ok(Member::new(role, number, folder, [url, messages_url], proxy))
        };
        let producer = member("producer", 0).await?;
        let workers = try_join_all((0..WORKERS).map(|number| member("worker", number))).await?;
        for worker in &workers {
            worker.process.lock().await.start()?;
        }
        Ok(Self {
            ledger: Ledger::open(folder, "main")?,
            messages: redis::Client::open(messages_url)?,
            servers: Arc::new(Mutex::new(servers)),
            folder: folder.to_owned(),
            open_workflows: Mutex::default(),
            followed_events: Mutex::default(),
            _messages_server: messages_server,
            plan,
            client,
            workers,
            producer,
            clock,
            database,
        })
    }

    pub(crate) fn caller(&self) -> Caller<'_> {
        Caller { plan: &self.plan, client: &self.client, ledger: &self.ledger, folder: &self.folder }
    }

    /// Injects the faults of the plan under load, and runs all checks. Returns the number of completed items.
    pub(crate) async fn round(&self) -> anyhow::Result<usize> {
        tokio::select! {
            items = Box::pin(self.inject_and_check()) => items,
            Err(error) = self.supervise() => Err(error),
            never = checks::follow_events(self), if self.plan.soak.is_some() => never,
            // Dropping the run stops its processes.
            () = dtq::shutdown_signal() => bail!("interrupted"),
        }
    }

    async fn inject_and_check(&self) -> anyhow::Result<usize> {
        checks::every_worker_runs_new_work(self, "start").await?;
        self.producer.process.lock().await.start()?;
        let faults = async {
            let began = Instant::now();
            try_join_all(self.plan.faults.iter().map(|fault| self.inject(*fault))).await?;
            // Workers must also recover while new work arrives.
            sleep(Duration::from_secs(2)).await;
            sleep(self.plan.span.saturating_sub(began.elapsed())).await;
            let mut producer = self.producer.process.lock().await;
            File::create(self.caller().end_marker())?;
            producer.wait(&self.plan).await
        };
        tokio::try_join!(faults, self.keep_calling())?;
        checks::all(self).await
    }

    async fn supervise(&self) -> anyhow::Result<()> {
        loop {
            for mut process in self.workers.iter().chain([&self.producer]).flat_map(|member| member.process.try_lock())
            {
                process.supervise(&self.plan)?;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn stop_workers(&self) -> anyhow::Result<()> {
        let stop = async |worker: &Member| {
            let mut process = worker.process.lock().await;
            process.signal("TERM")?;
            process.wait(&self.plan).await
        };
        try_join_all(self.workers.iter().map(stop)).await?;
        checks::logs_report_no_bug(&self.folder)
    }
}

/// Repeats a call until it succeeds. Returns its last error if that takes too long.
pub(crate) async fn eventually<T, E: Into<anyhow::Error>>(
    mut call: impl AsyncFnMut() -> Result<T, E>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    let mut has_warned = false;
    loop {
        match call().await {
            Ok(value) => return Ok(value),
            Err(error) if began.elapsed() > TIMEOUT => return Err(error.into()),
            Err(error) if began.elapsed() > TIMEOUT / 4 && !has_warned => {
                eprintln!("  still waiting: {:#}", error.into());
                has_warned = true;
            }
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}
