//! Runs a scenario in real time, with a server.
//!
//! Each worker has a thread with its own runtime, and reaches the server through its own proxy. The server's clock is
//! changed through the time that a script lets pass, and the durations that workers measure are shortened.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use dtq::{Client, StoreError, WorkerConfig};
use dtq_tests::{Fault, Proxy, SimulatedDatabase};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

use super::transaction::Database;
use super::{LONG_WAIT, Platform, Process, WorkerProgram};
use crate::driver;
use crate::program::Run;
use crate::scenario::Scenario;

/// How much faster than in the scenario the timeouts of workers and the work of tasks are.
const SPEED: u32 = 100;

/// The longest real time for which the workers run during a short wait.
const MAX_WAIT: Duration = Duration::from_millis(60);

/// The real time of a [`LONG_WAIT`]. A worker reclaims tasks after two seconds without a change of the clock.
const STEADY_TIME: Duration = Duration::from_secs(3);

pub(crate) struct Connection {
    pub(crate) client: Client,
    /// Returns true while calls of the client continue on other threads, even if their caller is frozen.
    pub(crate) is_busy: Box<dyn Fn() -> bool>,
}

/// The store of a scenario.
pub(crate) trait Server {
    /// See [`Platform::has_monotonic_event_times`].
    const HAS_MONOTONIC_EVENT_TIMES: bool = false;

    fn start() -> Self;

    fn port(&self) -> u16;

    /// Returns a client that connects to a port: that of the server, or of a proxy.
    fn connect(&self, port: u16) -> Connection;

    /// Returns a text by which a proxy recognizes the request of an operation.
    fn request_of(operation: &str) -> String;

    fn advance(&self, by: Duration);

    fn set_back(&self, by: Duration);

    /// Returns the store's database, if the application's transactions can use it.
    fn database(&self) -> Option<Database> {
        None
    }

    /// See [`Platform::revision`].
    fn revision(&self) -> Option<String> {
        None
    }

    /// See [`Platform::task_data`].
    fn task_data(&self) -> Vec<String>;
}

/// The timeout of a client, because the machine may be busy.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// Runs a scenario. The timing differs from run to run.
pub(crate) fn run<S: Server>(scenario: &Scenario) -> Arc<Run> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(std::sync::PoisonError::into_inner);

    // The proxies share this thread with the driver, so they have passed on what a frozen worker sent when the driver
    // reads twice.
    runtime().block_on(async {
        let server = S::start();
        let run = Run::real(scenario, SPEED, server.database());
        let database = SimulatedDatabase::default();
        let producer = ProxiedProcess::connect(&server).await;
        let platform =
            RealTime { operator: server.connect(server.port()).client, server, database: database.clone(), producer };
        driver::drive(&platform, &database, &run).await;
        run
    })
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

struct RealTime<S> {
    server: S,
    database: SimulatedDatabase,
    operator: Client,
    producer: ProxiedProcess,
}

impl<S: Server> Platform for RealTime<S> {
    fn operator(&self) -> &Client {
        &self.operator
    }

    fn is_real_time(&self) -> bool {
        true
    }

    fn has_monotonic_event_times(&self) -> bool {
        S::HAS_MONOTONIC_EVENT_TIMES
    }

    fn revision(&self) -> Option<String> {
        self.server.revision()
    }

    fn config(&self) -> WorkerConfig {
        let default = WorkerConfig::new();
        let mut config = WorkerConfig::new()
            .heartbeat(Duration::from_millis(500))
            .drain_timeout(default.drain_timeout / SPEED)
            .cancel_grace(default.cancel_grace / SPEED)
            .outbox_poll(Duration::from_millis(10));
        // A worker does not notice a change of the clock before its next claim.
        config.poll = Duration::from_millis(20);
        config
    }

