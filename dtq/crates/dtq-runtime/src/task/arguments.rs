//! Encodes the arguments of a task as a JSON object, and decodes them.
//!
//! Each trait stands for one requirement on an argument's type. If a type does not meet it, the compiler reports one
//! error about tasks at the argument. Supertraits would replace that error with one about `serde`.
//!
//! Nothing here is generic over a whole task, so that programs with many tasks compile quickly.

use std::borrow::Cow;
use std::{fmt, io};

use dtq_core::internal::canonical;
use dtq_core::internal::codec::DecodingStored;
use dtq_core::internal::faithful::Faithful;
use dtq_core::types::cut;
use serde::de::{DeserializeOwned, Deserializer, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Serialize, forward_to_deserialize_any};
use serde_json::Error;
use serde_json::ser::{CompactFormatter, Formatter, Serializer};
use serde_json::value::RawValue;

/// How many bytes of an unknown name an error shows.
pub(super) const MAX_NAME: usize = 64;

/// An argument that can be encoded into a payload and decoded from it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be an argument of a task: it must be `Serialize` and `Deserialize`",
    label = "a task's arguments are stored, so this type and all its fields must be serializable and deserializable",
    note = "derive it where the type is defined: `#[derive(serde::Serialize, serde::Deserialize)]`",
    note = "many crates implement these traits behind a `serde` feature",
    note = "if all tasks share the value, such as a database pool, borrow it: `#[state] name: &{Self}`"
)]
pub trait Argument: Sized {
    /// Writes the argument as the field `name`.
    ///
    /// # Errors
    /// Returns the error of the type's `Serialize`, or an error when JSON cannot represent the value.
    fn write(&self, name: &'static str, to: &mut Fields) -> Result<(), Error>;

    /// Removes the argument from `payload` and decodes it. `names` are its name and its aliases.
    ///
    /// # Errors
    /// Returns an error when the argument is missing (and not an [`Option`]), given twice, or of another type.
    fn take(payload: &mut Payload<'_>, names: &'static [&'static str]) -> Result<Self, Error>;

    /// Like [`Argument::take`], but returns `fallback()` when the argument is missing.
    ///
    /// # Errors
    /// Returns an error when the argument is given twice, or of another type.
    fn take_or(
        payload: &mut Payload<'_>,
        names: &'static [&'static str],
        fallback: fn() -> Self,
    ) -> Result<Self, Error>;
}

#[diagnostic::do_not_recommend]
impl<T: Serialize + DeserializeOwned> Argument for T {
    fn write(&self, name: &'static str, to: &mut Fields) -> Result<(), Error> {
        to.begin(name)?;
        let begin = to.json.len();
        let mut fragile = FragileValues::default();
        let mut serializer = Serializer::with_formatter(Bounded { json: &mut to.json, end: to.end }, &mut fragile);
        Faithful::new(self).serialize(&mut serializer).map_err(|error| of_argument(name, error))?;
        if fragile.were_written {
            let _stored = DecodingStored::enter();
            // The error is left out, because it may quote a secret.
            if serde_json::from_slice::<T>(&to.json[begin..]).is_err() {
                return Err(of_argument(name, Error::custom(UNDECODABLE)));
            }
        }
        Ok(())
    }

    fn take(payload: &mut Payload<'_>, names: &'static [&'static str]) -> Result<T, Error> {
        match payload.find(names)? {
            Some((name, value)) => parse(value, &name),
            None => T::deserialize(Missing(names)),
        }
    }

    fn take_or(payload: &mut Payload<'_>, names: &'static [&'static str], fallback: fn() -> T) -> Result<T, Error> {
        match payload.find(names)? {
            Some((name, value)) => parse(value, &name),
            None => Ok(fallback()),
        }
    }
}

/// An argument that a payload may lack: `#[arg(default)]`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be an argument with `#[arg(default)]`: it has no `Default`",
    label = "a stored task without this argument needs a default value",
    note = "implement `Default` for it, or take an `Option<{Self}>`, which is `None` when it is missing"
)]
pub trait Fallback {
    /// Returns the value for a missing argument.
    fn fallback() -> Self;
}

#[diagnostic::do_not_recommend]
impl<T: Default> Fallback for T {
    fn fallback() -> T {
        T::default()
    }
}

/// An argument that can be sent to the thread that runs the task.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be an argument of a task: it is not `Send`",
    label = "a task runs on any thread, so its arguments must be `Send` and own their data",
    note = "take an owned type without `Rc` or raw pointers, and create such values in the function body"
)]
pub trait Movable {
    /// Makes the compiler check the type. Does nothing at run time.
    fn assert() {}
}

