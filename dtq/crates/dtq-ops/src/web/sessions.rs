//! The login sessions of the dashboard.
//!
//! A browser's cookie is `OWNER.TOKEN`: an id of the API key, and a random token. The store has a hash of the token, so
//! every server recognizes the session, and logging out ends it on all of them. Neither the cookie nor the store
//! reveals the key, and neither the store nor the settings reveal a cookie. The role always comes from the server's
//! current keys, so removing a key ends its sessions.

use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::COOKIE;
use axum::http::request::Parts;
use dtq_core::store::{SessionId, StoreError};

use super::access::{Key, hash, protect_connection, random_token};
use super::{Access, Site};

/// The name of the cookie.
pub(super) const SESSION_COOKIE: &str = "dtq_session";

/// How long a session lasts.
pub(super) const LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// How often an open stream checks its session.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl Site {
    /// Starts a session for a key, and returns the value of its cookie.
    pub(super) async fn start_session(&self, key: &Key) -> Result<String, StoreError> {
        let token = random_token();
        let session = session_id(key, &token);
        self.client.store().set_session(&session, Some(LIFETIME)).await?;
        Ok(format!("{}.{token}", session.owner))
    }

    /// Returns the access of a request's session, or `None` if it has no current one.
    pub(super) async fn session_access(&self, request: &Parts) -> Result<Option<Access>, StoreError> {
        let Some((key, session)) = self.presented_session(&request.headers) else { return Ok(None) };
        if !self.client.store().has_session(&session).await? {
            return Ok(None);
        }
        protect_connection(request);
        Ok(Some(key.access.clone()))
    }

    /// Waits until the session of a request has ended, or cannot be checked. Without a session, it waits forever.
    pub(super) async fn session_end(&self, headers: &HeaderMap) {
        let Some((_, session)) = self.presented_session(headers) else { return std::future::pending().await };
        while self.client.store().has_session(&session).await.unwrap_or(false) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Ends the session of a request, if it has one.
    pub(super) async fn end_session(&self, headers: &HeaderMap) -> Result<(), StoreError> {
        let Some((_, session)) = self.presented_session(headers) else { return Ok(()) };
        self.client.store().set_session(&session, None).await
    }

    /// Returns the session that a request claims to have, with its key.
    fn presented_session(&self, headers: &HeaderMap) -> Option<(&Key, SessionId)> {
        let lines = headers.get_all(COOKIE).iter().filter_map(|line| str::from_utf8(line.as_bytes()).ok());
        let cookies = lines.flat_map(|line| line.split(';'));
        // A browser also sends the cookies of other dashboards on the same host, whose keys may differ.
        cookies.filter_map(|cookie| cookie.trim().strip_prefix(SESSION_COOKIE)?.strip_prefix('=')).find_map(|value| {
            let (owner, token) = value.split_once('.')?;
            let key = self.authenticator.keys().iter().find(|key| owner_id(key) == owner)?;
            Some((key, session_id(key, token)))
        })
    }
}

fn owner_id(key: &Key) -> String {
    hash(&format!("owner:{}", key.hash))[..32].to_owned()
}

/// The hash includes that of the key, so write access to the store is not enough to forge a session.
fn session_id(key: &Key, token: &str) -> SessionId {
    SessionId { owner: owner_id(key), hash: hash(&format!("session:{token}:{}", key.hash)) }
}
