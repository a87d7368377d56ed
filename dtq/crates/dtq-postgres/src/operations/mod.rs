//! Converts the calls of the store contract to JSON, and reads their replies.

mod actions;
mod admin;
mod claim;
mod enqueue;
mod limits;
mod outbox;
mod records;
mod schedules;
mod settle;
mod tasks;
mod telemetry;
pub(crate) mod transactions;
mod wait;
mod workers;
mod workflows;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dtq_core::store::{
    Result, ServerSchema, SessionId, SessionStore, Store, StoreInfo, StoreLocation, StoreWarning, TransactionStore,
};
use dtq_core::types::Timestamp;
use serde::Deserialize;

use crate::PostgresStore;
use crate::json::{Time, millis, object};

const SETTINGS: [&str; 4] = ["fsync", "synchronous_commit", "synchronous_standby_names", "max_connections"];

#[derive(Deserialize)]
struct Warning {
    message: String,
    remedy: String,
}

#[derive(Deserialize)]
struct Server {
    now: Time,
    version: String,
    /// The values of [`SETTINGS`].
    settings: Vec<String>,
    size_bytes: u64,
}

#[async_trait]
impl Store for PostgresStore {
    fn location(&self) -> &StoreLocation {
        &self.location
    }

    async fn probe(&self) -> Result<Vec<StoreWarning>> {
        // A worker has one more connection, for notifications.
        let request = object! { "connections": self.target.options.pool_size + 1 };
        let warnings: Vec<Warning> = self.call("probe", request).send().await?;
        Ok(warnings.into_iter().map(|Warning { message, remedy }| StoreWarning::new(message, remedy)).collect())
    }

    async fn describe(&self) -> Result<StoreInfo> {
        let Server { now, version, settings, size_bytes } = self.call("describe", SETTINGS).send().await?;
        let mut settings = Vec::from_iter(SETTINGS.into_iter().zip(settings).filter(|(_, value)| !value.is_empty()));
        settings.push(("size_bytes", size_bytes.to_string()));
        Ok(StoreInfo { product: "Postgres", version, now: now.into(), settings })
    }

    async fn now(&self) -> Result<Timestamp> {
        Ok(self.call("now", ()).send::<Time>().await?.into())
    }

    fn schema(&self) -> Option<&dyn ServerSchema> {
        Some(self)
    }

    fn transactions(&self) -> Option<&dyn TransactionStore> {
        Some(self)
    }

    async fn dedicated(&self) -> Result<Arc<dyn Store>> {
        // All I/O already runs on the store's own thread.
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait]
impl SessionStore for PostgresStore {
    async fn set_session(&self, session: &SessionId, ttl: Option<Duration>) -> Result<()> {
        self.call("set_session", object! { "owner": session.owner, "hash": session.hash, "ttl_ms": ttl.map(millis) })
            .send()
            .await
    }

    async fn has_session(&self, session: &SessionId) -> Result<bool> {
        self.call("has_session", object! { "owner": session.owner, "hash": session.hash }).send().await
    }
}
