//! Relays the application's outbox, in a test.

use std::panic::Location;
use std::sync::atomic::Ordering;

use dtq_core::internal::lock;
use dtq_core::store::outbox_sql::{Dialect, qualify};

use super::TestApp;
use super::drain::Caller;
use crate::outbox::{Database, DatabaseFuture, relay_for_test};

const NO_OUTBOX: &str = "the test has no outbox: call `t.outbox(pool.clone()).await` first";

/// Finds the schema of the table `$1` in the search path, or else those of all built-in outboxes.
const FIND_SCHEMAS: &str = "SELECT relnamespace::regnamespace::text FROM pg_class AS own WHERE relname = $1::text
    AND coalesce(oid = to_regclass($1::text), relnamespace IN (SELECT relnamespace FROM pg_class WHERE relname = 'claim_states'))";

/// A pool whose outbox may be outside of its search path.
struct InSchema<D>(D, String);

#[diagnostic::do_not_recommend]
impl<M, D: Database<M>> Database<M> for InSchema<D> {
    fn dialect(&self) -> Dialect {
        Dialect::Postgres
    }

    fn query(&self, sql: &'static str, parameter: String) -> DatabaseFuture<'_, Vec<String>> {
        self.0.query(qualify(sql, &self.1), parameter)
    }
}

#[allow(clippy::panic, reason = "a test fails by panicking")]
impl TestApp {
    /// Gives the test the [outbox](crate::outbox) of a database: your own tables, or else those of a Postgres store in it. Call this
    /// before the first `in_transaction`. The tasks still go to the test's in-memory store.
    ///
    /// Each test needs its own database, on which no worker runs.
    ///
    /// # Panics
    /// Panics if a Postgres database cannot be reached, has no outbox, or has several stores and none is in its search path.
    pub async fn outbox<M: 'static>(&self, pool: impl Database<M>) -> &Self {
        if pool.dialect() != Dialect::Postgres {
            lock(&self.app).outbox(pool);
            return self;
        }
        let schema = match pool.query(FIND_SCHEMAS, "dtq_outbox".into()).await.as_deref() {
            Ok([schema]) => schema.clone(),
            Ok([]) => panic!(
                "the test's database has no outbox: call `Client::migrate` for it, or add the output of `migrate --print` to its \
                 migrations, or that of `outbox schema postgres` if your store is elsewhere"
            ),
            Ok(schemas) => panic!("the test's database has several stores: add one of {schemas:?} to its search_path"),
            Err(error) => panic!("cannot find the test's outbox: {error}"),
        };
        let first = self.client.outbox_schema().get_or_init(|| schema.clone());
        assert!(*first == schema, "the test already has an outbox in the schema {first}");
        lock(&self.app).outbox(InSchema(pool, schema));
        self
    }

    /// Enqueues the committed rows of the [outbox](crate::outbox) without running any task.
    ///
    /// After enqueuing in a transaction, call this before assertions such as [`TestApp::assert_enqueued`], which
    /// otherwise panic. [`TestApp::drain`] and [`TestApp::advance`] relay automatically.
    ///
    /// The outbox comes from [`TestApp::outbox`], or from the [set-up function](TestApp::setup).
    /// Rows count as just inserted, and are deleted at once.
    ///
    /// # Panics
    /// Panics if the test has no outbox, if a row cannot be applied, or if the database fails.
    #[track_caller]
    pub fn relay(&self) -> impl Future<Output = ()> + '_ {
        let caller = Location::caller();
        async move {
            assert!(!self.app().outboxes().is_empty(), "{caller}: {NO_OUTBOX}");
            assert_no_row_fails(&self.relay_outboxes(caller).await, caller);
        }
    }

    /// Relays all outboxes, and returns the errors of the rows that are left.
    pub(super) fn relay_outboxes(&self, caller: Caller) -> impl Future<Output = Vec<String>> + Send + use<> {
        let outboxes = self.app().outboxes();
        let needs_relay = self.needs_relay.swap(false, Ordering::Relaxed);
        assert!(
            !(needs_relay && outboxes.is_empty()),
            "{caller}: a task was enqueued in a transaction, but {NO_OUTBOX}"
        );

        let registry = (!outboxes.is_empty()).then(|| self.registry(caller));
        let client = self.client.clone();
        let call_log = self.call_log.clone();
        async move {
            let mut errors = Vec::new();
            let Some(registry) = registry else { return errors };
            for outbox in outboxes {
                let relayed =
                    relay_for_test(&outbox, &client, &registry, |task, outcome| lock(&call_log).record(task, outcome));
                errors.extend(relayed.await.unwrap_or_else(|error| panic!("{caller}: {error}")));
            }
            errors
        }
    }

    /// Fails if calls may still be in the outbox, where no assertion sees them.
    #[track_caller]
    pub(super) fn assert_relayed(&self) {
        let remedy = "call `t.relay().await` after its commit or rollback, and before this assertion";
        assert!(!self.needs_relay.load(Ordering::Relaxed), "a task was enqueued in a transaction: {remedy}");
    }
}

pub(super) fn assert_no_row_fails(errors: &[String], caller: Caller) {
    assert!(errors.is_empty(), "{caller}: outbox rows cannot be applied:\n  {}", errors.join("\n  "));
}
