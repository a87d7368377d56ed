//! The client of a call that names none and runs outside of any scope.
//!
//! A future that a handler or a test spawns leaves its scope, but stays on its Tokio runtime. So each runtime remembers
//! the clients of its workers and tests. A call for which several stores are possible fails, because a guess could run
//! a task in the wrong store.

use std::sync::Mutex;

use dtq_core::internal::{boxed, lock};
use dtq_core::store::StoreError;
use tokio::runtime::{Handle, Id};

use super::Client;
use crate::environment::connect;
use crate::secret::KeyRing;
use crate::task::config::Config;

static DEFAULTS: Mutex<Defaults> = Mutex::new(Defaults::NONE);

/// What runs on a runtime with a client of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RuntimeUser {
    Worker,
    #[cfg_attr(not(feature = "sqlite"), allow(dead_code))]
    Test,
    /// Another run of a test. Its client replaces those of the earlier runs.
    #[cfg_attr(not(feature = "test-util"), allow(dead_code))]
    RepeatedTest,
}

struct Defaults {
    /// The client of `make_current`, or the one that the first call has created from the settings.
    process: Option<Candidates>,
    /// True if `process` is the client of `make_current`.
    is_chosen: bool,
    /// The clients of all workers that were started. A worker that has stopped still counts, because the futures that
    /// its handlers spawned may outlive it.
    workers: Option<Candidates>,
    runtimes: Vec<Runtime>,
    /// True once a `TestApp` was created.
    has_tests: bool,
}

struct Runtime {
    id: Id,
    clients: Candidates,
    has_test: bool,
}

/// The first of several clients, and whether the others use the same store.
#[derive(Clone)]
struct Candidates {
    first: Client,
    location: String,
    /// The store of a client that does not use `location`, if there is one.
    other_location: Option<String>,
    /// True if any of them encrypts secrets.
    has_keys: bool,
}

impl Candidates {
    fn of(client: &Client) -> Self {
        Self {
            first: client.clone(),
            location: client.store().location().unique_name.clone(),
            other_location: None,
            has_keys: client.encoder.key_ring.has_keys(),
        }
    }

    fn merge(&mut self, more: Self) {
        self.has_keys |= more.has_keys;
        let other = if more.location == self.location { more.other_location } else { Some(more.location) };
        self.other_location = other.or(self.other_location.take());
    }

    /// Returns the first client, or an error if the clients use different stores.
    fn only(&self) -> Result<&Client, StoreError> {
        match &self.other_location {
            None => Ok(&self.first),
            Some(other) => Err(ambiguous(&self.location, other)),
        }
    }
}

fn ambiguous(one: &str, other: &str) -> StoreError {
    StoreError::NoCurrentClient(format!("this process uses several stores ({one} and {other})"))
}

impl Defaults {
    const NONE: Self = Self { process: None, is_chosen: false, workers: None, runtimes: Vec::new(), has_tests: false };

    /// Returns the client of the workers or the test on a runtime, if there are any.
    fn of_runtime(&self, id: Option<Id>) -> Result<Option<&Client>, StoreError> {
        let Some(runtime) = self.runtimes.iter().find(|runtime| Some(runtime.id) == id) else { return Ok(None) };
        let client = runtime.clients.only()?;
        if runtime.has_test {
            return Ok(Some(client));
        }
        let Some(process) = &self.process else { return Ok(Some(client)) };
        if process.location != runtime.clients.location {
            // The caller may be the application, or a future that a handler has spawned.
            return Err(ambiguous(&process.location, &runtime.clients.location));
        }
        Ok(Some(&process.first))
    }

    /// Returns the client for a call on a runtime without a worker or a test; `None` if it has to be created.
    fn of_process(&self) -> Result<Option<Client>, StoreError> {
        if self.has_tests && !self.is_chosen {
            let reason = "it is not on the runtime of a `TestApp`, although this process runs tests";
            return Err(StoreError::NoCurrentClient(reason.to_owned()));
        }
        self.process_candidates().map(|candidates| candidates.only().cloned()).transpose()
    }

    /// Returns the clients that such a call could mean. They include the workers' clients, because its caller may be a
    /// thread that a handler has spawned.
    fn process_candidates(&self) -> Option<Candidates> {
        if self.is_chosen {
            return self.process.clone();
        }
        let Some(mut candidates) = self.process.clone() else { return self.workers.clone() };
        if let Some(workers) = &self.workers {
            candidates.merge(workers.clone());
        }
        Some(candidates)
    }
}

fn current_runtime() -> Option<Id> {
    Handle::try_current().ok().map(|runtime| runtime.id())
}

/// Why a caller needs a client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Creating a SQLite file for this logs a warning, because the program may not be in the directory of its workers.
    Enqueue,
    Other,
}

