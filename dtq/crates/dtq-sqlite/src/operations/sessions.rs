//! The login sessions of the dashboard.

use std::time::Duration;

use dtq_core::store::{MAX_SESSIONS, SessionId};
use rusqlite::params;

use crate::errors::JobResult;
use crate::transaction::{Txn, View};

pub(super) fn set(txn: &Txn<'_>, session: &SessionId, ttl: Option<Duration>) -> JobResult<()> {
    let Some(ttl) = ttl else { return end(txn, session) };
    let SessionId { owner, hash } = session;
    txn.conn.execute("DELETE FROM sessions WHERE expires_at <= ?1", [txn.now.as_millis()])?;
    let sql = "DELETE FROM sessions WHERE owner = ?1 AND hash NOT IN
               (SELECT hash FROM sessions WHERE owner = ?1 AND hash <> ?2 ORDER BY expires_at DESC LIMIT ?3)";
    txn.conn.execute(sql, params![owner, hash, MAX_SESSIONS as i64 - 1])?;
    let sql = "INSERT INTO sessions (owner, hash, expires_at) VALUES (?1, ?2, ?3)";
    txn.conn.execute(sql, params![owner, hash, txn.now.plus(ttl).as_millis()])
}

pub(super) fn exists(view: &View<'_>, session: &SessionId) -> JobResult<bool> {
    let sql = "SELECT 1 FROM sessions WHERE owner = ?1 AND hash = ?2 AND expires_at > ?3";
    view.conn.exists(sql, params![session.owner, session.hash, view.now.as_millis()])
}

fn end(txn: &Txn<'_>, session: &SessionId) -> JobResult<()> {
    let sql = "DELETE FROM sessions WHERE owner = ?1 AND hash = ?2";
    txn.conn.execute(sql, [&session.owner, &session.hash])
}
