//! Reads the progress and the logs of watched tasks. All watchers of a queue share one call, so the load on the store
//! does not grow with their number.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::{ReportQuery, Reported, Result, Store};
use dtq_core::types::QueueName;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};

/// How long a round collects queries before it calls the store.
const INTERVAL: Duration = Duration::from_millis(200);

/// The maximum number of queries in one call.
const MAX_QUERIES: usize = 1024;

type Replies = Arc<HashMap<ReportQuery, Reported>>;

/// How much of a log a query may return. Large ones have their own rounds, so that they delay no live updates.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Backlog {
    Small,
    Large,
}

/// The queries of one queue that are answered together. The watchers that wait for a round drive it and own it.
struct Round {
    /// `None` once the round accepts no more.
    queries: Arc<Mutex<Option<HashSet<ReportQuery>>>>,
    replies: WeakShared<BoxFuture<'static, Result<Replies>>>,
}

pub(super) struct ReportReader {
    store: Arc<dyn Store>,
    latest_rounds: Mutex<HashMap<(QueueName, Backlog), Round>>,
}

impl ReportReader {
    pub(super) fn new(store: Arc<dyn Store>) -> Self {
        Self { store, latest_rounds: Mutex::default() }
    }

    /// Waits for the next round, and returns its reply to a query.
    pub(super) async fn read(&self, query: ReportQuery, backlog: Backlog) -> Result<Reported> {
        let replies = self.join_round(query.clone(), backlog).await?;
        Ok(replies.get(&query).cloned().unwrap_or_default())
    }

    fn join_round(&self, query: ReportQuery, backlog: Backlog) -> Shared<BoxFuture<'static, Result<Replies>>> {
        let mut rounds = lock(&self.latest_rounds);
        let queue = query.id.queue().clone();
        if let Some(round) = rounds.get(&(queue.clone(), backlog))
            && let Some(replies) = round.replies.upgrade()
            && let Some(queries) = &mut *lock(&round.queries)
        {
            queries.insert(query);
            return replies;
        }
        let queries = Arc::new(Mutex::new(Some(HashSet::from([query]))));
        let replies = run_round(self.store.clone(), queue.clone(), queries.clone()).boxed().shared();
        rounds.extend(replies.downgrade().map(|replies| ((queue, backlog), Round { queries, replies })));
        replies
    }
}

async fn run_round(
    store: Arc<dyn Store>,
    queue: QueueName,
    queries: Arc<Mutex<Option<HashSet<ReportQuery>>>>,
) -> Result<Replies> {
    tokio::time::sleep(INTERVAL).await;
    let mut unanswered = Vec::from_iter(lock(&queries).take().unwrap_or_default());
    let mut replies = HashMap::new();
    while !unanswered.is_empty() {
        let answers = store.read_reports(&queue, unanswered.iter().take(MAX_QUERIES).cloned().collect()).await?;
        replies.extend(unanswered.drain(..answers.len()).zip(answers));
    }
    Ok(Arc::new(replies))
}
