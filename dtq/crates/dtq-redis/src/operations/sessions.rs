//! The login sessions of the dashboard.

use std::time::Duration;

use dtq_core::store::{MAX_SESSIONS, Result, SessionId};
use serde_json::json;

use crate::RedisStore;
use crate::library::LIBRARY;
use crate::task_format::millis;

pub(super) async fn set(
    store: &RedisStore,
    SessionId { owner, hash }: &SessionId,
    ttl: Option<Duration>,
) -> Result<()> {
    let fields = json!({ "owner": owner, "hash": hash, "ttl": ttl.map(millis), "max_sessions": MAX_SESSIONS });
    store.fleet_request(&LIBRARY.set_session).with(fields).send(&store.router).await.map(drop)
}

pub(super) async fn exists(store: &RedisStore, SessionId { owner, hash }: &SessionId) -> Result<bool> {
    let request = store.fleet_request(&LIBRARY.has_session).with(json!({ "owner": owner, "hash": hash }));
    Ok(request.send(&store.router).await?.fields().flag("is_valid"))
}
