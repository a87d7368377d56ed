//! The keys with which secrets are encrypted and decrypted.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::cipher::Cipher;

/// The environment variable from which a new client reads its key ring.
const KEYS_VARIABLE: &str = "DTQ_ENCRYPTION_KEYS";

/// The maximum length of a key id in bytes.
const MAX_ID_LEN: usize = 32;

/// Why a program that has chosen no key ring refuses a secret.
pub(crate) const NO_KEY: &str = "a `Secret` needs an encryption key: with dtq's `encryption` feature, set \
    DTQ_ENCRYPTION_KEYS=1:KEY in all your programs, with a KEY from `openssl rand -base64 32`; to store secrets \
    readably, set DTQ_ENCRYPTION_KEYS=none";

/// The keys for [secrets](crate::Secret). The first key encrypts new values, and each key decrypts those with its id.
///
/// A client reads its key ring from the `DTQ_ENCRYPTION_KEYS` environment variable, or gets one from
/// [`Client::with_key_ring`](crate::Client::with_key_ring). As text, a key ring is a list of `id:key` pairs, separated
/// by commas. Each key is 32 random bytes in Base64, as `openssl rand -base64 32` prints them.
///
/// The algorithm is XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha), with a random 192-bit nonce for each value.
///
/// To rotate keys, first add the new key in second place in every program, then move it to the front. Remove the old
/// key once no stored task needs it, because dtq does not re-encrypt stored values. A repeated call
/// with a secret needs it too, for as long as its idempotency key is remembered.
///
/// ```
/// use dtq::KeyRing;
///
/// # let (new_key, old_key) = ([2; 32], [1; 32]);
/// let key_ring = KeyRing::new("2027", new_key)?.with_key("2026", old_key)?;
/// assert_eq!(format!("{key_ring:?}"), r#"KeyRing(["2027", "2026"])"#);
/// # Ok::<(), dtq::KeyRingError>(())
/// ```
#[derive(Clone)]
pub struct KeyRing(Keys);

#[derive(Clone)]
enum Keys {
    /// Never empty.
    Some(Arc<[Key]>),
    Unencrypted,
    /// Secrets are refused for this reason.
    Refused(&'static str),
}

#[derive(Clone)]
struct Key {
    id: String,
    cipher: Cipher,
}

/// The error returned for an invalid key ring. Its message never contains a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyRingError {
    /// An id is empty, too long, or has other characters.
    #[error("a key id must have 1 to 32 characters from `a-z A-Z 0-9 _ - .`")]
    InvalidId,
    /// Two keys have this id.
    #[error("two keys have the id {0:?}: give each key its own id")]
    DuplicateId(String),
    /// The entry at this position of the text, counted from 1, is not an id and a key.
    #[error("entry {0} is not `id:key` with a Base64-encoded 32-byte key: create a key with `openssl rand -base64 32`")]
    InvalidEntry(usize),
}

/// Why a stored secret cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    #[error(
        "a secret needs the encryption key {0:?}, which this program does not have: {remedy}",
        remedy = Cipher::KEY_REMEDY
    )]
    MissingKey(String),
    #[error(
        "a secret cannot be decrypted: it was changed in the store, or two programs have different keys with the same \
         id"
    )]
    Damaged,
}

impl KeyRing {
    /// Creates a key ring that encrypts with this key. The id is stored with each value.
    ///
    /// # Errors
    /// Returns [`KeyRingError::InvalidId`] unless the id has 1 to 32 ASCII letters, digits, `_`, `-` or `.`.
    pub fn new(id: &str, key: [u8; 32]) -> Result<Self, KeyRingError> {
        Self::unencrypted().with_key(id, key)
    }

    /// Adds a key that only decrypts: an old one, or one that other programs will soon encrypt with.
    ///
    /// # Errors
    /// Returns [`KeyRingError::InvalidId`] if the id is invalid, or [`KeyRingError::DuplicateId`] if another key has
    /// it.
    pub fn with_key(self, id: &str, key: [u8; 32]) -> Result<Self, KeyRingError> {
        if !is_id(id) {
            return Err(KeyRingError::InvalidId);
        }
        if self.key(id).is_some() {
            return Err(KeyRingError::DuplicateId(id.to_owned()));
        }
        let key = Key { id: id.to_owned(), cipher: Cipher::new(&key) };
        Ok(Self(Keys::Some(self.keys().iter().cloned().chain([key]).collect())))
    }

    /// Creates a key ring without keys, which stores secrets only Base64-encoded. As text, it is `none`.
    pub const fn unencrypted() -> Self {
        Self(Keys::Unencrypted)
    }

    /// Returns the key ring of a program that has chosen none.
    pub(crate) const fn missing() -> Self {
        Self(Keys::Refused(NO_KEY))
    }

    /// Returns a key ring that refuses all secrets, for a call that could belong to several clients.
    pub(crate) const fn ambiguous() -> Self {
        Self(Keys::Refused(
            "this process uses several stores, so a secret could get the wrong encryption key: name the client with \
             `.on(&client)`",
        ))
    }

    /// Reads the key ring from the environment. The error names the variable and the remedy.
    pub(crate) fn from_env() -> Result<Self, String> {
        let Some(text) = std::env::var_os(KEYS_VARIABLE) else { return Ok(Self::missing()) };
        // An empty value is an error, too. It is usually a variable that was not set, and must not turn encryption off.
        text.to_string_lossy().parse().map_err(|error| format!("{KEYS_VARIABLE} is invalid: {error}"))
    }

