//! The command `signal`: sends a signal to a workflow.

use clap::Args;
use serde_json::Value;

use crate::cli::failure::{Done, Failure, exit};
use crate::cli::output::note;
use crate::cli::session::Session;
use crate::types::TaskId;

/// The signal to send.
#[derive(Debug, Clone, Args)]
pub(in crate::cli) struct Signal {
    /// The id of the workflow
    #[arg(value_name = "ID")]
    id: TaskId,

    /// The name of the signal
    name: String,

    /// Its value as JSON, such as '{"by":"ann"}'
    #[arg(value_name = "JSON", default_value = "null", value_parser = value)]
    value: Value,
}

fn value(text: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|error| format!("not JSON: {error}; write text with quotes: '\"yes\"'"))
}

impl Signal {
    pub(super) async fn run(&self, session: &mut Session) -> Done {
        if session.client.signal(&self.id, &self.name, &self.value).await.map_err(Failure::work)? {
            return Ok(());
        }
        note(&format!("{} is finished or unknown: the signal was not sent", self.id));
        Err(Failure::silent(exit::FAILURE))
    }
}
