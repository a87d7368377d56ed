//! A store, an application's database, and the relays between them.

use std::time::Duration;

use dtq::outbox::Relay;
use dtq::types::Record;
use dtq::types::event::EventKind;
use dtq::{App, Call, Client, KeyRing, RunningWorker, Task, Worker};
use dtq_tests::{AppDatabase, Probe, Program, ProgramFixture, WorkerFixture, World, all_pages, eventually, queue};

use crate::program::numbered;

const POLL: Duration = Duration::from_millis(5);

pub(crate) struct Fixture<'w> {
    pub(crate) w: &'w World,
    /// A client with an encryption key.
    pub(crate) client: Client,
    pub(crate) db: AppDatabase,
    pub(crate) probe: Probe,
}

impl<'w> Fixture<'w> {
    pub(crate) async fn new(w: &'w World) -> Self {
        let client = w.client().with_key_ring(KeyRing::new("test", [1; 32]).unwrap());
        Self { w, client, db: AppDatabase::new().await, probe: Probe::default() }
    }

    /// Enqueues a task in a transaction of its own.
    pub(crate) async fn commit<T: Task>(&self, call: Call<T>) {
        let mut tx = self.db.begin().await;
        call.on(&self.client).via_outbox(&mut tx).await.unwrap();
        tx.commit().await.unwrap();
    }

    /// Runs a relay until a future has completed.
    pub(crate) async fn relay_until(&self, stop: impl Future) {
        Relay::new(self.db.pool.clone(), self.client.clone()).poll_interval(POLL).run_until(stop).await;
    }

    /// Runs a relay until no row is due.
    pub(crate) async fn relay(&self) {
        self.relay_until(self.db.relayed()).await;
    }

    /// Starts a worker of the default queue, with a relay.
    pub(crate) async fn worker(&self) -> RunningWorker {
        let mut app = App::new();
        app.state(self.probe.clone()).state(self.db.pool.clone()).outbox(self.db.pool.clone());
        let config = WorkerFixture::config().outbox_poll(POLL);
        Worker::new(self.client.clone(), app, config).unwrap().start().await.unwrap()
    }

    /// Starts a worker process of the default queue, with a relay and further environment variables.
    pub(crate) fn process(&self, variables: &[(&str, &str)]) -> Program {
        let arguments = ["--queues=default", "--lease=2s", "--outbox-poll=5ms"];
        let mut command = Program::command_of(env!("CARGO_BIN_EXE_e2e_outbox"), &arguments);
        command.env("DTQ_URL", ProgramFixture::new(self.w).url).env("DATABASE_URL", &self.db.url);
        Program::start(command.envs(variables.iter().copied()))
    }

    /// Returns the records of a task, oldest first.
    pub(crate) async fn records<T: Task>(&self) -> Vec<Record> {
        let mut records = Vec::new();
        for summary in all_pages(&self.client.tasks().task(T::DEF.name), 500).await {
            records.push(self.w.record(&summary.id).await);
        }
        records.sort_by_key(|record| record.id.clone());
        records
    }

    /// Waits until a task has a record, and returns the first one.
    pub(crate) async fn record<T: Task>(&self) -> Record {
        eventually("the task is enqueued", || async { self.records::<T>().await.into_iter().next() }).await
    }

    /// Returns the producer and the number of each [`numbered`] task, in the order in which they were enqueued.
    pub(crate) async fn numbers(&self) -> Vec<(u32, u32)> {
        let mut numbers = Vec::new();
        for event in self.w.events(&[queue(numbered::DEF.queue)]).await {
            if let (EventKind::Queued, Some(id)) = (event.kind, event.task)
                && let record = self.w.record(&id).await
                && record.task == numbered::DEF.name
            {
                let call = numbered::from_payload(&record.payload).unwrap();
                numbers.push((call.producer, call.number));
            }
        }
        numbers
    }
}
