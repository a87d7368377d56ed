//! Encrypts with XChaCha20-Poly1305. Its 24-byte nonces are long enough to be chosen at random. Compares with
//! HMAC-SHA256, under a key that is derived from the same one.

use chacha20poly1305::aead::{Aead, Generate, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use hmac::{Hmac, Mac};
use sha2::Sha256;

use super::key_ring::OpenError;

const NONCE_LEN: usize = 24;

#[derive(Clone)]
pub(super) struct Cipher {
    encryption: XChaCha20Poly1305,
    comparison: Hmac<Sha256>,
}

impl Cipher {
    pub(super) const KEY_REMEDY: &'static str = "add it to DTQ_ENCRYPTION_KEYS, or to the client's key ring";

    pub(super) fn new(key: &[u8; 32]) -> Self {
        let derived = hmac(key).chain_update("dtq: compare secrets").finalize().into_bytes();
        Self { encryption: XChaCha20Poly1305::new(key.into()), comparison: hmac(&derived.into()) }
    }

    /// Returns the first 64 bits of the HMAC.
    pub(super) fn hash(&self, text: &[u8]) -> u64 {
        let tag = self.comparison.clone().chain_update(text).finalize().into_bytes();
        tag.iter().take(8).fold(0, |hash, &byte| hash << 8 | u64::from(byte))
    }

    /// Returns the nonce, followed by the ciphertext and its tag. The tag also covers the key id.
    pub(super) fn encrypt(&self, id: &str, plaintext: &[u8]) -> Result<Vec<u8>, &'static str> {
        let nonce = XNonce::try_generate()
            .map_err(|_| "cannot encrypt a secret: the system's random number generator failed")?;
        let encrypted = self.encryption.encrypt(&nonce, Payload { msg: plaintext, aad: id.as_bytes() });
        Ok([&nonce[..], &encrypted.map_err(|_| "a secret is too large to be encrypted")?].concat())
    }

    pub(super) fn decrypt(&self, id: &str, data: &[u8]) -> Result<Vec<u8>, OpenError> {
        let (nonce, ciphertext) = data.split_first_chunk::<NONCE_LEN>().ok_or(OpenError::Damaged)?;
        self.encryption
            .decrypt(nonce.into(), Payload { msg: ciphertext, aad: id.as_bytes() })
            .map_err(|_| OpenError::Damaged)
    }
}

/// HMAC pads a key with zeros to the size of a block.
fn hmac(key: &[u8; 32]) -> Hmac<Sha256> {
    let mut block = [0; 64];
    block[..32].copy_from_slice(key);
    Hmac::new(&block.into())
}
