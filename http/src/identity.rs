//! The identity of a request: its caller, its key and its content.

use std::sync::Arc;
use std::time::SystemTime;

use http::request::Parts;
use http::{HeaderMap, Method};
use sha2::digest::Output;
use sha2::{Digest as _, Sha256};
use unanimo_values::{IdempotencyKey, key_in_header};
use uuid::Uuid;

use crate::cipher::Cipher;
use crate::fingerprint::Fingerprint;
use crate::refusal::Refusal;

const HEADER: &str = "idempotency-key";

/// Maximum characters of a key.
pub(crate) const MAX_KEY: usize = 255;

/// A SHA-256 hash.
pub(crate) type Hash = [u8; 32];

/// A fixed-size id for a caller and its key: the first half of their hash.
pub(crate) type KeyId = [u8; 16];

/// A caller's idempotency key: read from the request's header, or generated if the header is optional and
/// absent.
pub(crate) struct CallerKey {
    id: KeyId,
    cipher: Cipher,
    key: IdempotencyKey,
}

pub(crate) struct Identity {
    pub(crate) id: KeyId,
    /// When the request's content was received: Unix time in microseconds, by this machine's clock.
    pub(crate) received: i64,
    /// Encrypts the stored response.
    pub(crate) cipher: Cipher,
    pub(crate) fingerprint: Fingerprint,
    /// The idempotency key that the handler can pass to the coordinator. It does not depend on the request's
    /// content, so the coordinator sees a reused key and compares the operations itself, even if the layer
    /// has stored no response.
    pub(crate) key: IdempotencyKey,
}

impl CallerKey {
    pub(crate) fn of(request: &Parts, caller: &Caller, requires_key: bool) -> Result<Self, Refusal> {
        let caller = caller.name(request).ok_or(Refusal::UnknownCaller)?;
        let key = match read_key(&request.headers)? {
            Some(key) => key,
            None if requires_key && [Method::POST, Method::PATCH].contains(&request.method) => {
                return Err(Refusal::NoKey);
            }
            None => Uuid::now_v7().to_string(),
        };
        let (caller, key) = (caller.as_bytes(), key.as_bytes());
        let digest = hash([caller, key]);
        Ok(Self {
            id: std::array::from_fn(|index| digest[index]),
            cipher: Cipher::new(hash([b"response", caller, key]).into()),
            key: IdempotencyKey::new(&hex::encode(hash([&digest])))?,
        })
    }
}

impl Identity {
    pub(crate) fn new(key: CallerKey, request: &Parts, content: &[u8]) -> Self {
        Self {
            id: key.id,
            received: unix_micros(),
            cipher: key.cipher,
            fingerprint: Fingerprint::of(request, content),
            key: key.key,
        }
    }
}

/// Reads the key, which a request has at most once.
fn read_key(headers: &HeaderMap) -> Result<Option<String>, Refusal> {
    let mut values = headers.get_all(HEADER).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    let text = value.to_str().ok().filter(|_| values.next().is_none());
    let key = key_in_header(text.ok_or(Refusal::Malformed)?);
    let key = key.filter(|key| (1..=MAX_KEY).contains(&key.len()));
    key.map(Some).ok_or(Refusal::Malformed)
}

/// Hashes each part together with its length, so that the boundaries between parts are unambiguous.
pub(crate) fn hash<const PARTS: usize>(parts: [&[u8]; PARTS]) -> Output<Sha256> {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize()
}

/// The current Unix time in microseconds, as the tables store it.
pub(crate) fn unix_micros() -> i64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(elapsed.as_micros()).unwrap_or(i64::MAX)
}

/// Identifies callers. Each caller has its own keys, so two callers may choose the same key.
#[derive(Clone)]
pub struct Caller(CallerKind);

#[derive(Clone)]
enum CallerKind {
    Anonymous,
    Named(Arc<NameFunction>),
}

type NameFunction = dyn Fn(&Parts) -> Option<String> + Send + Sync;

