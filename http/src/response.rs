//! A response as the database stores it: the fingerprint of its request, its status, headers and content in
//! one encrypted record.
//!
//! A record begins with the exact fingerprint. The fingerprint's extension is stored in the form of a first
//! header, so that a process that knows no extension can replay the record during an upgrade.

use axum::body::Body;
use bytes::Bytes;
use http::header::{
    CONNECTION, CONTENT_LENGTH, DATE, PROXY_AUTHENTICATE, SET_COOKIE, TE, TRAILER, TRANSFER_ENCODING,
    UPGRADE, WWW_AUTHENTICATE,
};
use http::response::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use unanimo_messages::BoxError;
use unanimo_trace::LogLimiter;

use crate::cipher::{Cipher, CipherError};
use crate::fingerprint::{Extension, Fingerprint};
use crate::identity::Identity;
use crate::refusal::Refusal;

/// The name of the header with the extension of the fingerprint.
const EXTENSION: &str = "unanimo-fingerprint";

/// Headers that are not stored, because they apply to a single connection or point in time, contain secrets,
/// or are the layer's own.
static NOT_STORED: [HeaderName; 12] = [
    HeaderName::from_static(EXTENSION),
    CONNECTION,
    CONTENT_LENGTH,
    DATE,
    HeaderName::from_static("keep-alive"),
    PROXY_AUTHENTICATE,
    SET_COOKIE,
    TE,
    TRAILER,
    TRANSFER_ENCODING,
    UPGRADE,
    WWW_AUTHENTICATE,
];

/// A response, with the fingerprint of its request.
pub(crate) struct StoredResponse {
    fingerprint: Fingerprint,
    status: StatusCode,
    /// One header per line. Header values cannot contain line breaks.
    headers: Bytes,
    content: Bytes,
}

impl StoredResponse {
    pub(crate) fn new(fingerprint: Fingerprint, parts: &Parts, content: Bytes) -> Self {
        let mut headers = Vec::new();
        for (name, value) in &parts.headers {
            if !NOT_STORED.contains(name) {
                for text in [name.as_str().as_bytes(), b":", value.as_bytes(), b"\n"] {
                    headers.extend_from_slice(text);
                }
            }
        }
        Self {
            fingerprint,
            status: parts.status,
            headers: headers.into(),
            content,
        }
    }

    /// The record for the database.
    pub(crate) fn encrypt(&self, cipher: &Cipher) -> Result<Vec<u8>, CipherError> {
        let status = self.status.as_u16().to_be_bytes();
        let Fingerprint { exact, extension } = &self.fingerprint;
        let extension = extension.map(|extension| format!("{EXTENSION}:{extension}\n"));
        let extension = extension.unwrap_or_default();
        let length = ((extension.len() + self.headers.len()) as u64).to_be_bytes();
        cipher.encrypt(&[
            exact,
            &status,
            &length,
            extension.as_bytes(),
            &self.headers,
            &self.content,
        ])
    }

    /// Reads a record that [`encrypt`](Self::encrypt) produced.
    pub(crate) fn decrypt(record: &[u8], cipher: &Cipher) -> Result<Self, CipherError> {
        Self::parse(&cipher.decrypt(record)?.into()).ok_or(CipherError::Damaged)
    }

    fn parse(text: &Bytes) -> Option<Self> {
        let (&exact, rest) = text.split_first_chunk()?;
        let (status, rest) = rest.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (headers, content) = rest.split_at_checked(u64::from_be_bytes(*length).try_into().ok()?)?;
        let value = headers.strip_prefix(EXTENSION.as_bytes());
        let (extension, headers) = match value.and_then(|rest| rest.strip_prefix(b":")) {
            Some(rest) => {
                let end = rest.iter().position(|byte| *byte == b'\n')?;
                (Some(Extension::parse(&rest[..end])?), &rest[end + 1..])
            }
            None => (None, headers),
        };
        Some(Self {
            fingerprint: Fingerprint { exact, extension },
            status: StatusCode::from_u16(u16::from_be_bytes(*status)).ok()?,
            headers: text.slice_ref(headers),
            content: text.slice_ref(content),
        })
    }

