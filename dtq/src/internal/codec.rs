//! Encodes and decodes results and other stored values as JSON.

use std::cell::Cell;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::finite_numbers;

thread_local! {
    static IS_DECODING_STORED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a function that decodes JSON from the store. Secrets are decrypted only there. Otherwise a request with a stolen
/// ciphertext could make the application decrypt it.
pub(crate) fn decoding_stored<R>(decode: impl FnOnce() -> R) -> R {
    struct Restore(bool);

    impl Drop for Restore {
        fn drop(&mut self) {
            IS_DECODING_STORED.set(self.0);
        }
    }

    let _restore = Restore(IS_DECODING_STORED.replace(true));
    decode()
}

/// Returns true inside [`decoding_stored`].
pub(crate) fn is_decoding_stored() -> bool {
    IS_DECODING_STORED.get()
}

/// Encodes a value.
pub(crate) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Bytes, String> {
    json_of(value).map(Bytes::from)
}

/// Serializes one of dtq's own values. Cannot fail: they only contain text and numbers.
pub(crate) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

fn json_of<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, String> {
    let json = serde_json::to_vec(value).map_err(|error| error.to_string())?;
    finite_numbers::check(value, &json).map_err(|error| error.to_string())?;
    Ok(json)
}

/// Decodes a value.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    decoding_stored(|| serde_json::from_slice(bytes)).map_err(|error| error.to_string())
}

/// Encodes a result. JSON `null` gives `None`, so that it takes no space in a store.
pub(crate) fn encode_result<T: Serialize>(value: &T) -> Result<Option<Bytes>, String> {
    Ok(Some(json_of(value)?).filter(|json| json != b"null").map(Bytes::from))
}

/// Decodes a result. `None` is decoded as JSON `null`.
pub(crate) fn decode_result<T: DeserializeOwned>(bytes: Option<&Bytes>) -> Result<T, String> {
    decode(bytes.map_or(b"null".as_slice(), Bytes::as_ref))
}
