//! Replaces `web.rs` in a program without the `web` feature.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use dtq_runtime::client::Client;
use dtq_runtime::worker::RunningWorker;

use super::args::KeyArgs;
use super::error::{CliError, CliResult};
use super::settings::WebSettings;

fn missing<T>(what: &str) -> CliResult<T> {
    Err(CliError::usage(format!("{what}: this program was built without dtq's `web` feature; enable it in Cargo.toml")))
}

pub(super) struct Web(Infallible);

impl Web {
    pub(super) fn listen(_: &'static str, settings: &WebSettings) -> CliResult<Self> {
        missing(&format!("listen (from {})", settings.listen.source))
    }

    pub(super) fn link(&self) -> String {
        match self.0 {}
    }

    pub(super) fn start(self, _: Client, _: Arc<OnceLock<Unobserved>>) -> CliResult<()> {
        match self.0 {}
    }

    pub(super) async fn serve(self, _: Client) -> CliResult {
        match self.0 {}
    }
}

/// No server shows the state of the worker.
pub(super) struct Unobserved;

pub(super) fn observe(_: &RunningWorker) -> Unobserved {
    Unobserved
}

pub(super) fn create_key(args: &KeyArgs) -> CliResult {
    missing(&format!("cannot create a key with the `{}` role for {}", args.role, args.name))
}
