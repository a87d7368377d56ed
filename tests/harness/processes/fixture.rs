//! A store for tests with worker processes.

use std::time::Duration;

use dtq::types::event::{EventCursor, EventKind};
use dtq::types::{NewTask, TaskId};
use dtq::{Client, ClientLimits, Handle};
use dtq_core::store::EventQuery;
use tempfile::TempDir;

use crate::{Program, TIMEOUT, World, eventually, task, temp_dir};

/// The environment of a program's test: the URL of a store, a client, and a folder for the reports of tasks.
pub struct ProgramFixture {
    /// The URL that workers get.
    pub url: String,
    /// A client of the store.
    pub client: Client,
    /// Where tasks write their reports.
    pub folder: TempDir,
}

impl ProgramFixture {
    /// Uses the data of a `World`, but the clock of the machine, as the program does.
    pub fn new(w: &World) -> Self {
        let place = w.place();
        Self::at(if place.contains("://") { place } else { format!("sqlite:{place}") })
    }

    /// Uses the store of a URL.
    pub fn at(url: String) -> Self {
        Self { client: Client::connect(&url).unwrap(), url, folder: temp_dir() }
    }

    /// Starts a worker with these arguments, and waits until it handles signals.
    pub async fn worker(&self, arguments: &[&str]) -> Program {
        let program = Program::start(Program::command(arguments).env("DTQ_URL", &self.url));
        program.logs("worker started", 1).await;
        program
    }

    /// Enqueues a task with this folder as its argument.
    pub async fn enqueue<T>(&self, name: &str) -> Handle<T> {
        self.enqueue_with(name, 5).await
    }

    /// The same with this number of attempts.
    pub async fn enqueue_with<T>(&self, name: &str, max_attempts: u32) -> Handle<T> {
        let payload = serde_json::json!({ "folder": self.folder.path() }).to_string();
        self.send(task(name).payload(payload).max_attempts(max_attempts).build()).await
    }

    /// Enqueues the task `acts`, which ends in the given way.
    pub async fn acts(&self, how: &str) -> Handle<u32> {
        let payload = serde_json::json!({ "folder": self.folder.path(), "how": how }).to_string();
        self.send(task("acts").payload(payload).build()).await
    }

    /// Enqueues a task that ends at once.
    pub async fn quick(&self, n: u64) -> Handle<u64> {
        self.send(task("quick").payload(serde_json::json!({ "n": n }).to_string()).build()).await
    }

    /// The same, but the store may not be available.
    pub async fn try_quick(&self, n: u64) -> Option<Handle<u64>> {
        let task = task("quick").payload(serde_json::json!({ "n": n }).to_string()).build();
        let id = self.client.enqueue_raw(vec![task]).await.ok()?.remove(0).ok()?.id().clone();
        Some(self.client.handle(id))
    }

    /// Enqueues tasks that run for this time, numbered from `first`.
    pub async fn naps(&self, first: u64, count: u64, millis: u64) -> Vec<Handle<u64>> {
        let payload = |n| serde_json::json!({ "folder": self.folder.path(), "n": n, "millis": millis }).to_string();
        let tasks = (first..first + count).map(|n| task("nap").payload(payload(n)).build()).collect();
        let handles = self.client.enqueue_raw(tasks).await.unwrap();
        handles.into_iter().map(|handle| self.client.handle(handle.unwrap().id().clone())).collect()
    }

    /// How often tasks reported this line.
    pub fn count(&self, line: &str) -> usize {
        self.reports().iter().filter(|report| *report == line).count()
    }

    /// Enqueues any task.
    pub async fn send<T>(&self, task: NewTask) -> Handle<T> {
        // The first call may create the tables, on a busy machine.
        let client = self.client.with_limits(ClientLimits::default().enqueue_timeout(3 * TIMEOUT));
        let id: TaskId = client.enqueue_raw(vec![task]).await.unwrap().remove(0).unwrap().id().clone();
        self.client.handle(id)
    }

    /// Waits until a worker has run a task with this delay.
    pub async fn passes(&self, time: Duration) {
        let late = task("quick").payload(r#"{"n":7}"#).delay(time).build();
        assert_eq!(self.send::<u64>(late).await.result(TIMEOUT).await.unwrap(), 7);
    }

    /// The kinds of events of a task, in order.
    pub async fn events(&self, id: &TaskId) -> Vec<EventKind> {
        let queues = vec![id.queue().clone()];
        let after = EventCursor::start();
        let page = self.client.events(EventQuery::new(queues, after).limit(500)).await.unwrap();
        page.events.into_iter().filter(|event| event.task.as_ref() == Some(id)).map(|event| event.kind).collect()
    }

    /// All reports of tasks.
    pub fn reports(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.folder.path().join("reports")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Waits until a task has reported this line.
    pub async fn reported(&self, line: &str) {
        let found = || async { self.reports().iter().any(|report| report == line).then_some(()) };
        eventually(&format!("a task reports {line:?}"), found).await;
    }

    /// Lets slow tasks end.
    pub fn release(&self) {
        std::fs::write(self.folder.path().join("release"), "").unwrap();
    }
}