#[diagnostic::do_not_recommend]
impl<T: Send + 'static> Movable for T {}

/// A JSON object that is written field by field.
#[derive(Debug)]
pub struct Fields {
    json: Vec<u8>,
    /// The start of the object in `json`. Other objects may precede it.
    begin: usize,
    /// The maximum end of the object's values in `json`.
    end: usize,
}

impl Fields {
    /// The initial buffer size. It is enough for most arguments, so that the buffer does not grow.
    pub(crate) const CAPACITY: usize = 256;

    /// Starts an object after the content of `json`. When its values exceed `limit` bytes, writing fails with an I/O
    /// error.
    pub(crate) fn append_to(mut json: Vec<u8>, limit: usize) -> Self {
        let begin = json.len();
        json.push(b'{');
        Self { json, begin, end: begin.saturating_add(limit) }
    }

    /// Writes the name of the next field, with the comma and the colon.
    fn begin(&mut self, name: &'static str) -> Result<(), Error> {
        if self.json.len() > self.begin + 1 {
            self.json.push(b',');
        }
        serde_json::to_writer(&mut self.json, name)?;
        self.json.push(b':');
        Ok(())
    }

    /// Closes the object and returns the buffer.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.json.push(b'}');
        self.json
    }
}

/// Writes to `json` up to the position `end`. It reserves extra capacity, because the closing brace after a large value
/// would otherwise double the buffer.
struct Bounded<'a> {
    json: &'a mut Vec<u8>,
    end: usize,
}

impl io::Write for Bounded<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.end.saturating_sub(self.json.len()) < bytes.len() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        if self.json.capacity() - self.json.len() < bytes.len() {
            self.json.reserve(bytes.len() + Fields::CAPACITY);
        }
        self.json.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Adds the name of an argument to an error, unless it says that the arguments are too large.
fn of_argument(name: &str, error: Error) -> Error {
    if error.is_io() { error } else { Error::custom(format!("argument `{name}`: {error}")) }
}

const UNDECODABLE: &str = "no worker could decode it: inside an untagged or internally tagged enum or a flattened \
                           field, use strings instead of 128-bit integers and numeric map keys";

/// Writes compact JSON, and notices the values that serde cannot read in every position: 128-bit integers, and map keys
/// that are not strings. Only arguments with such values pay for a trial decoding.
#[derive(Default)]
struct FragileValues {
    were_written: bool,
    /// True if a string was written since the latest map key began. A numeric key writes none.
    has_text: bool,
}

impl Formatter for &mut FragileValues {
    fn write_i128<W: ?Sized + io::Write>(&mut self, writer: &mut W, value: i128) -> io::Result<()> {
        self.were_written = true;
        CompactFormatter.write_i128(writer, value)
    }

    fn write_u128<W: ?Sized + io::Write>(&mut self, writer: &mut W, value: u128) -> io::Result<()> {
        self.were_written = true;
        CompactFormatter.write_u128(writer, value)
    }

