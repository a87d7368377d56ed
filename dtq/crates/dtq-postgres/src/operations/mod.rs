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
mod unsupported;
mod wait;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dtq_core::store::{Result, SessionId, SessionStore, Store, StoreInfo, StoreLocation, StoreWarning};
use dtq_core::types::Timestamp;
use serde::Deserialize;

use crate::PostgresStore;
use crate::json::{Time, millis, object};

#[derive(Deserialize)]
struct Server {
    now: Time,
    version: String,
    fsync: String,
    synchronous_commit: String,
}

#[async_trait]
impl Store for PostgresStore {
    fn location(&self) -> &StoreLocation {
        &self.location
    }

    async fn probe(&self) -> Result<Vec<StoreWarning>> {
        let unsafe_settings = self.describe().await?.settings.into_iter().filter(|(_, value)| value == "off");
        let warn = |(name, _)| {
            StoreWarning::new(format!("{name} is off, so a crash of the server can lose accepted tasks: turn it on"))
        };
        Ok(unsafe_settings.map(warn).collect())
    }

    async fn describe(&self) -> Result<StoreInfo> {
        let Server { now, version, fsync, synchronous_commit } = self.call("describe", ()).send().await?;
        let settings = vec![("fsync", fsync), ("synchronous_commit", synchronous_commit)];
        Ok(StoreInfo { product: "Postgres", version, now: now.into(), settings })
    }

    async fn now(&self) -> Result<Timestamp> {
        Ok(self.describe().await?.now)
    }

    async fn dedicated(&self) -> Result<Arc<dyn Store>> {
        Ok(Arc::new(Self::with_new_pool(Arc::clone(&self.target), Arc::clone(&self.notifications))?))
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
