//! Where each sender puts its signatures, what they cover, and how it identifies a message.
//!
//! An endpoint accepts one scheme, and never lets the request choose. Otherwise the text that Stripe has
//! signed would pass as the body of a request from GitHub, with any id and at any time.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue};
use serde::Deserialize;

use crate::refusal::Refusal;
use crate::signature::{Keys, SIGNATURE_PREFIX, SigningKey};

/// Maximum difference between a request's timestamp and this server's clock. An older request may be a
/// replay.
const TOLERANCE: Duration = Duration::from_secs(5 * 60);

/// Maximum characters of an id, which becomes a key of the inbox.
const MAX_ID: usize = 255;

/// How a sender signs its webhooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scheme {
    /// Standard Webhooks, also with the header names of Svix. The signature covers the id, the time and the
    /// body.
    Standard,
    /// `Stripe-Signature`, which covers the time and the body. The id is in the body.
    Stripe,
    /// `X-Hub-Signature-256`, which covers only the body. The id is `X-GitHub-Delivery`.
    GitHub,
}

impl Scheme {
    /// The header with the signatures.
    pub(crate) fn signatures(self, headers: &HeaderMap) -> Option<&str> {
        match self {
            Self::Standard => header(headers, "webhook-signature").or(header(headers, "svix-signature")),
            Self::Stripe => header(headers, "stripe-signature"),
            Self::GitHub => header(headers, "x-hub-signature-256"),
        }
    }

    /// The challenge, if the request is an endpoint verification.
    pub(crate) fn challenge(self, headers: &HeaderMap) -> Option<&[u8]> {
        let challenge = headers.get("webhook-challenge").map(HeaderValue::as_bytes);
        challenge.filter(|_| self == Self::Standard)
    }

    /// What a sender is told if its headers are incomplete.
    pub(crate) fn requirement(self) -> &'static str {
        match self {
            Self::Standard => {
                "the Standard Webhooks headers webhook-id, webhook-timestamp and webhook-signature are required, with an id of at most 255 \
                 characters"
            }
            Self::Stripe => "the header Stripe-Signature is required, with a timestamp",
            Self::GitHub => {
                "the headers X-GitHub-Delivery, X-GitHub-Event and X-Hub-Signature-256 are required: give the webhook a secret at GitHub"
            }
        }
    }

    /// The function of `WebhookOptions` that selects this scheme.
    pub(crate) fn constructor(self) -> &'static str {
        match self {
            Self::Standard => "new",
            Self::Stripe => "stripe",
            Self::GitHub => "github",
        }
    }
}

/// The required headers of a request. The signature is not verified yet.
pub(crate) struct SignedHeaders<'a> {
    signatures: Vec<Vec<u8>>,
    /// What the sender has signed before the body.
    prefix: String,
    /// None if the scheme has it in the body.
    id: Option<&'a str>,
    /// None if the scheme has it in the body.
    kind: Option<&'a str>,
}

/// The member of a body that names the kind of event, at Stripe and as Standard Webhooks recommends.
#[derive(Deserialize)]
struct BodyKind {
    r#type: String,
}

#[derive(Deserialize)]
struct BodyId {
    id: String,
}

impl<'a> SignedHeaders<'a> {
    /// Reads the headers. Fails if a required one is missing, or if the timestamp is outside the tolerance.
    pub(crate) fn of(scheme: Scheme, headers: &'a HeaderMap, now: SystemTime) -> Result<Self, Refusal> {
        let incomplete = Refusal::Headers(scheme);
        let Some(signatures) = scheme.signatures(headers) else {
            let mut schemes = [Scheme::Standard, Scheme::Stripe, Scheme::GitHub].into_iter();
            let other = schemes.find(|other| other.signatures(headers).is_some());
            return Err(other.map_or(incomplete, Refusal::OtherScheme));
        };
        let current = |timestamp: Option<&'a str>| -> Result<&'a str, Refusal> {
            let timestamp = timestamp.ok_or(incomplete)?;
            let time = read_time(timestamp).ok_or(incomplete)?;
            let distance = now.duration_since(time).unwrap_or_else(|ahead| ahead.duration());
            (distance <= TOLERANCE).then_some(timestamp).ok_or(Refusal::Time)
        };
        let header = |name: &str| header(headers, name);
        Ok(match scheme {
            Scheme::Standard => {
                let id = header("webhook-id").or(header("svix-id"));
                let id = id.filter(|id| is_id(id)).ok_or(incomplete)?;
                let timestamp = current(header("webhook-timestamp").or(header("svix-timestamp")))?;
                let signatures = values(signatures, ' ', SIGNATURE_PREFIX);
                Self {
                    signatures: signatures.filter_map(|text| STANDARD.decode(text).ok()).collect(),
                    prefix: format!("{id}.{timestamp}."),
                    id: Some(id),
                    kind: None,
                }
            }
            Scheme::Stripe => Self {
                signatures: decode_hex(values(signatures, ',', "v1=")),
                prefix: format!("{}.", current(values(signatures, ',', "t=").next())?),
                id: None,
                kind: None,
            },
            Scheme::GitHub => Self {
                signatures: decode_hex(values(signatures, ',', "sha256=")),
                prefix: String::new(),
                id: Some(
                    header("x-github-delivery")
                        .filter(|id| is_id(id))
                        .ok_or(incomplete)?,
                ),
                kind: Some(header("x-github-event").ok_or(incomplete)?),
            },
        })
    }

