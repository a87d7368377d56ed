//! The Postgres engine. docs/internals/postgres.md explains its design.

mod datum;
mod dialect;
pub(crate) mod errors;
#[cfg(feature = "sqlite")]
mod import;
mod migration;
mod notifications;
mod outbox;
mod pipeline;
mod pool;
mod probe;
mod runner;
mod schema;
mod session;
mod shadowing;
mod stalls;
mod statement;
mod tokens;
mod url;
mod wire;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dtq_core::store::{BuiltInOutbox, Result, ServerSchema, StoreInfo, StoreWarning};
use dtq_postgres::{PostgresOptions, connection};
use pool::Pool;
use tokio::sync::{OnceCell, watch};
use url::Target;

use crate::SqlStore;
use crate::engine::Engine;
use crate::engine::job::Job;
use crate::engine::transaction::{Shared, View};
use crate::errors::{JobResult, unusable};

struct Postgres {
    pool: Arc<Pool>,
    /// Keeps the listener running. It starts with the first call that waits.
    listener: OnceLock<watch::Sender<()>>,
    /// Set once a call in a transaction of the application has made sure that the tables exist.
    outbox_prepared: OnceCell<()>,
}

impl SqlStore {
    /// Creates a store in the Postgres database at `url`. It connects on its first call, and then creates missing tables.
    ///
    /// # Errors
    /// Returns `Unusable` if the URL or an option is invalid, or a certificate cannot be read.
    pub fn postgres(url: &str, options: PostgresOptions) -> Result<Self> {
        connection::url::Target::new(url, options).map(Self::at).map_err(|problem| unusable("that URL", problem))
    }

    /// Like [`postgres`](Self::postgres), for a URL that has been parsed.
    pub fn at(target: connection::url::Target) -> Self {
        let address = target.address();
        let shared = Arc::new(Shared::new(target.options.event_log_size, target.options.clock.clone()));
        let engine = Postgres {
            pool: Arc::new(Pool::new(Target(target), Arc::clone(&shared))),
            listener: OnceLock::new(),
            outbox_prepared: OnceCell::new(),
        };
        Self::new(address.as_str().into(), address, shared, engine)
    }
}

impl Engine for Postgres {
    fn submit(&self, job: Job) {
        self.pool.submit(job);
    }

    fn watch(&self) -> Option<Duration> {
        self.listener.get_or_init(|| notifications::start_listener(Arc::clone(&self.pool)));
        (!self.pool.notifier.is_listening()).then_some(self.pool.target.options.poll_interval)
    }

    fn probe(&self, view: &View<'_>) -> JobResult<Vec<StoreWarning>> {
        probe::warnings(view.conn, &self.pool.target)
    }

    fn describe(&self, view: &View<'_>) -> JobResult<StoreInfo> {
        probe::describe(view, &self.pool.target)
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn schema(&self) -> Option<&dyn ServerSchema> {
        Some(&*self.pool.target)
    }

    fn built_in_outbox(self: Arc<Self>) -> Option<Arc<dyn BuiltInOutbox>> {
        if self.pool.target.options.separate_outbox { None } else { Some(self) }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.pool.close();
    }
}
