//! The login sessions of the dashboard. They are in the store so that all servers share them.

use std::time::Duration;

use async_trait::async_trait;

use super::errors::Result;

/// The maximum number of sessions of one owner.
pub const MAX_SESSIONS: usize = 100;

/// The operations that start, check and end sessions.
#[async_trait]
pub trait SessionStore: Send + Sync {
    /// Stores a session that expires after `ttl`. If its owner then has more than [`MAX_SESSIONS`], ends the others
    /// that expire first. A Redis server without free memory accepts this call, so that an operator can log in and free
    /// some.
    ///
    /// `None` ends the session, if there is one.
    async fn set_session(&self, session: &SessionId, ttl: Option<Duration>) -> Result<()>;

    /// Returns true if a session has started, and has neither ended nor expired.
    async fn has_session(&self, session: &SessionId) -> Result<bool>;
}

/// Identifies a session in the store. Neither part is a credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionId {
    /// Identifies the API key that was used to log in.
    pub owner: String,
    /// A hash of the session's token.
    pub hash: String,
}