    /// Returns the first key that has signed the request.
    pub(crate) fn verify(&self, keys: &Keys, payload: &[u8]) -> Option<SigningKey> {
        keys.verify(&self.signatures, &self.prefix, payload)
    }

    /// The id and the kind of the message. The kind is empty if the sender names none.
    pub(crate) fn id_and_kind(&self, payload: &[u8]) -> Result<(String, String), Refusal> {
        let in_body = || serde_json::from_slice::<BodyId>(payload).ok().map(|body| body.id);
        let id = self.id.map(str::to_owned).or_else(in_body);
        let in_body = || {
            serde_json::from_slice::<BodyKind>(payload)
                .ok()
                .map(|body| body.r#type)
        };
        let kind = self.kind.map(str::to_owned).or_else(in_body);
        Ok((
            id.filter(|id| is_id(id)).ok_or(Refusal::NoId)?,
            kind.unwrap_or_default(),
        ))
    }
}

/// The value of a header, if it is text.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

/// The elements of a list that begin with a prefix, without it.
fn values<'a>(list: &'a str, separator: char, prefix: &'static str) -> impl Iterator<Item = &'a str> {
    list.split(separator)
        .filter_map(move |element| element.trim().strip_prefix(prefix))
}

fn decode_hex<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<Vec<u8>> {
    texts.filter_map(|text| hex::decode(text).ok()).collect()
}

fn is_id(id: &str) -> bool {
    (1..=MAX_ID).contains(&id.len())
}

fn read_time(seconds: &str) -> Option<SystemTime> {
    let since = Duration::from_secs(seconds.parse().ok()?);
    SystemTime::UNIX_EPOCH.checked_add(since)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: &str = "1614265330";

    fn is_valid(scheme: Scheme, secret: &str, fields: &[(&'static str, &str)], payload: &str) -> bool {
        let mut headers = HeaderMap::new();
        for (name, value) in fields {
            headers.insert(*name, value.parse().unwrap());
        }
        let keys = Keys::read(scheme, ["whsec_AAAA", secret].into_iter()).unwrap();
        let signed = SignedHeaders::of(scheme, &headers, read_time(TIME).unwrap()).unwrap();
        signed.verify(&keys, payload.as_bytes()).is_some()
    }

    #[test]
    fn a_standard_signature_covers_id_time_and_content() {
        const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
        const SIGNATURE: &str = "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=";
        const ID: &str = "msg_p5jXN8AQM9LWM0D4loKWxJek";
        const PAYLOAD: &str = r#"{"test": 2432232314}"#;
        let verify = |secret: &str, signatures: &str, id: &str, time: &str, payload: &str| {
            let headers = [
                ("webhook-id", id),
                ("webhook-timestamp", time),
                ("webhook-signature", signatures),
            ];
            is_valid(Scheme::Standard, secret, &headers, payload)
        };
        let several = format!("v1,AAAA v1a,{} {SIGNATURE}", &SIGNATURE[3..]);
        for signatures in [SIGNATURE, &several] {
            assert!(verify(SECRET, signatures, ID, TIME, PAYLOAD), "{signatures}");
        }
        assert!(!verify(SECRET, SIGNATURE, "msg", TIME, PAYLOAD));
        assert!(!verify(SECRET, SIGNATURE, ID, "1614265331", PAYLOAD));
        assert!(!verify(SECRET, SIGNATURE, ID, TIME, "{}"));
        assert!(!verify("whsec_AAAA", SIGNATURE, ID, TIME, PAYLOAD));
        for signatures in ["", "v1,", &SIGNATURE[3..], &SIGNATURE[..20], "v2,AAAA"] {
            assert!(!verify(SECRET, signatures, ID, TIME, PAYLOAD), "{signatures}");
        }
    }

    /// Stripe's Python library has computed the signature.
    #[test]
    fn a_stripe_signature_covers_time_and_content() {
        const SIGNATURE: &str = "e135cdbed3dda004bf8a2fb350f2541d299393c770e0b9e6e319dc595e9072aa";
        for (time, payload, expected) in [
            (TIME, r#"{"id":"evt_1"}"#, true),
            ("1614265331", r#"{"id":"evt_1"}"#, false),
            (TIME, "{}", false),
        ] {
            let value = format!("t={time},v1={SIGNATURE}");
            let headers = [("stripe-signature", value.as_str())];
            assert_eq!(
                is_valid(Scheme::Stripe, "whsec_test_secret", &headers, payload),
                expected
            );
        }
    }
}