    /// Returns true if it encrypts secrets.
    pub(crate) fn has_keys(&self) -> bool {
        !self.keys().is_empty()
    }

    /// Returns true if the program has chosen neither keys nor plain storage.
    pub(crate) const fn refuses_secrets(&self) -> bool {
        matches!(self.0, Keys::Refused(_))
    }

    /// Returns the keyed hash of a text under each key.
    pub(super) fn hashes(&self, text: &[u8]) -> Vec<u64> {
        self.keys().iter().map(|key| key.cipher.hash(text)).collect()
    }

    fn keys(&self) -> &[Key] {
        if let Keys::Some(keys) = &self.0 { keys } else { &[] }
    }

    fn key(&self, id: &str) -> Option<&Key> {
        self.keys().iter().find(|key| key.id == id)
    }

    /// Returns the stored text of a secret: `KEY_ID:BASE64`. The id is empty if the value is not encrypted.
    pub(super) fn seal(&self, plaintext: &[u8]) -> Result<String, &'static str> {
        if let Keys::Refused(reason) = self.0 {
            return Err(reason);
        }
        Ok(match self.keys().first() {
            Some(Key { id, cipher }) => format!("{id}:{}", BASE64_STANDARD.encode(cipher.encrypt(id, plaintext)?)),
            None => format!(":{}", BASE64_STANDARD.encode(plaintext)),
        })
    }

    /// Returns the plaintext of a stored secret.
    pub(crate) fn open(&self, stored: &str) -> Result<Vec<u8>, OpenError> {
        let (id, data) = stored.split_once(':').ok_or(OpenError::Damaged)?;
        let data = BASE64_STANDARD.decode(data).map_err(|_| OpenError::Damaged)?;
        match self.key(id) {
            Some(key) => key.cipher.decrypt(id, &data),
            None if id.is_empty() => Ok(data),
            None if is_id(id) => Err(OpenError::MissingKey(id.to_owned())),
            None => Err(OpenError::Damaged),
        }
    }
}

fn is_id(id: &str) -> bool {
    (1..=MAX_ID_LEN).contains(&id.len())
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
}

impl FromStr for KeyRing {
    type Err = KeyRingError;

    fn from_str(text: &str) -> Result<Self, KeyRingError> {
        if text.trim().eq_ignore_ascii_case("none") {
            return Ok(Self::unencrypted());
        }
        let mut key_ring = Self::unencrypted();
        for (index, entry) in text.split(',').enumerate() {
            let (id, key) = parse_entry(entry.trim()).ok_or(KeyRingError::InvalidEntry(index + 1))?;
            key_ring = key_ring.with_key(id, key)?;
        }
        Ok(key_ring)
    }
}

fn parse_entry(entry: &str) -> Option<(&str, [u8; 32])> {
    let (id, key) = entry.split_once(':')?;
    Some((id, BASE64_STANDARD.decode(key).ok()?.try_into().ok()?))
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<_> = self.keys().iter().map(|key| &key.id).collect();
        f.debug_tuple("KeyRing").field(&ids).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: &str, byte: u8) -> String {
        format!("{id}:{}", BASE64_STANDARD.encode([byte; 32]))
    }

    #[test]
    fn an_invalid_text_is_rejected_by_position() {
        let error = |text: &str| text.parse::<KeyRing>().unwrap_err();
        assert_eq!(error(""), KeyRingError::InvalidEntry(1));
        assert_eq!(error(&format!("{},b:c2hvcnQ=", entry("a", 1))), KeyRingError::InvalidEntry(2));
        assert_eq!(error(&entry("a b", 1)), KeyRingError::InvalidId);
        assert_eq!(error(&[entry("a", 1), entry("a", 2)].join(",")), KeyRingError::DuplicateId("a".into()));
    }

    #[cfg(feature = "encryption")]
    #[test]
    fn the_first_key_encrypts_and_all_keys_decrypt() {
        let old: KeyRing = entry("old", 1).parse().unwrap();
        let both: KeyRing = [entry("new", 2), entry("old", 1)].join(", ").parse().unwrap();
        assert_eq!(both.open(&old.seal(b"1").unwrap()), Ok(b"1".to_vec()));
        assert_eq!(old.open(&both.seal(b"1").unwrap()), Err(OpenError::MissingKey("new".into())));
        assert_ne!(old.seal(b"1"), old.seal(b"1"), "each value has its own nonce");
    }

    #[cfg(feature = "encryption")]
    #[test]
    fn each_changed_byte_is_detected() {
        let key_ring = KeyRing::new("k", [1; 32]).unwrap();
        let data = BASE64_STANDARD.decode(&key_ring.seal(b"value").unwrap()["k:".len()..]).unwrap();
        for position in 0..data.len() {
            let mut changed = data.clone();
            changed[position] ^= 1;
            for damaged in [&changed, &data[..position]] {
                let stored = format!("k:{}", BASE64_STANDARD.encode(damaged));
                assert_eq!(key_ring.open(&stored), Err(OpenError::Damaged), "{position}");
            }
        }
    }

    #[cfg(not(feature = "encryption"))]
    #[test]
    fn without_the_feature_a_key_ring_stores_no_plaintext() {
        assert!(KeyRing::new("k", [1; 32]).unwrap().seal(b"1").unwrap_err().contains("`encryption` feature"));
    }
}
