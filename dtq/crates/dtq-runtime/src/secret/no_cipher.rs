//! Replaces `cipher.rs` if the `encryption` feature is disabled. A program that is given keys then stores no secrets at
//! all.

use super::key_ring::OpenError;

#[derive(Clone)]
pub(super) struct Cipher;

impl Cipher {
    pub(super) const KEY_REMEDY: &'static str = "build it with dtq's `encryption` feature, and set DTQ_ENCRYPTION_KEYS";

    pub(super) fn new(_: &[u8; 32]) -> Self {
        Self
    }

    /// No call with a secret is sent, because it cannot be encrypted.
    pub(super) fn hash(&self, _: &[u8]) -> u64 {
        0
    }

    pub(super) fn encrypt(&self, _: &str, _: &[u8]) -> Result<Vec<u8>, &'static str> {
        Err("this program has encryption keys, but cannot encrypt a secret: build it with dtq's `encryption` feature")
    }

    pub(super) fn decrypt(&self, id: &str, _: &[u8]) -> Result<Vec<u8>, OpenError> {
        Err(OpenError::MissingKey(id.to_owned()))
    }
}
