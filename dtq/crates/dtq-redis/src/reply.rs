//! Parses replies of the server without copying them. All functions return `None` for an unexpected format.

use bytes::Bytes;
use redis::Value;

/// Returns the elements of an array.
pub(crate) fn list(value: Value) -> Option<Vec<Value>> {
    match value {
        Value::Array(items) => Some(items),
        _ => None,
    }
}

/// Returns the elements of an array, or no elements for nil.
pub(crate) fn list_or_nil(value: Value) -> Option<Vec<Value>> {
    if matches!(value, Value::Nil) { Some(Vec::new()) } else { list(value) }
}

/// Returns an integer.
pub(crate) fn int(value: &Value) -> Option<i64> {
    match value {
        Value::Int(number) => Some(*number),
        _ => None,
    }
}

/// Returns a binary string.
pub(crate) fn bytes(value: Value) -> Option<Bytes> {
    match value {
        Value::BulkString(bytes) => Some(bytes.into()),
        _ => None,
    }
}

/// Returns a UTF-8 string.
pub(crate) fn text(value: Value) -> Option<String> {
    match value {
        Value::BulkString(bytes) => String::from_utf8(bytes).ok(),
        Value::SimpleString(text) => Some(text),
        _ => None,
    }
}

/// Returns a string that another program may have written. Bytes that are not UTF-8 are replaced.
pub(crate) fn lossy_text(value: Value) -> Option<String> {
    let Value::BulkString(bytes) = value else { return None };
    Some(String::from_utf8(bytes).unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()))
}

/// Returns a stream entry: its id and its fields in order.
pub(crate) fn entry(value: Value) -> Option<(String, Vec<(String, Bytes)>)> {
    let Entry::Present { id, fields, .. } = any_entry(value)? else { return None };
    let with_text_name = |(name, value): (Bytes, Bytes)| Some((String::from_utf8(name.into()).ok()?, value));
    Some((id, fields.into_iter().map(with_text_name).collect::<Option<_>>()?))
}

/// Returns the value of a field as text. Bytes that are not UTF-8 are replaced.
pub(crate) fn field(fields: &[(String, Bytes)], name: &str) -> Option<String> {
    let (_, value) = fields.iter().find(|(key, _)| key == name)?;
    Some(String::from_utf8_lossy(value).into_owned())
}

/// A stream entry that another program may have written, so its field names may be binary.
pub(crate) enum Entry {
    Present {
        id: String,
        fields: Vec<(Bytes, Bytes)>,
        /// The values after the fields, such as the delivery count of a claimed entry.
        extras: Vec<Value>,
    },
    /// The entry was deleted from its stream while it was pending.
    Deleted { id: String },
}

/// Parses an [`Entry`].
pub(crate) fn any_entry(value: Value) -> Option<Entry> {
    let mut parts = list(value)?.into_iter();
    let id = text(parts.next()?)?;
    let mut rest = match parts.next() {
        None | Some(Value::Nil) => return Some(Entry::Deleted { id }),
        Some(fields) => list(fields)?.into_iter(),
    };
    let mut fields = Vec::with_capacity(rest.len() / 2);
    while let (Some(name), Some(value)) = (rest.next(), rest.next()) {
        fields.push((bytes(name)?, bytes(value)?));
    }
    Some(Entry::Present { id, fields, extras: parts.collect() })
}

/// Returns the elements of an array of strings.
pub(crate) fn texts(value: Value) -> Option<Vec<String>> {
    list(value)?.into_iter().map(text).collect()
}
