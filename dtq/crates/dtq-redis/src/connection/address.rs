//! A server's address: how to connect, and a text without secrets.

use std::sync::Arc;
use std::{fmt, io};

use dtq_core::store::StoreError;
use dtq_core::store::credentials::{self, CredentialsProvider};
use redis::{ConnectionAddr, ConnectionInfo, ProtocolVersion, RedisConnectionInfo};

use super::tls::Tls;

/// A host name or an IP address, and a port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) port: u16,
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, port } = self;
        if name.contains(':') { write!(f, "[{name}]:{port}") } else { write!(f, "{name}:{port}") }
    }
}

/// A server's address. Its text is safe to show.
#[derive(Clone)]
pub(crate) struct Address {
    shown: Arc<str>,
    info: ConnectionInfo,
    /// Replaces the password of `info` for each connection.
    credentials: Option<CredentialsProvider>,
    tls: Option<Tls>,
    is_node: bool,
}

impl Address {
    pub(crate) fn new(shown: &str, info: ConnectionInfo, tls: Option<Tls>) -> Self {
        Self { shown: shown.into(), info, credentials: None, tls, is_node: false }
    }

    /// Returns the address of another server with the same login, TLS settings and text.
    pub(crate) fn at(&self, host: &Host) -> Self {
        Self { info: self.info.clone().set_addr(ConnectionAddr::Tcp(host.name.clone(), host.port)), ..self.clone() }
    }

    /// Returns the address of a node of this cluster. Its text names the node, and `StoreError::node` reads it.
    pub(crate) fn node(&self, host: &Host) -> Self {
        Self { shown: format!("{self} (node {host})").into(), is_node: true, ..self.at(host) }
    }

    /// Returns true if the store uses this server as a node of a cluster.
    pub(crate) fn is_node(&self) -> bool {
        self.is_node
    }

    pub(crate) fn with_login(self, login: RedisConnectionInfo) -> Self {
        Self { info: self.info.set_redis_settings(login), ..self }
    }

    pub(crate) fn with_credentials(self, credentials: Option<CredentialsProvider>) -> Self {
        Self { credentials, ..self }
    }

    /// Returns true if the URL has a password, or names a file with one.
    pub(crate) fn has_password(&self) -> bool {
        self.credentials.is_some() || self.login().password().is_some()
    }

    /// Returns the address with the login for a new connection.
    pub(crate) async fn with_current_login(self) -> io::Result<Self> {
        let Some(provider) = &self.credentials else { return Ok(self) };
        let (user, password) = credentials::fetch(provider)
            .await
            .map_err(|error| io::Error::other(format!("the credentials could not be fetched: {error}")))?;
        let mut login = self.login().clone().set_password(password);
        if let Some(user) = user {
            login = login.set_username(user);
        }
        Ok(self.with_login(login))
    }

    pub(crate) fn with_protocol(self, protocol: ProtocolVersion) -> Self {
        let login = self.login().clone().set_protocol(protocol);
        self.with_login(login)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.shown
    }

    /// Returns the host and port, or the path of the socket.
    pub(crate) fn place(&self) -> &ConnectionAddr {
        self.info.addr()
    }

    /// Returns the user, the password and the database.
    pub(crate) fn login(&self) -> &RedisConnectionInfo {
        self.info.redis_settings()
    }

    /// Returns the TLS settings, or `None` for connections that are not encrypted.
    pub(crate) fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// Removes the password from a message of the server or of the operating system.
    pub(crate) fn scrub(&self, text: &str) -> String {
        match self.login().password().filter(|password| !password.is_empty()) {
            Some(secret) => text.replace(secret, "***"),
            None => text.to_owned(),
        }
    }

    /// Returns the error for stored data or a reply with an unexpected format.
    pub(crate) fn corrupt(&self, operation: &'static str, detail: impl Into<String>) -> StoreError {
        StoreError::corrupt(operation, self.to_string(), detail.into())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}
