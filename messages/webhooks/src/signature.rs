//! Secrets and signatures. Every scheme signs with HMAC-SHA256.

use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
use base64::{Engine as _, alphabet};
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::HeaderValue;
use sha2::Sha256;
use thiserror::Error;

use crate::scheme::Scheme;

const SECRET_PREFIX: &str = "whsec_";
pub(crate) const SIGNATURE_PREFIX: &str = "v1,";

/// Polar follows Standard Webhooks, but the key of a secret with this prefix is its text.
const POLAR_PREFIX: &str = "polar_whs_";

/// Base64 with optional padding, because some senders issue secrets without it.
const SECRET_BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    PAD.with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// A secret that cannot be used.
#[derive(Debug, Error)]
pub enum SecretError {
    /// The secret is empty, or a secret of Standard Webhooks is not valid Base64.
    #[error(
        "invalid webhook secret: expected {SECRET_PREFIX} followed by Base64, as issued by the sender; for GitHub, use \
         WebhookOptions::github"
    )]
    Unreadable,
    /// There is no secret.
    #[error("no secret to verify webhook signatures: set secrets or secret_file")]
    Missing,
}

/// The key that has signed a request.
pub(crate) struct SigningKey(Hmac<Sha256>);

impl SigningKey {
    /// The response to an endpoint verification challenge. It uses a derived key, so that it cannot serve as
    /// a webhook's signature.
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
    pub(crate) fn read<'a>(
        scheme: Scheme,
        secrets: impl Iterator<Item = &'a str>,
    ) -> Result<Self, SecretError> {
        let keys = secrets.map(|secret| {
            let key = decode_secret(scheme, secret.trim()).filter(|key| !key.is_empty());
            let key = key.and_then(|key| Hmac::new_from_slice(&key).ok());
            key.ok_or(SecretError::Unreadable)
        });
        keys.collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn first(&self) -> Option<SigningKey> {
        self.0.first().cloned().map(SigningKey)
    }

    /// Returns the first key with which one of the signatures covers the prefix, followed by the payload.
    pub(crate) fn verify(&self, signatures: &[Vec<u8>], prefix: &str, payload: &[u8]) -> Option<SigningKey> {
        let key = self.0.iter().find(|&key| {
            // Hashes the content once for each key, and not for each signature.
            let signed = key.clone().chain_update(prefix).chain_update(payload);
            signatures
                .iter()
                .any(|signature| signed.clone().verify_slice(signature).is_ok())
        });
        key.cloned().map(SigningKey)
    }
}

fn decode_secret(scheme: Scheme, secret: &str) -> Option<Vec<u8>> {
    match scheme {
        Scheme::Standard if !secret.starts_with(POLAR_PREFIX) => {
            // Supabase puts the version of the signature in front.
            let secret = secret.strip_prefix(SIGNATURE_PREFIX).unwrap_or(secret);
            SECRET_BASE64
                .decode(secret.strip_prefix(SECRET_PREFIX).unwrap_or(secret))
                .ok()
        }
        // Stripe's secrets begin with `whsec_`, too, but the whole text is the key.
        Scheme::Standard | Scheme::Stripe | Scheme::GitHub => Some(secret.into()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_secret_is_refused_without_showing_it() {
        for secret in ["whsec_", "whsec_%%", "hush!"] {
            let error = Keys::read(Scheme::Standard, [secret].into_iter())
                .err()
                .unwrap()
                .to_string();
            assert!(!error.contains("hush") && !error.contains("%%"), "{error}");
        }
    }
}