impl Caller {
    /// Identifies callers by name. The name has to be authenticated, for example by an outer layer that adds
    /// it as an extension. A request without a name is refused.
    ///
    /// ```
    /// # use unanimo_http::Caller;
    /// #[derive(Clone)]
    /// struct Account(String);
    ///
    /// let caller = Caller::new(|request| Some(request.extensions.get::<Account>()?.0.clone()));
    /// ```
    pub fn new(name: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static) -> Self {
        Self(CallerKind::Named(Arc::new(name)))
    }

    /// All callers share one key space, so a caller that guesses the key and the content of another caller's
    /// request gets its response. Use this only with random keys, or if callers trust each other.
    pub fn anonymous() -> Self {
        Self(CallerKind::Anonymous)
    }

    /// The caller's name: empty if callers are anonymous, and `None` if a name is required but the request
    /// has none.
    pub(crate) fn name(&self, request: &Parts) -> Option<String> {
        match &self.0 {
            CallerKind::Anonymous => Some(String::new()),
            CallerKind::Named(name) => name(request).filter(|name| !name.is_empty()),
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn identity(caller: &'static str, method: &str, uri: &str, key: &str, content: &str) -> Identity {
        let request = Request::builder().method(method).uri(uri).header(HEADER, key);
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let caller = Caller::new(|_| Some(caller.to_owned()));
        let key = CallerKey::of(&parts, &caller, true).unwrap();
        Identity::new(key, &parts, content.as_bytes())
    }

    #[test]
    fn a_multipart_boundary_is_not_part_of_the_fingerprint() {
        let fingerprint = |kind: &str, boundary: &str, file: &str| {
            let request = Request::post("/orders").header(HEADER, "\"1\"");
            let request = request.header("content-type", format!("{kind}; boundary={boundary}"));
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let key = CallerKey::of(&parts, &Caller::anonymous(), true).unwrap();
            let content =
                format!("--{boundary}\r\ncontent-type: text/plain\r\n\r\n{file}\r\n--{boundary}--\r\n");
            Identity::new(key, &parts, content.as_bytes()).fingerprint
        };
        let form = "multipart/form-data";
        assert_eq!(fingerprint(form, "a1", "x"), fingerprint(form, "b22", "x"));
        assert_ne!(fingerprint(form, "a1", "x"), fingerprint(form, "a1", "y"));
        // One request has two parts, and the other has one.
        assert_ne!(
            fingerprint(form, "a1", "x\r\n--a1"),
            fingerprint(form, "b2", "x\r\n--a1")
        );
        assert_ne!(
            fingerprint("text/plain", "a1", "x"),
            fingerprint("text/plain", "b2", "x")
        );
    }

    #[test]
    fn the_id_depends_on_caller_and_key_and_the_fingerprint_on_the_request() {
        let first = identity("ann", "POST", "/orders?a=1", "\"12\"", "x");
        for (other, is_same_id, is_same_request) in [
            (identity("ann", "POST", "/orders?a=1", "\"12\"", "x"), true, true),
            (identity("ann1", "POST", "/orders?a=1", "\"2\"", "x"), false, true),
            (identity("ann", "POST", "/orders?a=1", "\"13\"", "x"), false, true),
            (
                identity("ann", "PATCH", "/orders?a=1", "\"12\"", "x"),
                true,
                false,
            ),
            (identity("ann", "POST", "/orders", "\"12\"", "x"), true, false),
            (identity("ann", "POST", "/orders?a=", "\"12\"", "1x"), true, false),
        ] {
            assert_eq!(first.id == other.id, is_same_id);
            assert_eq!(first.fingerprint.matches(&other.fingerprint), is_same_request);
            assert_eq!(first.key == other.key, is_same_id);
            let record = first.cipher.encrypt(&[b"response"]).unwrap();
            assert_eq!(other.cipher.decrypt(&record).is_ok(), is_same_id);
        }
    }
}
