//! The `migrate` and `import` commands.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Subcommand;
use dtq_core::store::{ImportOutcome, ImportProgress, MigrationOutcome};
use dtq_runtime::client::Client;
use dtq_runtime::environment::connect;

use crate::cli::error::{CliError, CliResult};
use crate::cli::output::{Output, note};
use crate::text::phrases::{count, number, percent};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum SchemaCommand {
    /// Create, upgrade or repair the tables of a Postgres store, or print their SQL
    Migrate {
        /// Print the SQL for your own migration tool, and do not connect
        #[arg(long)]
        print: bool,
        /// Grant this database user the rights that dtq needs; can be repeated
        #[arg(long, value_name = "USER")]
        grant: Vec<String>,
    },
    /// Copy a stopped SQLite store into an empty Postgres store, and retire its file
    Import {
        /// The SQLite file, such as dtq.db
        #[arg(value_parser = file_of)]
        file: PathBuf,
    },
}

/// Accepts the URL of the file too.
fn file_of(text: &str) -> Result<PathBuf, std::convert::Infallible> {
    Ok(["sqlite://", "sqlite:"].iter().find_map(|scheme| text.strip_prefix(scheme)).unwrap_or(text).into())
}

impl SchemaCommand {
    /// `client` is `None` if the store is not on Postgres.
    pub(in crate::cli) fn run(self, client: Option<&Client>) -> CliResult {
        let Some((client, schema)) = client.and_then(|client| Some((client, client.store().schema()?))) else {
            return Err(CliError::usage(
                "this command is for a Postgres store: select one with --url postgres://HOST/DATABASE or DTQ_URL",
            ));
        };
        let store = &client.store().location().address;
        let mut out = Output::standard();
        match self {
            Self::Migrate { print: true, grant } => out.write(&schema.script(&grant)),
            Self::Migrate { grant, .. } => {
                let state = match schema.migrate(&grant)? {
                    MigrationOutcome::Created => "were created",
                    MigrationOutcome::Upgraded => "were upgraded",
                    MigrationOutcome::Repaired => "were repaired",
                    MigrationOutcome::UpToDate => "are up to date",
                };
                out.line(&format!("the tables at {store} {state}"))?;
                grant.iter().try_for_each(|user| out.line(&format!("the user {user} may use them")))
            }
            Self::Import { file } => {
                let name = file.display();
                match schema.import(&*connect::import_source(&file)?, &mut progress_notes())? {
                    ImportOutcome::AlreadyCopied => {
                        out.line(&format!("{name} was already imported into {store}; nothing has changed"))
                    }
                    ImportOutcome::Copied(rows) => {
                        let [tasks, keys, schedules] = ["task", "key", "schedule"]
                            .map(|noun| count(rows.get(&*format!("{noun}s")).copied().unwrap_or(0), noun));
                        out.line(&format!("imported {tasks}, {keys} and {schedules} into {store}"))?;
                        out.line(&format!("{name} is retired: start your programs with the new URL"))
                    }
                }
            }
        }
    }
}

fn progress_notes() -> impl FnMut(ImportProgress) {
    let mut shown_at = None::<Instant>;
    move |ImportProgress { copied, total }| {
        if copied == total || shown_at.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
            shown_at = Some(Instant::now());
            note(&format!("copied {} of {} ({}%)", number(copied), count(total, "row"), percent(copied, total)));
        }
    }
}
