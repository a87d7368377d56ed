//! Sends the commands of operations to the server that has their keys.

use std::sync::Arc;
use std::time::Duration;

use crate::key_names::{Keys, queue_of};
use crate::reply;
use dtq_core::internal::migrations;
use dtq_core::internal::{boxed, join_boxed};
use dtq_core::store::{Result, StoreError};
use dtq_core::types::default_order;
use futures_util::future::{BoxFuture, try_join_all};
use redis::{Arg, Cmd, Pipeline, Value};
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::address::Host;
use super::cluster::Cluster;
use super::errors::OLDER_FORMAT;
use super::server::{Connections, Settings};
use super::url::{Servers, Url};
use crate::library::{Function, LIBRARY};
use crate::options::RedisOptions;

/// The connections to all servers of a store.
pub(crate) struct Router {
    url: Url,
    settings: Settings,
    route: Route,
}

enum Route {
    /// A single server, or the primary that the sentinels name.
    One(Arc<Connections>),
    Cluster(Box<Cluster>),
}

impl Router {
    pub(crate) fn new(url: Url, settings: Settings) -> Arc<Self> {
        let one = |sentinels| Route::One(Arc::new(Connections::new(url.address.clone(), sentinels, settings.clone())));
        let route = match url.servers.clone() {
            Servers::Single => one(None),
            Servers::Sentinel(sentinels) => one(Some(sentinels)),
            Servers::Cluster(seeds) => {
                Route::Cluster(Box::new(Cluster::new(url.address.clone(), seeds, settings.clone())))
            }
        };
        Arc::new(Self { url, settings, route })
    }

    pub(crate) fn url(&self) -> &Url {
        &self.url
    }

    pub(crate) fn options(&self) -> &RedisOptions {
        &self.settings.options
    }

    /// Returns the runtime for background tasks.
    pub(crate) fn runtime(&self) -> Handle {
        self.settings.runtime()
    }

    /// Returns the server that has all keys, or `None` on a cluster.
    pub(crate) fn only_server(&self) -> Option<&Arc<Connections>> {
        match &self.route {
            Route::One(server) => Some(server),
            Route::Cluster(_) => None,
        }
    }

    /// Returns true if a command may use the keys of only one queue.
    pub(crate) fn is_cluster(&self) -> bool {
        self.only_server().is_none()
    }

