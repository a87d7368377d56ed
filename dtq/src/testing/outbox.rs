//! Relays the application's outbox, in a test.

use std::panic::Location;

use super::TestApp;
use super::drain::Caller;
use crate::outbox::relay_for_test;

#[allow(clippy::panic, reason = "a test fails by it")]
impl TestApp {
    /// Enqueues the committed rows of the [outbox](crate::outbox), and runs no task. Call it before [`TestApp::assert_enqueued`].
    /// [`TestApp::drain`] relays by itself.
    ///
    /// The outbox comes from [`App::outbox`](crate::App::outbox) in [`TestApp::setup`]. Each test needs its own database or schema.
    /// Rows count as just inserted, and are deleted at once.
    ///
    /// # Panics
    /// Panics if the test has no outbox, if a row cannot be applied, or if the database fails.
    #[track_caller]
    pub fn relay(&self) -> impl Future<Output = ()> + '_ {
        let caller = Location::caller();
        async move {
            if self.app().outboxes().is_empty() {
                panic!(
                    "{caller}: the test has no outbox: call `t.setup(|app| {{ app.outbox(pool.clone()); }})` before"
                );
            }
            assert_no_row_fails(&self.relay_outboxes(caller).await, caller);
        }
    }

    /// Relays all outboxes, and returns the errors of the rows that are left.
    pub(super) async fn relay_outboxes(&self, caller: Caller) -> Vec<String> {
        let outboxes = self.app().outboxes();
        let mut errors = Vec::new();
        for outbox in outboxes {
            let registry = self.registry(caller);
            let relayed =
                relay_for_test(&outbox, &self.client, &registry, |task, outcome| self.call_log().record(task, outcome));
            errors.extend(relayed.await.unwrap_or_else(|error| panic!("{caller}: {error}")));
        }
        errors
    }
}

pub(super) fn assert_no_row_fails(errors: &[String], caller: Caller) {
    assert!(errors.is_empty(), "{caller}: rows of the outbox cannot be applied:\n  {}", errors.join("\n  "));
}
