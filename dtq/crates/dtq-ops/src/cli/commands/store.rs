//! The `store` command: sets up the tables of a store or of an outbox.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Subcommand, ValueEnum};
use dtq_core::store::{ImportOutcome, ImportProgress, MigrationOutcome, ServerSchema};
use dtq_runtime::database::Dialect;
use dtq_runtime::environment::connect;

use crate::cli::confirm::Confirmation;
use crate::cli::error::{CliError, CliResult};
use crate::cli::output::{Output, note};
use crate::cli::store_settings::StoreSettings;
use crate::text::phrases::{count, number, percent};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum StoreCommand {
    /// Create or upgrade the store; on Postgres, also repair its tables, or print their SQL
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
    /// Print the SQL of the outbox and inbox tables, for transactions in a database that is not the store
    OutboxSchema {
        /// The application's database
        #[arg(ignore_case = true)]
        database: DatabaseKind,
    },
    /// Let a new SQLite or Redis store take the place of a lost one, as the owner of its outbox
    AdoptOutbox {
        /// The id of the lost store, from the error with which the worker has refused to start
        id: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(in crate::cli) enum DatabaseKind {
    Postgres,
    Sqlite,
}

/// Parses the path of a SQLite file, or its URL.
fn file_of(text: &str) -> Result<PathBuf, std::convert::Infallible> {
    let path = text.strip_prefix("sqlite://").or_else(|| text.strip_prefix("sqlite:")).unwrap_or(text);
    Ok(path.into())
}

impl StoreCommand {
    /// Runs the command. Invalid settings are an error only if the command needs the store.
    pub(in crate::cli) fn run(self, store: CliResult<StoreSettings>) -> CliResult {
        let mut out = Output::standard();
        match self {
            Self::Migrate { print: true, grant } => on_postgres(&store?, |schema, _| out.write(&schema.script(&grant))),
            Self::Migrate { print: false, grant } => {
                let store = store?;
                if grant.is_empty() && store.postgres_client()?.is_none() {
                    return migrate_without_schema(&store, &mut out);
                }
                on_postgres(&store, |schema, address| migrate(schema, address, &grant, &mut out))
            }
            Self::Import { file } => on_postgres(&store?, |schema, address| import(schema, address, &file, &mut out)),
            Self::OutboxSchema { database: DatabaseKind::Postgres } => out.write(Dialect::Postgres.schema()),
            Self::OutboxSchema { database: DatabaseKind::Sqlite } => out.write(Dialect::Sqlite.schema()),
            Self::AdoptOutbox { id, confirmation } => adopt_outbox(&store?, &id, &confirmation, &mut out),
        }
    }
}

/// Gives the store the id that an outbox knows its owner by. That needs no access to the application's database.
fn adopt_outbox(store: &StoreSettings, id: &str, confirmation: &Confirmation, out: &mut Output) -> CliResult {
    // A store's id never changes, so a mistake could not be corrected.
    if id.len() < 32 || !id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-') {
        return Err(CliError::usage(format!("{id:?} is not the id of a store: copy it from the worker's error")));
    }
    store.check_exists()?;
    confirmation
        .ask("give the outbox to this store: the old store must never run again, and its waiting tasks stay lost")?;
    if block_on(async { Ok(store.client()?.store().identity(Some(id)).await?) })?.as_deref() != Some(id) {
        return Err(CliError::failure(
            "nothing has changed, because this store already has an id: start a worker again, and follow its error",
        ));
    }
    out.line("this store now owns the outbox: start the workers")
}

/// SQLite migrates at the first call, and Redis at the first call for each queue.
fn migrate_without_schema(store: &StoreSettings, out: &mut Output) -> CliResult {
    block_on(async {
        let client = store.client()?;
        client.workers().await?;
        for queue in client.queues().await? {
            client.queue(queue).stats().await?;
        }
        out.line(&format!("the store at {} now has the current format", client.store().location().address))
    })
}

fn block_on<T>(command: impl Future<Output = CliResult<T>>) -> CliResult<T> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(CliError::failure)?.block_on(command)
}

/// Runs a command with the schema and the address of the store, which must be Postgres.
fn on_postgres(store: &StoreSettings, command: impl FnOnce(&dyn ServerSchema, &str) -> CliResult) -> CliResult {
    if let Some(client) = store.postgres_client()?
        && let Some(schema) = client.store().schema()
    {
        return command(schema, &client.store().location().address);
    }
    Err(CliError::usage(
        "this command is for a Postgres store: select one with --url postgres://HOST/DATABASE or DTQ_URL",
    ))
}

fn migrate(schema: &dyn ServerSchema, address: &str, users: &[String], out: &mut Output) -> CliResult {
    let state = match schema.migrate(users)? {
        MigrationOutcome::Created => "were created",
        MigrationOutcome::Upgraded => "were upgraded",
        MigrationOutcome::Repaired => "were repaired",
        MigrationOutcome::UpToDate => "are up to date",
    };
    out.line(&format!("the tables at {address} {state}"))?;
    users.iter().try_for_each(|user| out.line(&format!("the user {user} may use them")))
}

fn import(schema: &dyn ServerSchema, address: &str, file: &Path, out: &mut Output) -> CliResult {
    let name = file.display();
    match schema.import(&*connect::import_source(file)?, &mut progress_notes())? {
        ImportOutcome::AlreadyCopied => {
            out.line(&format!("{name} was already imported into {address}; nothing has changed"))
        }
        ImportOutcome::Copied(rows) => {
            let rows_in = |table: &str| rows.get(table).copied().unwrap_or(0);
            let tasks = count(rows_in("tasks"), "task");
            let keys = count(rows_in("keys"), "key");
            let schedules = count(rows_in("schedules"), "schedule");
            out.line(&format!("imported {tasks}, {keys} and {schedules} into {address}"))?;
            out.line(&format!("{name} is retired: start your programs with the new URL"))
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
