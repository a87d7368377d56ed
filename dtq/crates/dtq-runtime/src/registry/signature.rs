//! What a program can do with the arguments of a task whose types it has, with or without the function.

use bytes::Bytes;
use dtq_core::internal::decode_errors::without_values;

use super::linked;
use crate::client::Client;
use crate::secret::decoding::Observer;
use crate::task::config::Config;
use crate::task::definition::{Task, TaskDef};
use crate::task::erased::{self, Decoder};
use crate::task::keys::Keys;

/// The definition and the argument types of a task. A declaration registers only this.
#[derive(Debug, Clone, Copy)]
pub struct Signature {
    /// The name and the options.
    pub def: TaskDef,
    pub(super) decode: Decoder,
}

impl Signature {
    /// Returns the signature of a task.
    pub const fn of<T: Task>() -> Self {
        Self { def: T::DEF, decode: erased::decode_boxed::<T> }
    }

    /// Decodes a payload like an attempt, and returns the keys that the task's options build. The error may quote a
    /// value.
    pub fn keys(&self, payload: &[u8]) -> Result<Keys, String> {
        Ok((self.decode)(payload).map_err(|error| error.to_string())?.keys(None))
    }

    /// Decodes a payload and encodes it again, which gives plain values of secrets their stored form.
    pub(crate) fn reencode(&self, payload: &[u8]) -> Result<Bytes, String> {
        (self.decode)(payload).map_err(|error| without_values(&error.to_string()))?.encode()
    }

    /// Finds a task by its name or an alias, among the functions of the program and then among its declarations.
    pub fn find(functions: Option<&super::Registry>, name: &str) -> Option<Self> {
        let function = functions.and_then(|registry| registry.get(name));
        function.map(super::Registration::signature).or_else(|| Self::declared(name))
    }

    /// Finds a linked declaration by its name or an alias.
    pub fn declared(name: &str) -> Option<Self> {
        let declared = linked::declarations().find(|declared| declared.def.has_name(name))?;
        // No client or worker can be created with an invalid configuration.
        Some(Self { def: Config::get().map_or(declared.def, |config| config.apply(&declared.def)), ..*declared })
    }

    /// Returns arguments that were written as JSON in their stored form. The client encrypts the secrets among them.
    ///
    /// Arguments without secrets stay as they were written. They must decode, because only their types reveal the
    /// secrets.
    pub(crate) fn protect_secrets(&self, client: &Client, payload: Bytes) -> Result<Bytes, String> {
        let observer = Observer::start();
        let decoded = client.with_secrets(|| (self.decode)(&payload));
        let secrets = observer.finish();
        let arguments = decoded.map_err(|error| without_values(&error.to_string()))?;
        let names_secret = self.def.argument_types.iter().any(|argument| argument.mentions("Secret"));
        let may_have_secrets = secrets.has_plain_value || secrets.error.is_some() || names_secret;
        if may_have_secrets { client.with_secrets(|| arguments.encode()) } else { Ok(payload) }
    }
}