    /// The response to replay when its request is retried.
    pub(crate) fn replay(&self, identity: &Identity) -> Result<Response<Body>, Refusal> {
        if !self.fingerprint.matches(&identity.fingerprint) {
            return Err(Refusal::OtherRequest);
        }
        let mut response = Response::new(Body::from(self.content.clone()));
        *response.status_mut() = self.status;
        *response.headers_mut() = self.read_headers().map_err(|error| {
            static LOG: LogLimiter = LogLimiter::new();
            if let Some(omitted) = LOG.admit() {
                tracing::error!(%error, omitted, "a stored response is damaged");
            }
            Refusal::LostResponse
        })?;
        Ok(response)
    }

    fn read_headers(&self) -> Result<HeaderMap, BoxError> {
        let mut headers = HeaderMap::new();
        let lines = self.headers.split(|byte| *byte == b'\n');
        for line in lines.filter(|line| !line.is_empty()) {
            let colon = line.iter().position(|byte| *byte == b':');
            let (name, value) = line.split_at(colon.ok_or("a stored header has no colon")?);
            let value = HeaderValue::from_bytes(&value[1..])?;
            headers.append(HeaderName::from_bytes(name)?, value);
        }
        Ok(headers)
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;
    use crate::identity::Caller;
    use crate::identity::CallerKey;

    /// A client may retry a request after an upgrade, so the derivation of ids and keys must never change,
    /// and old records must stay readable.
    #[test]
    fn a_response_of_format_1_is_found_and_replayed() {
        const RECORD: &str = "01000102030405060708090a0b9b7a223d966173599dc0015b465dd031e89f459738fcc6d717850478f4ad6422aa\
             5426593126af911efe2880183a6061e57403233dfd634f58c75da4ae332e2a681caa415ce3ad441ac90ad02a01ea";
        let request = Request::post("/orders?a=1").header("idempotency-key", "\"4711\"");
        let (request, ()) = request.body(()).unwrap().into_parts();
        let key = CallerKey::of(&request, &Caller::new(|_| Some("ann".to_owned())), true).unwrap();
        let identity = Identity::new(key, &request, b"x");
        assert_eq!(
            u128::from_be_bytes(identity.id),
            0xeab8_f3e8_8ed4_f00e_d2da_cb2d_43f8_c760
        );
        assert_eq!(
            identity.key.as_str(),
            "fd5b3fc9422f35ea1923bf30289971a1c97123a248289d7a8757877401736a02"
        );
        let record = hex::decode(RECORD).unwrap();
        let stored = StoredResponse::decrypt(&record, &identity.cipher).unwrap();
        let repeated = stored.replay(&identity).unwrap();
        assert_eq!(
            (repeated.status(), &*stored.content),
            (StatusCode::CREATED, &b"{}"[..])
        );
        assert_eq!(repeated.headers()["location"], "/orders/1");
    }

    #[test]
    fn a_stored_response_keeps_only_replayable_headers() {
        let response = Response::builder()
            .status(201)
            .header("location", "/orders/1:2")
            .header("link", "a")
            .header("link", "")
            .header("set-cookie", "session=secret");
        let (parts, content) = response.body(Bytes::from_static(b"{}")).unwrap().into_parts();
        let (request, ()) = Request::new(()).into_parts();
        let stored = StoredResponse::new(Fingerprint::of(&request, b""), &parts, content);
        let cipher = Cipher::new([1; 32]);
        let read = StoredResponse::decrypt(&stored.encrypt(&cipher).unwrap(), &cipher).unwrap();
        assert_eq!(read.fingerprint, stored.fingerprint);
        assert_eq!((read.status, &*read.content), (StatusCode::CREATED, &b"{}"[..]));
        let headers = read.read_headers().unwrap();
        let headers: Vec<_> = headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_bytes()))
            .collect();
        let expected: [(&str, &[u8]); 3] = [("location", b"/orders/1:2"), ("link", b"a"), ("link", b"")];
        assert_eq!(headers, expected);
    }
}
