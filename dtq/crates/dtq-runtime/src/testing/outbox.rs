//! Relays the application's outbox, in a test.

use std::sync::atomic::Ordering;

use dtq_core::internal::lock;

use super::TestApp;
use super::drain::Caller;

const NO_OUTBOX: &str = "the test has no outbox: call `t.outbox(pool.clone())` first";

#[cfg(feature = "outbox")]
impl TestApp {
    /// Gives the test the [outbox](crate::outbox) of a database, like [`App::outbox`](crate::App::outbox). Each test
    /// needs its own.
    pub fn outbox<M: 'static>(&self, pool: impl crate::outbox::Database<M>) -> &Self {
        lock(&self.app).outbox(pool);
        self
    }

    /// Enqueues the committed rows of the [outbox](crate::outbox) without running any task.
    ///
    /// After a call of `via_outbox`, call this before assertions such as [`TestApp::assert_enqueued`], which
    /// otherwise panic. [`TestApp::drain`] and [`TestApp::advance`] relay automatically.
    ///
    /// The outbox comes from [`TestApp::outbox`], or from the [set-up function](TestApp::setup).
    /// Rows count as just inserted, and are deleted at once.
    ///
    /// # Panics
    /// Panics if the test has no outbox, if a row cannot be applied, or if the database fails.
    #[track_caller]
    pub fn relay(&self) -> impl Future<Output = ()> + '_ {
        let caller = std::panic::Location::caller();
        async move {
            assert!(!self.app().outboxes().is_empty(), "{caller}: {NO_OUTBOX}");
            assert_no_row_fails(&self.relay_outboxes(caller).await, caller);
        }
    }
}

#[allow(clippy::panic, reason = "a test fails by panicking")]
impl TestApp {
    /// Relays all outboxes, and returns the errors of the rows that are left.
    pub(super) fn relay_outboxes(&self, caller: Caller) -> impl Future<Output = Vec<String>> + Send + use<> {
        let outboxes = self.app().outboxes();
        let needs_relay = self.needs_relay.swap(false, Ordering::Relaxed);
        assert!(
            !(needs_relay && outboxes.is_empty()),
            "{caller}: a task was enqueued in a transaction, but {NO_OUTBOX}"
        );

        let registry = if outboxes.is_empty() { None } else { Some(self.registry(caller)) };
        let client = self.client.clone();
        let call_log = self.call_log.clone();
        async move {
            let mut errors = Vec::new();
            let Some(registry) = registry else { return errors };
            for outbox in outboxes {
                let relayed =
                    outbox.relay_for_test(&client, &registry, |task, outcome| lock(&call_log).record(task, outcome));
                errors.extend(relayed.await.unwrap_or_else(|error| panic!("{caller}: {error}")));
            }
            errors
        }
    }

    /// Prepares an assertion on the calls. Fails if some may still be in the outbox, where no assertion sees them.
    #[track_caller]
    pub(super) fn update_call_log(&self) {
        self.record_commits_now();
        let remedy = "call `t.relay().await` after its commit or rollback, and before this assertion";
        assert!(!self.needs_relay.load(Ordering::Relaxed), "a task was enqueued in a transaction: {remedy}");
    }
}

pub(super) fn assert_no_row_fails(errors: &[String], caller: Caller) {
    assert!(errors.is_empty(), "{caller}: outbox rows cannot be applied:\n  {}", errors.join("\n  "));
}
