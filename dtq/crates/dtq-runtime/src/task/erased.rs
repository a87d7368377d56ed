//! The arguments of a task as a trait object.
//!
//! Code that is generic over a task is compiled again for each task, in the user's crate, and so is each closure and
//! combinator that it uses. Generic functions therefore only convert to these types, and leave the work to code that is
//! compiled once. `ui-tests/tests/ui/code_size.rs` counts what remains.

use std::borrow::Cow;

use bytes::Bytes;
use dtq_core::internal::codec::DecodingStored;
use serde::de::Error as _;
use serde_json::Error;

use super::arguments::{Fields, Payload};
use super::comparison::Comparison;
use super::definition::{Task, TaskDef};
use super::generated::ArgumentType;
use super::keys::{ALL_ARGUMENTS, Keys, key_of_arguments};
use super::unknown_fields;

/// The arguments of one call of any task.
pub(crate) trait Arguments: 'static {
    /// Also returns the types of the arguments, which saves each task a function.
    fn write_fields(&self, to: &mut Fields) -> (Result<(), Error>, &'static [ArgumentType]);

    /// Returns the keys that the task's options build from the arguments.
    ///
    /// A caller that has just encoded them passes the result, so that a key of all arguments does not encode them
    /// again. A payload from elsewhere will not do, because it may use aliases or name defaults.
    fn keys(&self, encoded: Option<&[u8]>) -> Keys;
}

impl<T: Task> Arguments for T {
    fn write_fields(&self, to: &mut Fields) -> (Result<(), Error>, &'static [ArgumentType]) {
        (self.write(to), const { T::DEF.argument_types })
    }

    fn keys(&self, encoded: Option<&[u8]>) -> Keys {
        let unique = match (T::DEF.unique, encoded) {
            (Some(ALL_ARGUMENTS), Some(encoded)) => Some(key_of_arguments(encoded)),
            _ => self.unique(),
        };
        Keys { idempotency: self.idempotency(), unique, group: self.group() }
    }
}

impl dyn Arguments {
    /// Appends the arguments to a buffer as a JSON object, except those at their defaults. Returns an I/O error if they
    /// take more than `limit` bytes.
    pub(crate) fn append_to(&self, buffer: Vec<u8>, limit: usize) -> Result<Vec<u8>, Error> {
        let begin = buffer.len();
        let (mut buffer, types) = self.append_all(buffer, limit)?;
        if let Cow::Owned(shorter) = Comparison::of(types).without_defaults(&buffer[begin..]) {
            buffer.truncate(begin);
            buffer.extend(shorter);
        }
        Ok(buffer)
    }

    fn append_all(&self, buffer: Vec<u8>, limit: usize) -> Result<(Vec<u8>, &'static [ArgumentType]), Error> {
        let mut fields = Fields::append_to(buffer, limit);
        let (written, types) = self.write_fields(&mut fields);
        written.map(|()| (fields.finish(), types))
    }

    pub(super) fn encode_with_defaults(&self) -> Result<Vec<u8>, Error> {
        self.append_all(Vec::new(), usize::MAX).map(|(encoded, _)| encoded)
    }

    /// Encodes the arguments without a size limit.
    pub(crate) fn encode(&self) -> Result<Bytes, String> {
        let encoded = self.append_to(Vec::with_capacity(Fields::CAPACITY), usize::MAX);
        encoded.map(Bytes::from).map_err(|error| error.to_string())
    }
}

/// The arguments of many calls of any task.
pub(crate) trait ArgumentList {
    fn count(&self) -> usize;

    fn at(&self, index: usize) -> &dyn Arguments;
}

impl<T: Task> ArgumentList for Vec<T> {
    fn count(&self) -> usize {
        self.len()
    }

    fn at(&self, index: usize) -> &dyn Arguments {
        &self.as_slice()[index]
    }
}

/// [`decode_boxed`] for one task.
pub(crate) type Decoder = fn(&[u8]) -> Result<Box<dyn Arguments>, Error>;

/// Decodes the stored arguments of a task, which must ignore nothing in them. The error may quote a value.
pub(crate) fn decode<T: Task>(payload: &[u8]) -> Result<T, Error> {
    let _stored = DecodingStored::enter();
    let mut fields = Payload::parse(payload)?;
    // Each `?` would add functions to every task.
    match T::read(&mut fields) {
        Ok(args) => match reject_ignored(const { &T::DEF }, payload, &fields, &args, decode_boxed::<T>) {
            Ok(()) => Ok(args),
            Err(error) => Err(error),
        },
        Err(error) => Err(error),
    }
}

/// `rest` has the fields of `payload` that are no arguments.
fn reject_ignored(
    def: &TaskDef,
    payload: &[u8],
    rest: &Payload<'_>,
    decoded: &dyn Arguments,
    read: Decoder,
) -> Result<(), Error> {
    rest.reject_rest(def.removed)?;
    unknown_fields::reject(def, payload, decoded, read).map_err(Error::custom)
}

pub(crate) fn decode_boxed<T: Task>(payload: &[u8]) -> Result<Box<dyn Arguments>, Error> {
    match decode::<T>(payload) {
        Ok(args) => Ok(Box::new(args)),
        Err(error) => Err(error),
    }
}
