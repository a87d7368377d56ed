//! The tasks that bring the registry's storage up to date.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use dtq::prelude::*;
use dtq::{QueueDef, TaskPolicy};
use tokio::sync::Mutex;

/// The index is a Git repository, so only one task may write to it at a time.
const INDEX: QueueDef = dtq::queue!(name = "index", concurrency = 1);

/// For work that must get done, however long the storage is down.
const PATIENT: TaskPolicy =
    dtq::policy!(max_attempts = "unlimited", backoff = exponential(cap = "15m"), timeout = "1m");

pub(crate) async fn publish(package: &str, version: &str) -> Result<(), EnqueueError> {
    update_index::enqueue(package.into(), version.into()).await?;
    render_readme::enqueue(package.into()).await?;
    Ok(())
}

/// If a package is published again before this runs, only the latest version is written.
#[dtq::task(policy = PATIENT, queue = INDEX, unique = "{package}")]
async fn update_index(#[state] storage: &Storage, package: String, version: String) -> io::Result<()> {
    storage.write(format!("index/{package}"), version).await
}

#[dtq::task(policy = PATIENT, priority = 2, unique)]
async fn render_readme(#[state] storage: &Storage, package: String) -> io::Result<()> {
    storage.write(format!("readme/{package}"), format!("<h1>{package}</h1>")).await
}

/// Stands in for a remote storage service.
#[derive(Default)]
pub(crate) struct Storage {
    is_down: AtomicBool,
    files: Mutex<BTreeMap<String, String>>,
}

impl Storage {
    async fn write(&self, path: String, content: String) -> io::Result<()> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err(io::Error::other("HTTP 503"));
        }
        tracing::info!(path, content, "file written");
        self.files.lock().await.insert(path, content);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[dtq::test]
    async fn an_outage_of_six_hours_needs_no_operator(t: &TestApp) {
        let storage = Arc::new(Storage { is_down: true.into(), ..Storage::default() });
        t.state(storage.clone());
        for patch in 1..=36 {
            publish("serde", &format!("1.0.{patch}")).await.unwrap();
            let _failed = t.drain().await;
            t.advance("10m").await;
        }
        let index = t.client().queue(INDEX.name);
        assert_eq!(index.stats().await.unwrap().unfinished(), 1);
        assert_eq!(index.limits().await.unwrap().concurrency, Some(1));
        assert_eq!(index.failing_for().await.unwrap().map(|time| time.as_secs() / 3600), Some(6));

        storage.is_down.store(false, Ordering::Relaxed);
        t.run_to_end().await.assert_all_succeeded().assert_ran::<update_index>(1);
        assert_eq!(storage.files.lock().await["index/serde"], "1.0.36");
    }
}
