//! A test whose store is its own Postgres database.

use std::sync::Mutex;

use dtq_core::internal::lock;
use dtq_core::store::{Result, SearchRange, Store, TaskSearch};

use super::TestApp;
use super::enqueued::CallLog;
use crate::database::statement::block_on;

#[allow(clippy::panic, reason = "a test fails by panicking")]
impl TestApp {
    /// Creates an app whose store is the Postgres database at `url`, to test code that uses
    /// [transactions](crate::database) or dtq's SQL interface. It creates dtq's tables if they are missing. The clock
    /// and everything else work as with [`TestApp::new`].
    ///
    /// Each test needs its own database, on which no worker runs. Assertions and mocks also cover the tasks that
    /// triggers enqueue.
    ///
    /// ```no_run
    /// # use dtq::prelude::*;
    /// # #[dtq::task] async fn welcome(user: u64) {}
    /// # async fn sign_up() {}
    /// # async fn test(url: &str) {
    /// let t = TestApp::postgres(url).await;
    /// t.scope(sign_up()).await;
    /// t.assert_enqueued::<welcome>(|args| args.user == 1);
    /// t.drain().await.assert_all_succeeded();
    /// # }
    /// ```
    ///
    /// # Panics
    /// Panics if the database cannot be used, if it already has tasks, or if a worker runs on it.
    #[cfg(feature = "postgres")]
    pub async fn postgres(url: &str) -> Self {
        use crate::environment::connect::{self, PostgresOptions};

        let app = Self::with_store(|clock| connect::postgres(url, PostgresOptions::default().clock(clock)));
        let workers = app.client.workers().await.unwrap_or_else(|error| panic!("{error}"));
        assert!(
            workers.is_empty(),
            "a worker runs on the test's database, and would take its tasks: give the test its own database"
        );
        let leftovers = app.client.tasks().list(1).await.unwrap_or_else(|error| panic!("{error}"));
        assert!(
            leftovers.is_empty(),
            "the test's database already has tasks: give each run of the test a new database"
        );
        // This declares the tasks, which the SQL interface needs.
        app.scope(async {}).await;
        app
    }

    /// Empties the store if it is in a database, so that another app can use that.
    #[cfg(feature = "test-util")]
    pub(super) async fn clear_tables(&self) {
        let store = self.client.store().clone();
        let cleared =
            tokio::task::spawn_blocking(move || store.schema().map_or(Ok(()), dtq_core::store::ServerSchema::clear))
                .await;
        assert!(matches!(cleared, Ok(Ok(()))), "the test's store could not be emptied: {cleared:?}");
    }

    /// Like [`record_commits`], for an assertion, which is not async.
    #[track_caller]
    pub(super) fn record_commits_now(&self) {
        if let Err(error) = block_on(record_commits(&**self.client.store(), &self.call_log)) {
            panic!("the committed tasks cannot be read: {error}");
        }
    }
}

/// Adds the tasks that transactions have committed to the log, because they do not pass through the test's client.
pub(super) async fn record_commits(store: &dyn Store, call_log: &Mutex<CallLog>) -> Result<()> {
    if store.transactions().is_some() {
        for queue in store.queues().await? {
            let records = store.search(&queue, &TaskSearch::default(), SearchRange::ALL).await?;
            lock(call_log).record_stored(records);
        }
    }
    Ok(())
}