    fn start_worker(&self, worker: WorkerProgram) -> LocalBoxFuture<'_, Box<dyn Process>> {
        async {
            let mut process = ProxiedProcess::connect(&self.server).await;
            let (runtime, exit, client) = (runtime(), worker.exit.clone(), process.client.clone());
            let handle = runtime.handle().clone();
            let (exiting, started) = (exit.clone(), exit.child_token());
            let main = worker.main(client, started.clone());
            let thread = std::thread::spawn(move || {
                runtime.block_on(exiting.run_until_cancelled(main));
                runtime.shutdown_background();
            });
            started.cancelled().await;
            process.worker = Some(WorkerThread { runtime: handle, exit, thread });
            Box::new(process) as Box<dyn Process>
        }
        .boxed_local()
    }

    fn producer(&self) -> &dyn Process {
        &self.producer
    }

    fn wait(&self, time: Duration) -> LocalBoxFuture<'_, ()> {
        async move {
            if time >= LONG_WAIT {
                return tokio::time::sleep(STEADY_TIME).await;
            }
            let real = time.min(MAX_WAIT);
            tokio::time::sleep(real / 2).await;
            self.skip(time - real).await;
            tokio::time::sleep(real / 2).await;
        }
        .boxed_local()
    }

    fn skip(&self, time: Duration) -> LocalBoxFuture<'_, ()> {
        if !time.is_zero() {
            self.server.advance(time);
            self.database.skip(time);
        }
        std::future::ready(()).boxed_local()
    }

    fn set_clock_back(&self, by: Duration) {
        self.server.set_back(by);
    }

    fn task_data(&self) -> LocalBoxFuture<'_, Result<Vec<String>, StoreError>> {
        std::future::ready(Ok(self.server.task_data())).boxed_local()
    }
}

struct ProxiedProcess {
    proxy: Proxy,
    request_of: fn(&str) -> String,
    client: Client,
    is_busy: Box<dyn Fn() -> bool>,
    is_connected: Cell<bool>,
    worker: Option<WorkerThread>,
    /// Dropping it lets a frozen worker continue.
    frozen: RefCell<Option<mpsc::Sender<()>>>,
}

struct WorkerThread {
    runtime: Handle,
    exit: CancellationToken,
    thread: JoinHandle<()>,
}

impl ProxiedProcess {
    async fn connect<S: Server>(server: &S) -> Self {
        let proxy = Proxy::to(server.port()).await.unwrap();
        let Connection { client, is_busy } = server.connect(proxy.port());
        Self {
            client,
            is_busy,
            is_connected: Cell::new(true),
            request_of: S::request_of,
            proxy,
            worker: None,
            frozen: RefCell::default(),
        }
    }
}

impl Process for ProxiedProcess {
    fn client(&self) -> &Client {
        &self.client
    }

    fn run<'a>(&'a self, future: LocalBoxFuture<'a, ()>) -> LocalBoxFuture<'a, ()> {
        future
    }

    /// Blocks the worker's runtime. The thread that renews leases and sends heartbeats continues.
    fn freeze(&self) {
        let Some(worker) = self.worker.as_ref().filter(|_| self.frozen.borrow().is_none()) else { return };
        let (is_blocked, when_blocked) = mpsc::channel::<()>();
        let (resume, when_resumed) = mpsc::channel();
        worker.runtime.spawn(async move {
            drop(is_blocked);
            let _ = when_resumed.recv();
        });
        // If the runtime has ended, it drops the task.
        let _ = when_blocked.recv();
        self.frozen.replace(Some(resume));
    }

    fn has_calls_in_flight(&self) -> bool {
        self.is_connected.get() && (self.is_busy)()
    }

    fn resume(&self) {
        self.frozen.take();
    }

    fn disconnect(&self, refuses: bool) {
        self.is_connected.set(false);
        self.proxy.set(if refuses { Fault::Refuse } else { Fault::BlackHole });
    }

    fn lose_large_replies(&self) {
        self.is_connected.set(true);
        self.proxy.set(Fault::CutRepliesAbove(1400));
    }

    fn reconnect(&self) {
        self.is_connected.set(true);
        self.proxy.set(Fault::None);
    }

    fn lose_reply(&self, operation: &'static str) {
        self.proxy.lose_reply_to((self.request_of)(operation));
    }
}

impl Drop for ProxiedProcess {
    fn drop(&mut self) {
        if let Some(worker) = self.worker.take() {
            worker.exit.cancel();
            self.resume();
            worker.thread.join().unwrap();
        }
    }
}
