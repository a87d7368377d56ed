//! The HTTP API of a worker, and the commands `serve` and `serve key`.

use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, OnceLock};

use dtq_core::store::sampling;
use dtq_runtime::client::Client;
use dtq_runtime::environment::signals::Signals;
use dtq_runtime::worker::RunningWorker;
use dtq_runtime::worker::lifecycle::Observed;

use super::args::KeyArgs;
use super::error::{CliError, CliResult};
use super::output::{Output, note};
use super::settings::{Setting, WebSettings};
use crate::text::shell;
use crate::web::access::{Access, Authenticator, Key};
use crate::web::server::Server;
use crate::web::{ReadinessSource, Role};

/// A socket that listens. The server answers after `start`.
pub(super) struct Web {
    listener: TcpListener,
    link: String,
    authenticator: Authenticator,
    label: String,
    program: &'static str,
}

impl Web {
    pub(super) fn listen(program: &'static str, settings: &WebSettings) -> CliResult<Self> {
        let WebSettings { listen, label, keys } = settings;
        let invalid =
            |error: &dyn std::fmt::Display| CliError::usage(format!("listen (from {}): {error}", listen.source));
        let address: SocketAddr = listen.value.parse().map_err(|_| {
            invalid(&format!("{:?} is not an address with a port, such as 127.0.0.1:8420 or [::]:8420", listen.value))
        })?;
        let (authenticator, page) = match keys {
            Some(found) => (Authenticator::Keys(read_keys(found)?), String::new()),
            None if address.ip().is_loopback() => {
                let (key, secret) = Key::create(Access::new("", Role::Operate));
                (Authenticator::Generated(key), format!("login?key={secret}"))
            }
            None => {
                let remedy = "listening on a non-loopback address requires an API key: create one with \
                              `serve key NAME --role read`";
                return Err(invalid(&format!("{address}: {remedy}, and add it to dtq.toml or DTQ_KEYS")));
            }
        };
        let listener = TcpListener::bind(address).map_err(|error| invalid(&format!("{address}: {error}")))?;
        // The port 0 stands for any free one.
        let link = format!("http://{}/{page}", listener.local_addr().unwrap_or(address));
        Ok(Self { listener, link, authenticator, label: label.clone(), program })
    }

    /// Returns the link to the dashboard. It contains the key if that is a generated one.
    pub(super) fn link(&self) -> String {
        self.link.clone()
    }

    /// Starts the server of a worker. The caller sets `worker` once the worker has started.
    pub(super) fn start(self, client: Client, worker: Arc<OnceLock<Observed>>) -> CliResult<Server> {
        self.start_with(client, ReadinessSource::Worker(worker))
    }

    fn start_with(self, client: Client, ready: ReadinessSource) -> CliResult<Server> {
        Server::start(self.listener, client, self.authenticator, self.label, self.program, ready)
            .map_err(CliError::failure)
    }

    /// Runs the command `serve`, until a signal arrives.
    pub(super) async fn serve(self, client: Client) -> CliResult {
        let mut signals = Signals::listen().map_err(CliError::failure)?;
        tracing::info!("dashboard and HTTP API on {}", self.link);
        let _server = self.start_with(client.clone(), ReadinessSource::Store)?;
        tokio::select! {
            () = signals.next() => {}
            // Charts show a growing backlog also when no worker runs.
            () = sampling::keep_sampling(&**client.store()) => {}
        }
        Ok(())
    }
}

/// Returns what the server shows of the worker.
pub(super) fn observe(running: &RunningWorker) -> Observed {
    running.observed()
}

fn read_keys(found: &Setting<Vec<String>>) -> CliResult<Vec<Key>> {
    let read = |(index, text): (usize, &String)| {
        let invalid = |error| CliError::usage(format!("keys (from {}): entry {}: {error}", found.source, index + 1));
        text.parse().map_err(invalid)
    };
    found.value.iter().enumerate().map(read).collect()
}

/// Runs the `serve key` command: prints a new key, and the settings that permit it.
pub(super) fn create_key(args: &KeyArgs) -> CliResult {
    if args.name.is_empty() || args.name.contains([',', '=', '"', '\\', '\n']) {
        return Err(CliError::usage(format!(
            "invalid key name {:?}: it must not be empty or contain a comma, equals sign, quote, backslash \
             or line break",
            args.name
        )));
    }
    let tasks = if args.all_tasks { &[Access::ALL_TASKS.to_owned()][..] } else { &args.tasks };
    let access = Access::parse(&args.name, &args.role, tasks, &args.groups).map_err(CliError::usage)?;
    let (key, secret) = Key::create(access);
    Output::standard().line(&secret)?;
    note(&format!(
        "Copy this key now: dtq does not store it. Before starting the server, add its hash to dtq.toml as keys = \
         [\"{key}\"], or set DTQ_KEYS={}",
        shell::quote(&key.to_string())
    ));
    Ok(())
}
