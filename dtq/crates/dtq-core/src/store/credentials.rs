//! Credentials that can change while the process runs. Each new connection fetches them.

use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::types::formatting::impl_debug;
use crate::types::task_error::BoxError;

/// The login for a new connection to a server.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    user: Option<String>,
    password: String,
}

impl Credentials {
    /// Creates a login with a user name, and its password or token.
    pub fn new(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self { user: Some(user.into()), password: password.into() }
    }

    /// Creates a login for the user in the URL, or for the default user.
    pub fn password(password: impl Into<String>) -> Self {
        Self { user: None, password: password.into() }
    }
}

impl_debug!(Credentials { user: self.user, .. });

/// A callback that returns the current [`Credentials`], such as a short-lived token of a cloud provider.
///
/// ```
/// use dtq::{Client, Credentials, CredentialsProvider, RedisOptions};
///
/// # async fn current_token() -> std::io::Result<String> { Ok(String::new()) }
/// let provider = CredentialsProvider::new(|| async { Ok(Credentials::new("app", current_token().await?)) });
/// let options = RedisOptions::default().credentials(provider);
/// let client = Client::redis("redis://cache.example.com", options)?;
/// # Ok::<(), dtq::StoreError>(())
/// ```
#[derive(Clone)]
pub struct CredentialsProvider(Arc<dyn Fn() -> BoxFuture<'static, Result<Credentials, BoxError>> + Send + Sync>);

impl CredentialsProvider {
    /// Creates a provider from an async callback.
    ///
    /// The store calls it for each new connection, within its `connect_timeout`. A
    /// worker opens several connections, from more than one Tokio runtime, so cache a token that is slow to get. If the
    /// callback fails or panics, the store is unreachable until a later call succeeds.
    pub fn new<F>(fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, BoxError>> + Send + 'static,
    {
        Self(Arc::new(move || fetch().boxed()))
    }
}

/// Returns a provider that reads a password from a file, or an error if the file cannot be read now. `option` is the
/// option of the URL that names the file.
pub fn from_file(option: &'static str, path: &str) -> Result<CredentialsProvider, String> {
    let path = std::path::absolute(path).unwrap_or_else(|_| PathBuf::from(path));
    let content = |path: &PathBuf| std::fs::File::open(path).and_then(crate::internal::read_text);
    let read = move || match content(&path).as_deref().map(|text| text.trim_end_matches(['\r', '\n'])) {
        Ok("") => Err(format!("its {option} {} is empty: put the password in it", path.display())),
        Ok(password) => Ok(Credentials::password(password)),
        Err(error) => Err(format!("its {option} {} cannot be read: {error}", path.display())),
    };
    read()?;
    Ok(CredentialsProvider::new(move || std::future::ready(read().map_err(BoxError::from))))
}

/// Calls the provider, and returns the user and the password. Without a user, the one in the URL applies.
pub async fn fetch(provider: &CredentialsProvider) -> Result<(Option<String>, String), BoxError> {
    // Other calls share the attempt to connect, so a panic must not unwind through it.
    let fetched = AssertUnwindSafe(async { (provider.0)().await }).catch_unwind().await;
    let Credentials { user, password } = fetched.map_err(|_| "the callback panicked")??;
    Ok((user, password))
}

impl_debug!(CredentialsProvider { .. });