    /// Calls an operation of the library, after migrating its keys if necessary.
    pub(crate) fn call<'a>(
        &'a self,
        operation: &'static str,
        function: &'a Function,
        call: &'a Cmd,
    ) -> BoxFuture<'a, Result<Value>> {
        boxed(async move {
            match self.call_once(operation, function, call).await {
                Err(StoreError::Refused { remedy: OLDER_FORMAT, .. }) if !migrations::are_forbidden() => {
                    boxed(self.migrate(root_of(call))).await?;
                    self.call_once(operation, function, call).await
                }
                reply => reply,
            }
        })
    }

    async fn call_once(&self, operation: &'static str, function: &Function, call: &Cmd) -> Result<Value> {
        self.send(operation, root_of(call), |server| async move { server.call(operation, function, call).await }).await
    }

    /// Upgrades the keys under `root`. The server keeps the progress, so any client continues after an interruption.
    async fn migrate(&self, root: &[u8]) -> Result<()> {
        let root = String::from_utf8_lossy(root);
        let mut call = LIBRARY.migrate.call(&root);
        call.arg(self.orders(&root).await?);
        loop {
            match self.call_once("migrate", &LIBRARY.migrate, &call).await {
                Ok(Value::Int(1)) => {}
                Ok(_) => break,
                // The caller's own operation has not been applied, whatever became of this batch.
                Err(error) => {
                    let detail = format!("the keys {root}* have an earlier format, and were not upgraded ({error})");
                    return Err(StoreError::refused("migrate", self.url.address.to_string(), detail, OLDER_FORMAT));
                }
            }
        }
        tracing::info!(keys = %root, "the store was upgraded");
        Ok(())
    }

    /// Returns the names of the orders of a queue's tasks as JSON, from their stored definitions. A call on a cluster
    /// cannot read these itself.
    async fn orders(&self, root: &str) -> Result<String> {
        let Some((prefix, _)) = root.rsplit_once(":{").filter(|_| queue_of(root).is_some()) else {
            return Ok("{}".into());
        };
        let key = Keys::new(prefix).fleet() + "definitions";
        let stored = self.run("migrate", redis::cmd("HVALS").arg(key)).await?;
        let order_of = |json: Value| {
            let own: serde_json::Value = serde_json::from_str(&reply::text(json)?).ok()?;
            let template = own["group"].as_str().filter(|_| own["ordered"].is_string())?;
            Some((own["name"].as_str()?.to_owned(), default_order(template).into()))
        };
        let orders = serde_json::Map::from_iter(reply::list(stored).into_iter().flatten().filter_map(order_of));
        Ok(serde_json::Value::from(orders).to_string())
    }

    /// Runs a command whose first argument is its key.
    pub(crate) fn run<'a>(&'a self, operation: &'static str, command: &'a Cmd) -> BoxFuture<'a, Result<Value>> {
        boxed(async move {
            self.send(operation, word(command, 1), |server| async move { server.run(operation, command).await }).await
        })
    }

    /// Runs any command on the server that has the keys under `root`.
    pub(crate) fn run_at<'a>(
        &'a self,
        operation: &'static str,
        root: &'a str,
        command: &'a Cmd,
    ) -> BoxFuture<'a, Result<Value>> {
        boxed(async move {
            self.send(operation, root.as_bytes(), |server| async move { server.run(operation, command).await }).await
        })
    }

    /// Runs commands as [`Router::run`] does, all at the same time.
    pub(crate) fn run_all<'a>(
        &'a self,
        operation: &'static str,
        commands: &'a Pipeline,
    ) -> BoxFuture<'a, Result<Vec<Value>>> {
        boxed(async move {
            if let Some(server) = self.only_server() {
                return server.run_all(operation, commands).await;
            }
            let calls: Vec<_> = commands.cmd_iter().map(|command| self.run(operation, command)).collect();
            try_join_all(calls).await
        })
    }

    /// Runs a command whose first argument is its key, and which blocks for up to `block`.
    pub(crate) fn run_blocking<'a>(
        &'a self,
        operation: &'static str,
        command: &'a Cmd,
        block: Duration,
    ) -> BoxFuture<'a, Result<Value>> {
        boxed(async move {
            let call =
                |server: Arc<Connections>| async move { server.run_on_own_connection(operation, command, block).await };
            self.send(operation, word(command, 1), call).await
        })
    }

    /// Runs `call` on each primary. Returns each reply with its host, if that is a node of a cluster.
    pub(crate) async fn on_primaries<T: Send, F: Future<Output = Result<T>> + Send>(
        &self,
        operation: &'static str,
        call: impl Fn(Arc<Connections>) -> F + Sync,
    ) -> Result<Vec<(Option<Host>, Result<T>)>> {
        let nodes = match &self.route {
            Route::One(server) => return Ok(vec![(None, call(server.clone()).await)]),
            Route::Cluster(cluster) => cluster.primaries(operation).await?,
        };
        let calls: Vec<_> = nodes.iter().map(|node| node.send(operation, |server| boxed(call(server)))).collect();
        let replies = join_boxed(calls).await;
        Ok(nodes.iter().map(|node| Some(node.host.clone())).zip(replies).collect())
    }

    async fn send<F: Future<Output = Result<Value>> + Send>(
        &self,
        operation: &'static str,
        key: &[u8],
        call: impl Fn(Arc<Connections>) -> F + Sync,
    ) -> Result<Value> {
        match &self.route {
            Route::One(server) => call(server.clone()).await,
            // Boxed, so that the futures of calls to one server stay small.
            Route::Cluster(cluster) => boxed(cluster.send(operation, key, &|server| boxed(call(server)))).await,
        }
    }

    /// Returns the error for stored data or a reply with an unexpected format.
    pub(crate) fn corrupt(&self, operation: &'static str, detail: impl Into<String>) -> StoreError {
        self.url.address.corrupt(operation, detail)
    }
}

/// The words of a call are FCALL, the name, the number of keys and the root.
fn root_of(call: &Cmd) -> &[u8] {
    word(call, 3)
}

fn word(command: &Cmd, position: usize) -> &[u8] {
    match command.args_iter().nth(position) {
        Some(Arg::Simple(word)) => word,
        _ => &[],
    }
}

/// Repeats `read` until it finds something, or until `wait` is over. This replaces a command that blocks on the keys of
/// several queues, which a cluster rejects.
pub(crate) async fn poll<T, F: Future<Output = Result<T>>>(
    wait: Duration,
    read: impl Fn() -> F,
    is_empty: impl Fn(&T) -> bool,
) -> Result<T> {
    const MAX_PAUSE: Duration = Duration::from_millis(250);
    let began = Instant::now();
    let mut pause = Duration::from_millis(10);
    loop {
        let found = read().await?;
        let left = wait.saturating_sub(began.elapsed());
        if !is_empty(&found) || left.is_zero() {
            return Ok(found);
        }
        tokio::time::sleep(pause.min(left)).await;
        pause = MAX_PAUSE.min(pause * 2);
    }
}

dtq_core::impl_debug!(Router { address: self.url.address.as_str(), .. });
