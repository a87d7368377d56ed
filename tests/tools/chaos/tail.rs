//! Reads the events during the run, without a proxy.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dtq::types::event::{Event, EventCursor, EventKind};
use dtq::types::{QueueName, TaskId, Timestamp};
use dtq::{Client, EventQuery};
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The results of reading the events.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    /// Duplicate entries and settlements with old leases.
    pub(crate) absorbed: u64,
    /// Reclaimed attempts.
    pub(crate) reclaimed: u64,
    /// The number of final events of each task.
    pub(crate) ends: HashMap<TaskId, u32>,
    /// The time of the latest start of each task.
    pub(crate) starts: HashMap<TaskId, Timestamp>,
}

/// A reader of events.
pub(crate) struct Tail {
    last: Arc<AtomicBool>,
    reader: JoinHandle<Observed>,
}

impl Tail {
    pub(crate) fn start(client: Client, queues: Vec<QueueName>) -> Self {
        let last = Arc::new(AtomicBool::new(false));
        let reader = tokio::spawn(read(client, queues, last.clone()));
        Self { last, reader }
    }

    /// Reads the remaining events. No new ones may be written any more.
    pub(crate) async fn finish(self) -> anyhow::Result<Observed> {
        self.last.store(true, Ordering::Release);
        Ok(tokio::time::timeout(Duration::from_secs(30), self.reader).await??)
    }
}

async fn read(client: Client, queues: Vec<QueueName>, last: Arc<AtomicBool>) -> Observed {
    let mut observed = Observed::default();
    let mut after = EventCursor::start();
    loop {
        let finish = last.load(Ordering::Acquire);
        let wait = Duration::from_millis(200);
        let query = EventQuery::new(queues.clone(), after.clone()).wait(wait);
        match client.events(query).await {
            Ok(page) => {
                if finish && page.events.is_empty() {
                    return observed;
                }
                page.events.into_iter().for_each(|event| observed.note(event));
                after = page.next;
            }
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}

impl Observed {
    fn note(&mut self, event: Event) {
        match event.kind {
            EventKind::DuplicateAbsorbed => self.absorbed += 1,
            EventKind::Reclaimed => self.reclaimed += 1,
            EventKind::Started => self.starts.extend(event.task.map(|task| (task, event.at))),
            kind if kind.is_terminal() => {
                if let Some(task) = event.task {
                    *self.ends.entry(task).or_default() += 1;
                }
            }
            _ => {}
        }
    }
}