    fn begin_object_key<W: ?Sized + io::Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        self.has_text = false;
        CompactFormatter.begin_object_key(writer, first)
    }

    fn write_string_fragment<W: ?Sized + io::Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        self.has_text = true;
        CompactFormatter.write_string_fragment(writer, fragment)
    }

    fn end_object_key<W: ?Sized + io::Write>(&mut self, _: &mut W) -> io::Result<()> {
        if !self.has_text {
            self.were_written = true;
        }
        Ok(())
    }
}

/// A decoded JSON object. Its fields are removed one by one.
#[derive(Debug)]
pub struct Payload<'a>(Vec<Field<'a>>);

/// The name of a field, and the JSON text of its value.
type Field<'a> = (Name<'a>, &'a RawValue);

/// The name of a field. It borrows from the JSON text unless it contains escapes.
#[derive(Debug, Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'a> Payload<'a> {
    /// Parses a JSON object into its fields.
    ///
    /// # Errors
    /// Returns an error when the text is not a JSON object.
    pub(crate) fn parse(json: &'a [u8]) -> Result<Self, Error> {
        let mut from = serde_json::Deserializer::from_slice(json);
        let payload = from.deserialize_map(Object)?;
        from.end()?;
        Ok(payload)
    }

    /// Returns a text of an object without the field that has one of these names. Equal values have the same text.
    pub(crate) fn without(json: &[u8], names: &[&str]) -> String {
        let mut fields = Payload::parse(json).map(|payload| payload.0).unwrap_or_default();
        fields.retain(|(name, _)| !names.contains(&&*name.0));
        fields.sort_by(|(one, _), (other, _)| one.0.cmp(&other.0));
        let line = |(name, value): Field<'_>| {
            format!("{}:{}\n", name.0, String::from_utf8_lossy(&canonical::text(value.get().as_bytes())))
        };
        fields.into_iter().map(line).collect()
    }

    /// Returns the name and the JSON text of each field, in order.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &'a str)> {
        self.0.iter().map(|(name, value)| (&*name.0, value.get()))
    }

    /// Returns an error if a field is left, unless it is `null` or among the `removed` ones.
    pub(super) fn reject_rest(&self, removed: &[&str]) -> Result<(), Error> {
        match self.0.iter().find(|(name, value)| value.get() != "null" && !removed.contains(&&*name.0)) {
            Some((name, _)) => Err(Error::custom(format!("unknown argument {:?}", cut(name.0.to_string(), MAX_NAME)))),
            None => Ok(()),
        }
    }

    /// Removes the field that has one of these names.
    fn find(&mut self, names: &'static [&'static str]) -> Result<Option<Field<'a>>, Error> {
        let Some(at) = self.position(names) else { return Ok(None) };
        let field = self.0.swap_remove(at);
        match self.position(names) {
            None => Ok(Some(field)),
            Some(_) => Err(Error::duplicate_field(first(names))),
        }
    }

    fn position(&self, names: &[&str]) -> Option<usize> {
        self.0.iter().position(|(name, _)| names.contains(&&*name.0))
    }
}

struct Object;

impl<'de> Visitor<'de> for Object {
    type Value = Payload<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of arguments by name")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Payload<'de>, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = map.next_entry()? {
            fields.push(field);
        }
        Ok(Payload(fields))
    }
}

fn parse<T: DeserializeOwned>(value: &RawValue, name: &Name<'_>) -> Result<T, Error> {
    // `from_slice` is also used for results, so that the decoder of a type is compiled once.
    let read = serde_json::from_slice(value.get().as_bytes());
    // `registry/payload_check.rs` and `decode_errors.rs` in `dtq-core` parse this message.
    read.map_err(|error| Error::custom(format_args!("argument `{}`: {error}", name.0)))
}

/// Returns the argument's own name, which precedes its aliases.
fn first(names: &'static [&'static str]) -> &'static str {
    names.first().copied().unwrap_or_default()
}

/// A deserializer for a missing field. Only an `Option` can be decoded from it.
struct Missing(&'static [&'static str]);

