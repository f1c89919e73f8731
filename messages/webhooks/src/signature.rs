//! The signatures of Standard Webhooks: HMAC-SHA256 over id, time and content.

use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
use base64::{Engine as _, alphabet};
use hmac::{Hmac, Mac as _};
use http::HeaderValue;
use sha2::Sha256;
use thiserror::Error;

const SECRET_PREFIX: &str = "whsec_";
const SIGNATURE_PREFIX: &str = "v1,";

/// Base64 with optional padding, because some senders issue secrets without it.
const SECRET_BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    PAD.with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// A secret that cannot be used.
#[derive(Debug, Error)]
pub enum SecretError {
    /// The secret is empty, or not valid Base64.
    #[error("invalid webhook secret: expected {SECRET_PREFIX} followed by Base64, as issued by the sender")]
    Unreadable,
    /// There is no secret.
    #[error("no secret to verify webhook signatures: set secrets or secret_file")]
    Missing,
}

/// The key that has signed a request.
pub(crate) struct SigningKey(Hmac<Sha256>);

impl SigningKey {
    /// The response to an endpoint verification challenge. It uses a derived key, so that it cannot serve as a webhook's signature.
    pub(crate) fn respond(self, challenge: &[u8]) -> Option<HeaderValue> {
        let derived = self.0.chain_update(b"wev-v1").finalize().into_bytes();
        let key = Hmac::<Sha256>::new_from_slice(&derived).ok()?;
        let signature = STANDARD.encode(key.chain_update(challenge).finalize().into_bytes());
        HeaderValue::try_from(format!("{SIGNATURE_PREFIX}{signature}")).ok()
    }
}

/// The keys with which a sender may sign.
pub(crate) struct Keys(Vec<Hmac<Sha256>>);

impl Keys {
    /// Parses secrets in the format in which senders issue them, such as `whsec_…`.
    pub(crate) fn read<'a>(secrets: impl Iterator<Item = &'a str>) -> Result<Self, SecretError> {
        let keys = secrets.map(|secret| {
            let secret = secret.trim();
            let encoded = secret.strip_prefix(SECRET_PREFIX).unwrap_or(secret);
            let key = SECRET_BASE64.decode(encoded).ok().filter(|key| !key.is_empty());
            let key = key.and_then(|key| Hmac::new_from_slice(&key).ok());
            key.ok_or(SecretError::Unreadable)
        });
        keys.collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the first key that matches a signature. Signatures are separated by spaces.
    pub(crate) fn verify(
        &self,
        signatures: &str,
        id: &str,
        time: &str,
        payload: &[u8],
    ) -> Option<SigningKey> {
        let signatures = signatures
            .split(' ')
            .filter_map(|signature| signature.strip_prefix(SIGNATURE_PREFIX))
            .filter_map(|signature| STANDARD.decode(signature).ok());
        let signatures: Vec<_> = signatures.collect();
        let key = self.0.iter().find(|&key| {
            // Hashes the content once for each key, and not for each signature.
            let mut signed = key.clone();
            for part in [id.as_bytes(), b".", time.as_bytes(), b".", payload] {
                signed.update(part);
            }
            signatures
                .iter()
                .any(|signature| signed.clone().verify_slice(signature).is_ok())
        });
        key.cloned().map(SigningKey)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    const SIGNATURE: &str = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
    const ID: &str = "msg_p5jXN8AQM9LWM0D4loKWxJek";
    const TIME: &str = "1614265330";
    const PAYLOAD: &[u8] = br#"{"test": 2432232314}"#;

    #[test]
    fn a_signature_covers_id_time_and_content() {
        let keys = Keys::read(["whsec_AAAA", SECRET].into_iter()).unwrap();
        let several = format!("v1,AAAA v1a,{} {SIGNATURE}", &SIGNATURE[3..]);
        for signatures in [SIGNATURE, &several] {
            assert!(
                keys.verify(signatures, ID, TIME, PAYLOAD).is_some(),
                "{signatures}"
            );
        }
        assert!(keys.verify(SIGNATURE, "msg", TIME, PAYLOAD).is_none());
        assert!(keys.verify(SIGNATURE, ID, "1614265331", PAYLOAD).is_none());
        assert!(keys.verify(SIGNATURE, ID, TIME, b"{}").is_none());
        for signatures in ["", "v1,", &SIGNATURE[3..], &SIGNATURE[..20], "v2,AAAA"] {
            assert!(
                keys.verify(signatures, ID, TIME, PAYLOAD).is_none(),
                "{signatures}"
            );
        }
        let others = Keys::read(["whsec_AAAA"].into_iter()).unwrap();
        assert!(others.verify(SIGNATURE, ID, TIME, PAYLOAD).is_none());
    }

    #[test]
    fn an_unreadable_secret_is_refused_without_showing_it() {
        for secret in ["whsec_", "whsec_%%", "hush!"] {
            let error = Keys::read([secret].into_iter()).err().unwrap().to_string();
            assert!(!error.contains("hush") && !error.contains("%%"), "{error}");
        }
    }
}
