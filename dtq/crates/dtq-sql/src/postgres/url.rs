//! What this engine adds to the settings of a URL.

use std::hash::Hasher;

use dtq_postgres::connection::url;
use tokio_postgres::Config;

use super::errors::Fault;
use crate::engine::needs::Lock;

pub(super) struct Target(pub(super) url::Target);

impl std::ops::Deref for Target {
    type Target = url::Target;

    fn deref(&self) -> &url::Target {
        &self.0
    }
}

impl Target {
    /// Calls `connect` until a host accepts.
    pub(super) fn try_each_host<T>(&self, connect: impl Fn(&Config) -> Result<T, Fault>) -> Result<T, Fault> {
        let mut best_fault = None;
        for (index, host) in self.hosts() {
            match connect(host).inspect(|_| self.set_primary(index)) {
                Ok(connection) => return Ok(connection),
                // The error of a server that has replied says more than that of one which is down.
                Err(fault) if best_fault.is_none() || fault.code().is_some() => best_fault = Some(fault),
                Err(_) => {}
            }
        }
        Err(best_fault.unwrap_or(Fault::Timeout(self.options.connect_timeout)))
    }

    /// Returns the key of an advisory lock. It is an FNV-1a hash, which is the same in every process and version.
    pub(super) fn lock_key(&self, name: &str) -> i64 {
        let mut hasher = fnv::FnvHasher::default();
        hasher.write(format!("{} {name}", self.channel()).as_bytes());
        hasher.finish().cast_signed()
    }

    /// Returns the keys of locks in order, separated by spaces.
    pub(super) fn lock_keys<'a>(&self, locks: impl IntoIterator<Item = &'a Lock>) -> String {
        locks.into_iter().map(|lock| self.lock_key(&lock.to_string()).to_string()).collect::<Vec<_>>().join(" ")
    }
}
