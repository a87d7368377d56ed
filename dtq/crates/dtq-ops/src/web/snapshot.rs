//! What the server has read recently. Visitors share it, so that the load of the store does not grow with their number.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtq_core::internal::lock;
use dtq_core::store::StoreError;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::Site;
use crate::common::overview::{CheckDepth, Overview};
use crate::diagnostics::checks;
use crate::diagnostics::failures::Failures;
use crate::diagnostics::finding::{Finding, Level};

/// How long a value is used.
const CACHE_TTL: Duration = Duration::from_secs(2);

/// The same for the failing tasks, which cost the store more to read.
pub(super) const FAILURES_TTL: Duration = Duration::from_secs(10);

/// The state of the store, and its problems.
pub(super) struct Snapshot {
    pub(super) overview: Arc<Overview>,
    pub(super) failures: Arc<Failures>,
    /// The most urgent first.
    pub(super) findings: Vec<Finding>,
}

impl Snapshot {
    /// Returns the findings for which a person must act.
    pub(super) fn problems(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.level == Level::Problem)
    }
}

impl Site {
    /// Returns a state that is at most two seconds old.
    pub(super) async fn overview(&self) -> Result<Arc<Overview>, StoreError> {
        let read = async { Overview::read(&self.client, CheckDepth::Light).await.map(Arc::new) };
        self.overviews.get((), Box::pin(read)).await
    }

    /// Returns what has recently been failing.
    pub(super) async fn failures(&self, overview: &Overview) -> Result<Arc<Failures>, StoreError> {
        let read = async { Failures::read(&self.client, overview).await.map(Arc::new) };
        self.failures.get((), Box::pin(read)).await
    }

    /// Returns a recent state with its problems.
    pub(super) async fn snapshot(&self) -> Result<Arc<Snapshot>, StoreError> {
        let read = async {
            let overview = self.overview().await?;
            let failures = self.failures(&overview).await?;
            let findings = checks::find(&self.client, &overview, &failures).await?;
            Ok(Arc::new(Snapshot { overview, failures, findings }))
        };
        self.snapshots.get((), Box::pin(read)).await
    }
}

/// A value and when it was read. The cell is empty during the read.
type Entry<V> = Arc<OnceCell<(Instant, V)>>;

/// Keeps values for a few seconds. Callers with the same key wait for one read.
pub(super) struct Cache<K, V> {
    entries: Mutex<HashMap<K, Entry<V>>>,
    ttl: Duration,
}

impl<K, V> Cache<K, V> {
    pub(super) fn with_ttl(ttl: Duration) -> Self {
        Self { entries: Mutex::default(), ttl }
    }
}

impl<K, V> Default for Cache<K, V> {
    fn default() -> Self {
        Self::with_ttl(CACHE_TTL)
    }
}

impl<K: Eq + Hash, V: Clone> Cache<K, V> {
    pub(super) async fn get(&self, key: K, read: impl Future<Output = V>) -> V {
        let entry = {
            let mut entries = lock(&self.entries);
            entries.retain(|_, entry| match entry.get() {
                Some((read_at, _)) => read_at.elapsed() < self.ttl,
                // An empty cell stays only while a caller is still reading its value.
                None => Arc::strong_count(entry) > 1,
            });
            entries.entry(key).or_default().clone()
        };
        let timed = async {
            let value = read.await;
            (Instant::now(), value)
        };
        entry.get_or_init(|| timed).await.1.clone()
    }

    /// Drops all values, so that the next caller sees a change.
    pub(super) fn clear(&self) {
        lock(&self.entries).clear();
    }
}
