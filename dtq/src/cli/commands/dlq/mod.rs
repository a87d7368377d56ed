//! The command `dlq`: manages dead letters.

mod act;
mod look;

use clap::Subcommand;

use crate::cli::failure::Done;
use crate::cli::session::Session;

/// Commands for dead letters.
#[derive(Debug, Subcommand)]
pub(in crate::cli) enum DlqVerb {
    /// List dead letters, oldest first
    List(look::List),
    /// Count dead letters by task, kind of error and message
    Group(look::Group),
    /// Show the records of dead letters; the same as `get`
    Show(super::get::Get),
    /// Requeue dead letters; their attempts start again at 1
    Requeue(act::Requeue),
    /// Remove dead letters from the list, but keep their records until their retention ends
    Discard(act::Discard),
    /// Delete dead letters and their records
    Purge(act::Purge),
}

impl DlqVerb {
    pub(super) async fn run(&self, session: &mut Session) -> Done {
        match self {
            Self::List(verb) => verb.run(session).await,
            Self::Group(verb) => verb.run(session).await,
            Self::Show(verb) => verb.run(session).await,
            Self::Requeue(verb) => verb.run(session).await,
            Self::Discard(verb) => verb.run(session).await,
            Self::Purge(verb) => verb.run(session).await,
        }
    }
}
