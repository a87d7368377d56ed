//! The login sessions of the dashboard.

use std::time::Duration;

use dtq_core::store::{MAX_SESSIONS, Result, SessionId};
use redis::{Cmd, Value};

use crate::library::{Function, LIBRARY};
use crate::{RedisStore, task_format};

pub(super) async fn start(store: &RedisStore, session: &SessionId, ttl: Duration) -> Result<()> {
    let mut call = call(store, &LIBRARY.start_session, session);
    call.arg(task_format::millis(ttl)).arg(MAX_SESSIONS);
    store.router.call("start_session", &LIBRARY.start_session, &call).await.map(drop)
}

pub(super) async fn exists(store: &RedisStore, session: &SessionId) -> Result<bool> {
    let call = call(store, &LIBRARY.has_session, session);
    Ok(matches!(store.router.call("has_session", &LIBRARY.has_session, &call).await?, Value::Int(1)))
}

pub(super) async fn end(store: &RedisStore, session: &SessionId) -> Result<()> {
    let call = call(store, &LIBRARY.end_session, session);
    store.router.call("end_session", &LIBRARY.end_session, &call).await.map(drop)
}

fn call(store: &RedisStore, function: &Function, session: &SessionId) -> Cmd {
    let mut call = function.call(&store.keys.fleet());
    call.arg(&session.owner).arg(&session.hash);
    call
}
