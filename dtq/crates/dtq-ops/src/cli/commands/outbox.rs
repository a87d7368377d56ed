//! The `outbox` command.

use clap::{Subcommand, ValueEnum};
use dtq_runtime::outbox::Dialect;

use crate::cli::error::CliResult;
use crate::cli::output::Output;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum OutboxCommand {
    /// Print the SQL that creates the outbox and inbox tables, to add to your application's migrations
    Schema {
        /// The application's database
        database: DatabaseKind,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(in crate::cli) enum DatabaseKind {
    Postgres,
    Sqlite,
}

impl OutboxCommand {
    pub(in crate::cli) fn run(self) -> CliResult {
        let dialect = match self {
            Self::Schema { database: DatabaseKind::Postgres } => Dialect::Postgres,
            Self::Schema { database: DatabaseKind::Sqlite } => Dialect::Sqlite,
        };
        Output::standard().write(dialect.schema())
    }
}