/// Returns the client of the current runtime, or else that of the process, which the first call creates.
pub(super) fn get(purpose: Purpose) -> Result<Client, StoreError> {
    // The program's `#[dtq::config]` function must not run under the lock, because it might call this by mistake.
    Config::get().map_err(StoreError::InvalidConfig)?;
    // Locked while the client is created, so that concurrent first uses share one client. This does no network I/O.
    let mut defaults = lock(&DEFAULTS);
    if let Some(client) = defaults.of_runtime(current_runtime())? {
        return Ok(client.clone());
    }
    if let Some(client) = defaults.of_process()? {
        return Ok(client);
    }

    let client = connect_as_configured(purpose)?;
    defaults.process = Some(Candidates::of(&client));
    Ok(client)
}

fn connect_as_configured(purpose: Purpose) -> Result<Client, StoreError> {
    let url = connect::configured_url()?;
    let is_new = purpose == Purpose::Enqueue && connect::missing_file(&url).is_some();
    let client = Client::connect(&url)?;
    let store = client.store().location().address.as_str();
    if is_new {
        tracing::warn!(
            store,
            "created a new store; workers that use a different file will not see its tasks, so set the same {} for \
             all programs",
            connect::URL_VARIABLE
        );
    } else {
        tracing::info!(store, "store opened");
    }
    Ok(client)
}

/// Returns the client whose settings apply to a call through an outbox, unless it would have to be created. The relay
/// chooses the store for such a call, so workers on other runtimes make it ambiguous only if it has a secret to
/// encrypt.
pub(super) fn for_encoding() -> Result<Option<Client>, StoreError> {
    let defaults = lock(&DEFAULTS);
    if let Some(client) = defaults.of_runtime(current_runtime())? {
        return Ok(Some(client.clone()));
    }
    let Some(candidates) = defaults.process_candidates() else { return Ok(None) };
    let mut client = candidates.first;
    if candidates.has_keys && candidates.other_location.is_some() {
        client.encoder.key_ring = KeyRing::ambiguous();
    }
    Ok(Some(client))
}

/// From now on, a call reaches a real store only if the program has chosen that store.
#[cfg(feature = "sqlite")]
pub(super) fn expect_tests() {
    lock(&DEFAULTS).has_tests = true;
}

impl Client {
    /// Returns the process-wide client, unless it would have to be created.
    #[doc(hidden)]
    pub fn of_process() -> Option<Self> {
        lock(&DEFAULTS).process.as_ref().map(|process| process.first.clone())
    }

    /// Sets the process-wide client, whatever the settings are. Returns false, and changes nothing, if there is one.
    #[doc(hidden)]
    pub fn set_for_process(&self) -> bool {
        let mut defaults = lock(&DEFAULTS);
        let is_free = defaults.process.is_none();
        if is_free {
            defaults.process = Some(Candidates::of(self));
            defaults.is_chosen = true;
        }
        is_free
    }

    /// Records that a worker or a test uses this client on the current runtime, until that runtime shuts down. The
    /// futures that it spawns there then find the client.
    pub(crate) fn use_on_runtime(&self, user: RuntimeUser) {
        let Ok(handle) = Handle::try_current() else { return };
        let has_test = user != RuntimeUser::Worker;
        let mut defaults = lock(&DEFAULTS);
        if !has_test {
            defaults.workers.get_or_insert_with(|| Candidates::of(self)).merge(Candidates::of(self));
        }
        if let Some(runtime) = defaults.runtimes.iter_mut().find(|runtime| runtime.id == handle.id()) {
            if user == RuntimeUser::RepeatedTest {
                runtime.clients = Candidates::of(self);
            } else {
                runtime.clients.merge(Candidates::of(self));
            }
            runtime.has_test |= has_test;
            return;
        }
        defaults.runtimes.push(Runtime { id: handle.id(), clients: Candidates::of(self), has_test });
        // A runtime that is shutting down drops the task at once, which needs the lock.
        drop(defaults);

        // Tokio has no shutdown hook, but a runtime drops its unfinished tasks when it shuts down.
        let forget = ForgetRuntime(handle.id());
        handle.spawn(boxed(async move {
            let _forget = forget;
            std::future::pending::<()>().await;
        }));
    }
}

/// Removes a runtime when it drops its tasks.
struct ForgetRuntime(Id);

impl Drop for ForgetRuntime {
    fn drop(&mut self) {
        let removed: Vec<_> = lock(&DEFAULTS).runtimes.extract_if(.., |runtime| runtime.id == self.0).collect();
        // Closing a store can take a while, so it happens without the lock.
        drop(removed);
    }
}

#[cfg(all(test, feature = "sqlite"))]
mod tests {
    use dtq_core::internal::clock::Clock;

    use super::*;

    #[test]
    fn only_a_chosen_client_takes_precedence_over_a_worker_with_another_store() {
        let candidates = || Some(Candidates::of(&Client::with_store(connect::in_memory(Clock::default()).unwrap())));
        let defaults = Defaults { process: candidates(), workers: candidates(), ..Defaults::NONE };
        assert!(matches!(defaults.of_process(), Err(StoreError::NoCurrentClient(_))));
        assert!(Defaults { is_chosen: true, ..defaults }.of_process().unwrap().is_some());
    }
}