impl<'de> Deserializer<'de> for Missing {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::missing_field(first(self.0)))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_none()
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(json: &str) -> Payload<'_> {
        Payload::parse(json.as_bytes()).unwrap()
    }

    fn take<T: Argument>(json: &str) -> Result<T, String> {
        T::take(&mut payload(json), &["order", "id"]).map_err(|error| error.to_string())
    }

    #[test]
    fn arguments_are_written_as_an_object() {
        let mut fields = Fields::append_to(Vec::new(), usize::MAX);
        17_u64.write("order", &mut fields).unwrap();
        "a\"b".to_owned().write("größe", &mut fields).unwrap();
        assert_eq!(fields.finish(), r#"{"order":17,"größe":"a\"b"}"#.as_bytes());
    }

    #[test]
    fn objects_are_written_behind_each_other() {
        let mut fields = Fields::append_to(b"{}".to_vec(), 12);
        1_u8.write("a", &mut fields).unwrap();
        2_u8.write("b", &mut fields).unwrap();
        assert!(3_u8.write("c", &mut fields).unwrap_err().is_io(), "it is over the limit");
        let mut fields = Fields::append_to(b"{}".to_vec(), usize::MAX);
        1_u8.write("a", &mut fields).unwrap();
        assert_eq!(Fields::append_to(fields.finish(), 0).finish(), br#"{}{"a":1}{}"#);
    }

    #[test]
    fn an_argument_is_found_by_its_name_and_by_its_aliases() {
        assert_eq!(take::<u64>(r#"{"a":[],"order":17}"#), Ok(17));
        assert_eq!(take::<u64>(r#"{"id":18}"#), Ok(18));
        assert_eq!(take::<u64>(r#" { "\u0069d" : 18 } "#), Ok(18));
        assert_eq!(take::<u128>(r#"{"order":340282366920938463463374607431768211455}"#), Ok(u128::MAX));
        assert_eq!(take::<i64>(r#"{"order":9007199254740993}"#), Ok(9_007_199_254_740_993));
    }

    #[test]
    fn what_is_missing_is_none_or_an_error() {
        assert_eq!(take::<Option<u8>>("{}"), Ok(None));
        assert_eq!(take::<Option<u8>>(r#"{"order":null}"#), Ok(None));
        assert_eq!(take::<u8>("{}"), Err("missing field `order`".into()));
        let mut empty = payload("{}");
        assert_eq!(<u8 as Argument>::take_or(&mut empty, &["order"], || 7).unwrap(), 7);
    }

    #[test]
    fn the_other_arguments_are_compared_in_any_order() {
        let text = |json: &str| Payload::without(json.as_bytes(), &["document", "text"]);
        assert_eq!(text(r#"{"tenant":7,"document":"a","to":"x"}"#), text(r#"{"to":"x","tenant":7,"text":"b"}"#));
        assert_eq!(text(r#"{"tags":{"a":1,"b":2}}"#), text(r#"{"tags": {"b": 2, "a": 1}}"#));
        assert_ne!(text(r#"{"tags":{"a":null}}"#), text(r#"{"tags":{}}"#));
        assert_ne!(text(r#"{"tenant":7}"#), text(r#"{"tenant":8}"#));
    }

    #[test]
    fn errors_name_the_argument() {
        let error = take::<u8>(r#"{"order":"x"}"#).unwrap_err();
        assert!(error.starts_with("argument `order`: invalid type: string \"x\", expected u8"), "{error}");
        for twice in [r#"{"order":1,"order":2}"#, r#"{"order":1,"id":2}"#] {
            assert_eq!(take::<u8>(twice), Err("duplicate field `order`".into()));
        }
        let error = Payload::parse(b"[1]").unwrap_err().to_string();
        assert!(error.contains("expected an object of arguments by name"), "{error}");
        assert!(Payload::parse(b"{} {}").unwrap_err().to_string().contains("trailing"));
    }
}
