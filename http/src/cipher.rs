//! Encrypts stored responses with ChaCha20-Poly1305, under a secret that is derived from the caller and its
//! idempotency key.
//!
//! Responses may contain credentials or personal data, and a database server shows values in its log, its
//! statistics and its backups. The server receives only a different hash of the idempotency key, never the
//! secret. A response whose idempotency key can be guessed is not protected.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use thiserror::Error;

/// The first byte of a record. The nonce, the ciphertext and the tag follow.
const FORMAT: u8 = 1;

/// The cipher for the responses of one idempotency key.
pub(crate) struct Cipher {
    secret: [u8; 32],
}

#[derive(Debug, Error, PartialEq, Eq)]
pub(crate) enum CipherError {
    #[error("cannot encrypt the response: the random number generator failed")]
    Encryption,
    #[error(
        "the stored response has format {0}, and this version reads format {FORMAT}: upgrade the service"
    )]
    Format(u8),
    #[error("the stored response is damaged")]
    Damaged,
}

impl Cipher {
    pub(crate) fn new(secret: [u8; 32]) -> Self {
        Self { secret }
    }

    /// Encrypts the concatenation of these parts.
    pub(crate) fn encrypt(&self, parts: &[&[u8]]) -> Result<Vec<u8>, CipherError> {
        // The nonce is random to prevent its reuse: after a rollback the same secret encrypts a second
        // response, and the server may have logged both.
        let mut nonce = [0; NONCE_LEN];
        let random = SystemRandom::new().fill(&mut nonce);
        random.map_err(|_| CipherError::Encryption)?;

        let length: usize = parts.iter().map(|part| part.len()).sum();
        let mut record = Vec::with_capacity(1 + NONCE_LEN + length + MAX_TAG_LEN);
        record.push(FORMAT);
        record.extend_from_slice(&nonce);
        for part in parts {
            record.extend_from_slice(part);
        }
        let (nonce, text) = (Nonce::assume_unique_for_key(nonce), &mut record[1 + NONCE_LEN..]);
        let tag = self
            .key()
            .seal_in_place_separate_tag(nonce, Aad::from([FORMAT]), text);
        record.extend_from_slice(tag.map_err(|_| CipherError::Encryption)?.as_ref());
        Ok(record)
    }

    /// Decrypts a record that [`encrypt`](Self::encrypt) produced.
    pub(crate) fn decrypt(&self, record: &[u8]) -> Result<Vec<u8>, CipherError> {
        let (nonce, text) = match record.split_first() {
            Some((&FORMAT, rest)) => rest.split_first_chunk().ok_or(CipherError::Damaged)?,
            Some((&format, _)) => return Err(CipherError::Format(format)),
            None => return Err(CipherError::Damaged),
        };
        let (nonce, mut text) = (Nonce::assume_unique_for_key(*nonce), text.to_vec());
        let opened = self.key().open_in_place(nonce, Aad::from([FORMAT]), &mut text);
        let length = opened.map_err(|_| CipherError::Damaged)?.len();
        text.truncate(length);
        Ok(text)
    }

    fn key(&self) -> LessSafeKey {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.secret);
        LessSafeKey::new(key.expect("the cipher takes a key of 32 bytes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_record_with_the_same_secret_is_decrypted() {
        let cipher = Cipher::new([1; 32]);
        let record = cipher.encrypt(&[b"token ", b"4711"]).unwrap();
        assert_eq!(cipher.decrypt(&record).unwrap(), b"token 4711");
        assert_ne!(cipher.encrypt(&[b"token 4711"]).unwrap(), record);
        assert_eq!(Cipher::new([2; 32]).decrypt(&record), Err(CipherError::Damaged));
        for index in 0..record.len() {
            assert_eq!(cipher.decrypt(&record[..index]), Err(CipherError::Damaged));
            let mut flipped = record.clone();
            flipped[index] ^= 2;
            let expected = match index {
                0 => CipherError::Format(3),
                _ => CipherError::Damaged,
            };
            assert_eq!(cipher.decrypt(&flipped), Err(expected));
        }
    }
}
