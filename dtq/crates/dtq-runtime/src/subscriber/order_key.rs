//! The key template of `ordered_by`. Messages with the same key are handled one after the other.

use std::collections::BTreeMap;

use dtq_core::types::Incoming;
use serde_json::Value;
use serde_json::value::RawValue;

/// A template such as `{customer}` or `{shop.id}/{customer}`. Fields are searched in the JSON payload, then
/// in the fields of a stream entry, then in the headers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OrderKey(&'static str);

impl OrderKey {
    /// Checks a template.
    ///
    /// # Errors
    /// Returns a description of the problem.
    pub(crate) fn parse(template: &'static str) -> Result<Self, &'static str> {
        let braces: String = template.matches(['{', '}']).collect();
        let are_paired = braces.replace("{}", "").is_empty();
        let has_empty_name = template.contains("{}");
        if braces.is_empty() || !are_paired || has_empty_name {
            return Err("ordered_by: write each field in braces, such as \"{customer}\"");
        }
        Ok(Self(template))
    }

    /// Returns the key of a message.
    ///
    /// # Errors
    /// Returns an error that names the missing field.
    pub(crate) fn of(&self, message: &Incoming) -> Result<String, String> {
        let json: Option<&RawValue> = message.payload.as_ref().and_then(|payload| serde_json::from_slice(payload).ok());
        // Text and names alternate.
        let pieces = self.0.split(['{', '}']).enumerate().map(|(n, piece)| match n % 2 {
            0 => Ok(piece.to_owned()),
            _ => field(piece, json, message).ok_or_else(|| format!("ordered_by: the message has no field {piece:?}")),
        });
        pieces.collect()
    }
}

/// Returns a field as text: from the payload, or else the stream entry, or else the headers.
fn field(name: &str, json: Option<&RawValue>, message: &Incoming) -> Option<String> {
    if let Some(json) = json
        && let Some(text) = json_field(json, name)
    {
        return Some(text);
    }
    if let Some((_, value)) = message.fields.iter().find(|(key, _)| key == name.as_bytes())
        && let Ok(text) = String::from_utf8(value.to_vec())
    {
        return Some(text);
    }
    message.header_text(name).map(str::to_owned)
}

/// Returns the value at a path such as `shop.id`. A string loses its quotes.
fn json_field(json: &RawValue, path: &str) -> Option<String> {
    // Only the field is parsed, because a handler may ignore other parts that no `Value` can represent, such as a huge
    // number.
    let field = path.split('.').try_fold(json, child)?;
    match serde_json::from_str::<Value>(field.get()).ok()? {
        Value::String(text) => Some(text),
        other => Some(other.to_string()),
    }
}

fn child<'a>(object: &'a RawValue, name: &str) -> Option<&'a RawValue> {
    serde_json::from_str::<BTreeMap<String, &RawValue>>(object.get()).ok()?.remove(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(template: &'static str, payload: &'static str) -> Result<String, String> {
        let headers = vec![("tenant".to_owned(), "acme".into())];
        let fields = vec![("region".into(), "eu".into())];
        let message = Incoming { payload: Some(payload.into()), headers, fields, ..Incoming::default() };
        OrderKey::parse(template)?.of(&message)
    }

    #[test]
    fn fields_come_from_the_payload_the_entry_or_the_headers() {
        assert_eq!(key("{customer}", r#"{"customer":"c7"}"#).unwrap(), "c7");
        assert_eq!(key("{customer.id}/x", r#"{"customer":{"id":17}}"#).unwrap(), "17/x");
        assert_eq!(key("{tenant}", r#"{"pad":1e999,"tenant":"globex"}"#).unwrap(), "globex");
        assert_eq!(key("{tenant}-{region}", "no json").unwrap(), "acme-eu");
        assert!(key("{customer}", "{}").unwrap_err().contains("customer"));
    }

    #[test]
    fn a_template_must_name_a_field() {
        for wrong in ["", "customer", "{customer", "{}", "{a{b}"] {
            assert!(OrderKey::parse(wrong).is_err(), "{wrong}");
        }
    }
}
