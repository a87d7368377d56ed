//! Finds the store that a command uses, and connects to it.

use dtq_core::internal::migrations;
use dtq_core::store::{SchemaState, ServerSchema, StoreError};
use dtq_runtime::client::Client;
use dtq_runtime::environment::connect;

use super::Connect;
use super::args::StoreArgs;
use super::error::{CliError, CliResult};
use super::settings::{Setting, Sources};

/// The URL of the store, with the settings that it comes from.
pub(super) struct StoreSettings {
    pub(super) sources: Sources,
    url: Option<Setting<String>>,
    connect: Connect,
}

impl StoreSettings {
    pub(super) fn read(args: &StoreArgs, connect: Connect) -> CliResult<Self> {
        let sources = Sources::read(args).map_err(CliError::usage)?;
        let url = match Client::of_process() {
            Some(client) => sources.url_of(&client, args).map(Some),
            None => sources.url(args),
        };
        let url = url.map_err(CliError::usage)?;
        Ok(Self { sources, url, connect })
    }

    /// Returns the URL that is set, or else the default. A command that needs no store works without either.
    fn url(&self) -> CliResult<Setting<String>> {
        let default = || Ok(Setting { value: connect::default_url()?, source: "the default".into() });
        self.url.clone().map_or_else(default, Ok).map_err(|error: StoreError| CliError::usage(error))
    }

    /// Returns `None` if the store is not on Postgres.
    pub(super) fn postgres_client(&self) -> CliResult<Option<Client>> {
        if connect::is_postgres(&self.url()?.value) { Ok(Some(self.client()?)) } else { Ok(None) }
    }

    /// Returns an error if the file or the tables of the store do not exist, so that a mistyped URL creates none.
    /// Also refuses a migration that could shut out running programs.
    pub(super) fn check_exists(&self) -> CliResult {
        let url = self.url()?;
        let no_store = |place: &str, other_remedy: &str| {
            CliError::failure(format!(
                "there is no store at {place} (from {}): no task has been enqueued there yet. Select another store \
                 with --url{other_remedy}",
                url.source
            ))
        };
        let Some(client) = self.postgres_client()? else {
            return match connect::missing_file(&url.value) {
                Some(file) => Err(no_store(&file.display().to_string(), "")),
                None if connect::is_outdated_file_in_use(&url.value) => Err(CliError::failure(migrations::OUTDATED)),
                None => Ok(()),
            };
        };
        match client.store().schema().map(ServerSchema::state) {
            Some(Ok(SchemaState::Missing)) => {
                Err(no_store(&client.store().location().address, ", or create its tables with `store migrate`"))
            }
            Some(Ok(SchemaState::Outdated)) => Err(CliError::failure(migrations::OUTDATED)),
            // The command itself reports a database that cannot be used.
            _ => Ok(()),
        }
    }

    /// Returns the client that the program has set, or else a new one.
    pub(super) fn client(&self) -> CliResult<Client> {
        if let Some(client) = Client::of_process() {
            return Ok(client);
        }
        let Setting { value, source } = self.url()?;
        (self.connect)(&value).map_err(|error| match error {
            StoreError::InvalidConfig(problem) => CliError::usage(problem),
            error => CliError::usage(format!("url (from {source}): {error}")),
        })
    }
}
