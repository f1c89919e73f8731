//! Tells a retry from another request with the same key.
//!
//! A retry has the same host, method, path, query and content. Clients may serialize the content anew for
//! each attempt, so a multipart boundary does not count, and neither do the order of members, the white space
//! and the escapes in JSON.

use std::fmt;
use std::net::Ipv4Addr;

use axum::extract::OriginalUri;
use http::HeaderMap;
use http::header::{CONTENT_TYPE, FORWARDED, HOST};
use http::request::Parts;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use sha2::digest::Output;
use sha2::{Digest as _, Sha256};

use crate::identity::{Hash, hash};

/// JSON below this depth is compared as text. This bounds the stack, and the work: each level parses its
/// content again.
const MAX_DEPTH: usize = 32;

/// Hashes of all parts that have to be equal in a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// Method, path, query, and the content's bytes without a multipart boundary.
    pub(crate) exact: Hash,
    /// A stored record may lack this part.
    pub(crate) extension: Option<Extension>,
}

/// The part of a fingerprint that a record stores as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Extension {
    host: u128,
    /// Like [`Fingerprint::exact`], with JSON content in a canonical form.
    canonical: u128,
}

impl Fingerprint {
    pub(crate) fn of(request: &Parts, content: &[u8]) -> Self {
        // In a nested router the request's URI lacks the beginning of the path.
        let original = request.extensions.get::<OriginalUri>();
        let uri = original.map_or(&request.uri, |original| &original.0);
        let method = request.method.as_str().as_bytes();
        let (path, query) = (uri.path().as_bytes(), uri.query().unwrap_or_default().as_bytes());
        let parts = hash_multipart(&request.headers, content);
        let exact = hash([method, path, query, parts.as_deref().unwrap_or(content)]);
        let json = hash_json(&request.headers, content);
        let canonical = json.map_or(exact, |json| hash([b"json", method, path, query, &json]));
        let host = host_name(&request.headers, uri.host());
        Self {
            exact: exact.into(),
            extension: Some(Extension {
                host: shorten(hash([host.as_bytes()])),
                canonical: shorten(canonical),
            }),
        }
    }

    /// Whether both belong to the same request.
    pub(crate) fn matches(&self, other: &Self) -> bool {
        let is_exact = self.exact == other.exact;
        match self.extension.zip(other.extension) {
            Some((one, other)) => one.host == other.host && (is_exact || one.canonical == other.canonical),
            None => is_exact,
        }
    }
}

impl Extension {
    /// Reads what `Display` has written.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let (host, canonical) = str::from_utf8(text).ok()?.split_once('-')?;
        Some(Self {
            host: u128::from_str_radix(host, 16).ok()?,
            canonical: u128::from_str_radix(canonical, 16).ok()?,
        })
    }
}

impl fmt::Display for Extension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}-{:032x}", self.host, self.canonical)
    }
}

fn shorten(hash: Output<Sha256>) -> u128 {
    u128::from_be_bytes(std::array::from_fn(|index| hash[index]))
}

/// The name of the host that the client has asked for. A retry may go to another process of the service, so
/// ports and IP addresses do not count, and a proxy's report takes precedence over `Host`, which it may have
/// rewritten. A client that forges these headers affects only the comparison of its own requests.
fn host_name(headers: &HeaderMap, in_uri: Option<&str>) -> String {
    // Each proxy appends an element.
    let first = |name: &str| headers.get(name)?.to_str().ok()?.split(',').next();
    let forwarded = first(FORWARDED.as_str()).and_then(|element| {
        let mut pairs = element.split(';').filter_map(|pair| pair.trim().split_once('='));
        Some(pairs.find(|(name, _)| name.eq_ignore_ascii_case("host"))?.1)
    });
    let host = forwarded.or(first("x-forwarded-host")).or(in_uri);
    let host = host.or(first(HOST.as_str())).unwrap_or_default();
    let name = host.trim_matches([' ', '"']).split(':').next();
    let name = name.unwrap_or_default().trim_end_matches('.');
    match name.starts_with('[') || name.parse::<Ipv4Addr>().is_ok() {
        true => String::new(),
        false => name.to_ascii_lowercase(),
    }
}

/// Hashes multipart content without its boundary, which clients choose anew for each attempt. None for other
/// content.
fn hash_multipart(headers: &HeaderMap, content: &[u8]) -> Option<Output<Sha256>> {
    let (kind, _) = headers.get(CONTENT_TYPE)?.to_str().ok()?.split_once('/')?;
    let lines = content.split_inclusive(|byte| *byte == b'\n');
    if !kind.eq_ignore_ascii_case("multipart") || !content.starts_with(b"--") {
        return None;
    }
    let delimiter = lines.clone().next()?.trim_ascii_end();
    let mut hash = Sha256::new();
    for line in lines {
        let rest = line.strip_prefix(delimiter);
        hash.update([u8::from(rest.is_some())]);
        hash.update(rest.unwrap_or(line));
    }
    Some(hash.finalize())
}

/// Hashes JSON content in a canonical form. None for other content, and for malformed JSON.
fn hash_json(headers: &HeaderMap, content: &[u8]) -> Option<Output<Sha256>> {
    let media_type = headers.get(CONTENT_TYPE)?.to_str().ok()?.split(';').next()?;
    let (_, format) = media_type.trim().rsplit_once(['/', '+'])?;
    if !format.eq_ignore_ascii_case("json") {
        return None;
    }
    let mut hash = Sha256::new();
    add_value(&mut hash, serde_json::from_slice(content).ok()?, MAX_DEPTH).ok()?;
    Some(hash.finalize())
}

/// Numbers keep their text, because different amounts or ids may round to the same float.
fn add_value(hash: &mut Sha256, value: &RawValue, depth: usize) -> serde_json::Result<()> {
    let text = value.get();
    match text.bytes().next().filter(|_| depth > 0) {
        Some(b'{') => {
            let Members(mut members) = serde_json::from_str(text)?;
            // The sort is stable, because the order of members with the same name decides which one a parser
            // takes.
            members.sort_by(|one, other| one.0.cmp(&other.0));
            add_head(hash, b'{', members.len());
            for (name, value) in members {
                add_text(hash, b'"', &name);
                add_value(hash, value, depth - 1)?;
            }
        }
        Some(b'[') => {
            let elements: Vec<&RawValue> = serde_json::from_str(text)?;
            add_head(hash, b'[', elements.len());
            for element in elements {
                add_value(hash, element, depth - 1)?;
            }
        }
        Some(b'"') => add_text(hash, b'"', &serde_json::from_str::<String>(text)?),
        _ => add_text(hash, b'=', text),
    }
    Ok(())
}

fn add_head(hash: &mut Sha256, kind: u8, length: usize) {
    hash.update([kind]);
    hash.update((length as u64).to_be_bytes());
}

fn add_text(hash: &mut Sha256, kind: u8, text: &str) {
    add_head(hash, kind, text.len());
    hash.update(text);
}

/// The members of a JSON object. Unlike a map, it keeps all members of the same name.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
