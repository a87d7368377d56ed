//! Encrypts with XChaCha20-Poly1305. Its 24-byte nonces are long enough to be chosen at random.

use chacha20poly1305::aead::{Aead, Generate, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};

use super::key_ring::OpenError;

const NONCE_LEN: usize = 24;

#[derive(Clone)]
pub(super) struct Cipher(XChaCha20Poly1305);

impl Cipher {
    pub(super) const KEY_REMEDY: &'static str = "add it to DTQ_ENCRYPTION_KEYS, or to the client's key ring";

    pub(super) fn new(key: &[u8; 32]) -> Self {
        Self(XChaCha20Poly1305::new(key.into()))
    }

    /// Returns the nonce, followed by the ciphertext and its tag. The tag also covers the key id.
    pub(super) fn encrypt(&self, id: &str, plaintext: &[u8]) -> Result<Vec<u8>, &'static str> {
        let nonce = XNonce::try_generate()
            .map_err(|_| "cannot encrypt a secret: the system's random number generator failed")?;
        let encrypted = self.0.encrypt(&nonce, Payload { msg: plaintext, aad: id.as_bytes() });
        Ok([&nonce[..], &encrypted.map_err(|_| "a secret is too large to be encrypted")?].concat())
    }

    pub(super) fn decrypt(&self, id: &str, data: &[u8]) -> Result<Vec<u8>, OpenError> {
        let (nonce, ciphertext) = data.split_first_chunk::<NONCE_LEN>().ok_or(OpenError::Damaged)?;
        self.0.decrypt(nonce.into(), Payload { msg: ciphertext, aad: id.as_bytes() }).map_err(|_| OpenError::Damaged)
    }
}
