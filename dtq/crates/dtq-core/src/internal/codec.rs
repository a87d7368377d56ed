//! Encodes and decodes results and other stored values as JSON.

use std::cell::Cell;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::ser::Error as _;

use super::decode_errors::without_values;
use super::faithful::Faithful;

/// The maximum nesting of arrays and objects within a value. `serde_json` writes more, but does not decode it.
pub const MAX_DEPTH: usize = 127;

thread_local! {
    static IS_DECODING_STORED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a function that decodes JSON from the store. Secrets are decrypted only there. Otherwise a request with a
/// stolen ciphertext could make the application decrypt it.
pub fn decoding_stored<R>(decode: impl FnOnce() -> R) -> R {
    let _stored = DecodingStored::enter();
    decode()
}

/// Has the effect of [`decoding_stored`] on this thread until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct DecodingStored {
    was_active: bool,
    not_send: PhantomData<*const ()>,
}

impl DecodingStored {
    /// Creates the guard.
    pub fn enter() -> Self {
        Self { was_active: IS_DECODING_STORED.replace(true), not_send: PhantomData }
    }
}

impl Drop for DecodingStored {
    fn drop(&mut self) {
        IS_DECODING_STORED.set(self.was_active);
    }
}

/// Returns true inside [`decoding_stored`].
pub fn is_decoding_stored() -> bool {
    IS_DECODING_STORED.get()
}

/// Encodes a value. Returns an error if it could not be decoded as the same value.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, String> {
    to_json(value).map(Bytes::from).map_err(|error| error.to_string())
}

/// Serializes one of dtq's own values. Cannot fail: they only contain text and numbers.
pub fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// Like [`encode`], with the types of `serde_json`.
pub(crate) fn to_json<T: Serialize + ?Sized>(value: &T) -> serde_json::Result<Vec<u8>> {
    let json = serde_json::to_vec(&Faithful::new(value))?;
    if is_deeper_than(&json, MAX_DEPTH) {
        let message = format!("it is nested more than {MAX_DEPTH} levels deep, and could not be decoded");
        return Err(serde_json::Error::custom(message));
    }
    Ok(json)
}

/// Returns true if arrays and objects are nested more than `limit` levels deep.
pub fn is_deeper_than(json: &[u8], limit: usize) -> bool {
    // Fast path: most values have fewer arrays and objects than that in total.
    if json.iter().filter(|byte| matches!(byte, b'[' | b'{')).count() <= limit {
        return false;
    }
    let mut depth = 0_usize;
    let mut in_text = false;
    let mut escaped = false;
    for byte in json {
        if escaped {
            escaped = false;
            continue;
        }
        match byte {
            b'\\' => escaped = true,
            b'"' => in_text = !in_text,
            b'[' | b'{' if !in_text => depth += 1,
            b']' | b'}' if !in_text => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > limit {
            return true;
        }
    }
    false
}

/// Decodes a value. The error does not quote it.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    decoding_stored(|| serde_json::from_slice(bytes)).map_err(|error| without_values(&error.to_string()))
}

/// Encodes a result. JSON `null` gives `None`, so that it takes no space in a store.
pub fn encode_result<T: Serialize>(value: &T) -> Result<Option<Bytes>, String> {
    let json = to_json(value).map_err(|error| error.to_string())?;
    if json == b"null" { Ok(None) } else { Ok(Some(json.into())) }
}

/// Decodes a result. `None` is decoded as JSON `null`.
pub fn decode_result<T: DeserializeOwned>(bytes: Option<&Bytes>) -> Result<T, String> {
    decode(bytes.map_or(b"null".as_slice(), Bytes::as_ref))
}
