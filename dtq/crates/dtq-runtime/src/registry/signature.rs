//! What a program can do with the arguments of a task whose types it has, with or without the function.

use bytes::Bytes;

use super::linked;
use crate::client::Client;
use crate::secret::decoding::Observer;
use crate::task::definition::{Task, TaskDef};
use crate::task::keys::{self, Keys};

/// The definition and the argument types of a task. A declaration registers only this.
#[derive(Debug, Clone, Copy)]
pub struct Signature {
    /// The name and the options.
    pub def: TaskDef,
    /// Decodes a payload like an attempt, and returns the keys of the call, built by the task's options. The error may
    /// quote a value.
    pub(crate) keys: fn(&[u8]) -> Result<Keys, String>,
    /// Decodes a payload and encodes it again, which gives plain values of secrets their stored form.
    pub(crate) reencode: fn(&[u8]) -> Result<Bytes, String>,
}

impl Signature {
    /// Returns the signature of a task.
    pub const fn of<T: Task>() -> Self {
        Self { def: T::DEF, keys: keys::of_payload::<T>, reencode: reencode::<T> }
    }

    /// Finds a task by its name or an alias, among the functions of the program and then among its declarations.
    pub fn find(functions: Option<&super::Registry>, name: &str) -> Option<Self> {
        let function = functions.and_then(|registry| registry.get(name));
        function.map(super::Registration::signature).or_else(|| Self::declared(name))
    }

    /// Finds a linked declaration by its name or an alias.
    pub fn declared(name: &str) -> Option<Self> {
        linked::declarations().find(|declared| declared.def.has_name(name)).copied()
    }

    /// Returns arguments that were written as JSON in their stored form. The client encrypts the secrets among them.
    pub(crate) fn protect_secrets(&self, client: &Client, payload: Bytes) -> Result<Bytes, String> {
        let observer = Observer::start();
        let encoded = client.with_secrets(|| (self.reencode)(&payload));
        let secrets = observer.finish();
        let may_have_secrets =
            secrets.has_plain_value || secrets.error.is_some() || !self.def.secret_arguments.is_empty();
        if may_have_secrets { encoded } else { Ok(payload) }
    }
}

pub(super) fn reencode<T: Task>(payload: &[u8]) -> Result<Bytes, String> {
    T::from_payload(payload)?.to_payload()
}
