//! The headers of W3C Trace Context. The parser drops malformed headers without an error, because a call must
//! not fail because of its trace.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue};

/// The header with the ids of the trace and of the caller's span.
const PARENT: &str = "traceparent";
/// The header with vendor-specific entries.
const STATE: &str = "tracestate";

/// Bytes of a `traceparent` of version 00. Later versions begin with the same fields.
const PARENT_BYTES: usize = 55;
/// The sampled flag: the caller records the trace. From headers of later versions the parser keeps only this
/// flag.
const SAMPLED: u8 = 1;

/// Maximum entries of a `tracestate`.
const MAX_ENTRIES: usize = 32;
/// Maximum bytes of a `tracestate` that is propagated. From a longer one the parser drops whole entries:
/// first the large ones, then the last ones.
const MAX_STATE_BYTES: usize = 512;
const LARGE_ENTRY_BYTES: usize = 128;
/// Maximum bytes of a key, and of a value.
const MAX_TEXT_BYTES: usize = 256;

const WHITESPACE: [char; 2] = [' ', '\t'];

/// The position of a call or a message in a distributed trace. It has the size of a pointer, because queued
/// calls contain it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceContext(Arc<Position>);

#[derive(Debug, PartialEq, Eq)]
struct Position {
    trace_id: u128,
    /// The span of the caller.
    parent_id: u64,
    flags: u8,
    state: String,
}

impl TraceContext {
    /// Creates a context. Drops `state` if it is malformed.
    pub(crate) fn new(trace_id: u128, parent_id: u64, flags: u8, state: &str) -> Self {
        Self(Arc::new(Position {
            trace_id,
            parent_id,
            flags,
            state: parse_state(state).unwrap_or_default(),
        }))
    }

    /// Reads the values of the headers `traceparent` and `tracestate`. The state may be empty. None if
    /// `traceparent` is malformed.
    pub fn parse(parent: &str, state: &str) -> Option<Self> {
        let (trace_id, parent_id, flags) = parse_parent(parent)?;
        Some(Self::new(trace_id, parent_id, flags, state))
    }

    /// Reads the headers of a call. None if there is no valid `traceparent`, or more than one.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut parents = headers.get_all(PARENT).iter();
        let (Some(parent), None) = (parents.next(), parents.next()) else {
            return None;
        };
        let states = headers.get_all(STATE).iter().map(HeaderValue::to_str);
        let states: Vec<&str> = states.collect::<Result<_, _>>().unwrap_or_default();
        Self::parse(parent.to_str().ok()?, &states.join(","))
    }

    /// Sets a call's `traceparent` and `tracestate` headers, replacing existing values.
    pub fn write_to(&self, headers: &mut HeaderMap) {
        headers.remove(STATE);
        if let Ok(parent) = HeaderValue::from_str(&self.parent()) {
            headers.insert(PARENT, parent);
        }
        if let Ok(state) = HeaderValue::from_str(self.state())
            && !state.is_empty()
        {
            headers.insert(STATE, state);
        }
    }

    /// The value of the header `traceparent`.
    pub fn parent(&self) -> String {
        let Position {
            trace_id,
            parent_id,
            flags,
            ..
        } = *self.0;
        format!("00-{trace_id:032x}-{parent_id:016x}-{flags:02x}")
    }

    /// The value of the header `tracestate`. Empty if there is none.
    pub fn state(&self) -> &str {
        &self.0.state
    }

    #[cfg(feature = "otlp")]
    pub(crate) fn trace_id(&self) -> u128 {
        self.0.trace_id
    }

    #[cfg(feature = "otlp")]
    pub(crate) fn parent_id(&self) -> u64 {
        self.0.parent_id
    }

    #[cfg(feature = "otlp")]
    pub(crate) fn flags(&self) -> u8 {
        self.0.flags
    }
}

fn parse_parent(text: &str) -> Option<(u128, u64, u8)> {
    let (known, later) = text.trim_matches(WHITESPACE).split_at_checked(PARENT_BYTES)?;
    let mut fields = known.split('-');
    let mut next = |digits| parse_number(fields.next()?, digits);
    let (version, trace_id, parent_id, flags) = (next(2)?, next(32)?, next(16)?, next(2)?);
    if trace_id == 0 || parent_id == 0 {
        return None;
    }
    let flags = match version {
        0 if later.is_empty() => flags as u8,
        0 | 0xff => return None,
        _ if later.is_empty() || later.starts_with('-') => flags as u8 & SAMPLED,
        _ => return None,
    };
    Some((trace_id, parent_id as u64, flags))
}

/// A number in lowercase hexadecimal, with leading zeros.
fn parse_number(text: &str, digits: usize) -> Option<u128> {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if text.len() != digits || !text.bytes().all(is_digit) {
        return None;
    }
    u128::from_str_radix(text, 16).ok()
}

/// None if an entry is malformed or repeated, or there are too many.
fn parse_state(text: &str) -> Option<String> {
    let mut entries: Vec<(&str, &str)> = Vec::new();
    for entry in text.split(',') {
        let entry = entry.trim_matches(WHITESPACE);
        if entry.is_empty() {
            continue;
        }
        let (key, value) = entry.split_once('=')?;
        let is_repeated = entries.iter().any(|(known, _)| *known == key);
        if !is_key(key) || !is_value(value) || is_repeated || entries.len() == MAX_ENTRIES {
            return None;
        }
        entries.push((key, value));
    }
    if bytes_of(&entries) > MAX_STATE_BYTES {
        entries.retain(|entry| bytes_of(&[*entry]) <= LARGE_ENTRY_BYTES);
    }
    while bytes_of(&entries) > MAX_STATE_BYTES {
        entries.pop();
    }
    let entries: Vec<String> = entries
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    Some(entries.join(","))
}

/// The length of the entries with their separators.
fn bytes_of(entries: &[(&str, &str)]) -> usize {
    let bytes: usize = entries
        .iter()
        .map(|(key, value)| key.len() + value.len() + 2)
        .sum();
    bytes.saturating_sub(1)
}

fn is_key(text: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'*' | b'/' | b'@');
    let begins_well = text.starts_with(|first: char| first.is_ascii_lowercase() || first.is_ascii_digit());
    begins_well && text.len() <= MAX_TEXT_BYTES && text.bytes().all(is_allowed)
}

fn is_value(text: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b' '..=b'~') && byte != b'=';
    (1..=MAX_TEXT_BYTES).contains(&text.len()) && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "12345678901234567890123456789012";
    const PARENT_ID: &str = "1234567890123456";

    #[test]
    fn traceparent_is_parsed_per_specification() {
        let valid = format!("00-{TRACE}-{PARENT_ID}-01");
        let unsampled = format!("00-{TRACE}-{PARENT_ID}-00");
        let all_flags = format!("00-{TRACE}-{PARENT_ID}-ff");
        for (text, expected) in [
            (valid.clone(), Some(&valid)),
            (format!(" \t{valid} \t"), Some(&valid)),
            (unsampled.clone(), Some(&unsampled)),
            (all_flags.clone(), Some(&all_flags)),
            // Later versions of the header may append fields after a hyphen.
            (format!("cc-{TRACE}-{PARENT_ID}-01"), Some(&valid)),
            (format!("cc-{TRACE}-{PARENT_ID}-ff-what-will-be"), Some(&valid)),
            (format!("cc-{TRACE}-{PARENT_ID}-01.what-will-be"), None),
            (format!("ff-{TRACE}-{PARENT_ID}-01"), None),
            (format!("{valid}."), None),
            (format!("{valid}-what-will-be"), None),
            (String::new(), None),
            (format!("0-{TRACE}-{PARENT_ID}-01"), None),
            (format!("000-{TRACE}-{PARENT_ID}-1"), None),
            (format!("00-{TRACE}0-{PARENT_ID}-1"), None),
            (format!("00-{TRACE}-{PARENT_ID}-1"), None),
            (format!("00-{TRACE}-{PARENT_ID}-0."), None),
            (format!("00-{}-{PARENT_ID}-01", "0".repeat(32)), None),
            (format!("00-{TRACE}-{}-01", "0".repeat(16)), None),
            (format!("00-{}-{PARENT_ID}-01", "A".repeat(32)), None),
            (format!("00-+{}-{PARENT_ID}-01", "1".repeat(31)), None),
            (format!("00-{}-{PARENT_ID}-01", "é".repeat(16)), None),
            (format!("00-{TRACE}-{PARENT_ID}-é"), None),
        ] {
            let read = TraceContext::parse(&text, "").map(|context| context.parent());
            assert_eq!(read.as_ref(), expected, "{text:?}");
        }
    }

    #[test]
    fn tracestate_is_parsed_per_specification() {
        let key = "abcdefghijklmnopqrstuvwxyz0123456789_-*/@a";
        let printable = (b' '..=b'~').filter(|byte| !b",=".contains(byte));
        let value: String = printable.map(char::from).collect();
        let all = format!("{key}={value}");
        let entries = |number: usize| -> String {
            let entries: Vec<String> = (0..number).map(|entry| format!("k{entry}=1")).collect();
            entries.join(",")
        };
        let (most, too_many) = (entries(32), entries(33));
        let (long_key, long_value) = (
            format!("{}=1", "k".repeat(257)),
            format!("foo={}", "1".repeat(257)),
        );
        for (text, expected) in [
            ("", ""),
            (" , \t,", ""),
            ("foo=1 \t , \t bar=2,,baz=3", "foo=1,bar=2,baz=3"),
            ("foo= 1", "foo= 1"),
            (all.as_str(), all.as_str()),
            (most.as_str(), most.as_str()),
            (too_many.as_str(), ""),
            ("foo=1,foo=2", ""),
            ("foo =1", ""),
            ("FOO=1", ""),
            ("foo.bar=1,bar=2", ""),
            ("@foo=1,bar=2", ""),
            ("foo=bar=baz", ""),
            ("foo=,bar=3", ""),
            ("foo", ""),
            ("=1", ""),
            ("foo=é", ""),
            (long_key.as_str(), ""),
            (long_value.as_str(), ""),
        ] {
            assert_eq!(parse_state(text).unwrap_or_default(), expected, "{text:?}");
        }
    }

    #[test]
    fn an_oversized_tracestate_drops_whole_entries() {
        let entry = |key: &str, bytes: usize| format!("{key}={}", "1".repeat(bytes - key.len() - 1));
        let (large, first) = (entry("large", 129), entry("a", 128));
        let others = ["b", "c", "d"].map(|key| entry(key, 127)).join(",");
        let longest = format!("{first},{others}");
        assert_eq!(longest.len(), MAX_STATE_BYTES);
        assert_eq!(parse_state(&longest).as_ref(), Some(&longest));
        assert_eq!(
            parse_state(&format!("{large},{longest}")).as_ref(),
            Some(&longest)
        );
        assert_eq!(parse_state(&format!("{longest},e=1")).as_ref(), Some(&longest));
    }

    #[test]
    fn trace_headers_round_trip() {
        let valid = format!("00-{TRACE}-{PARENT_ID}-01");
        let mut headers = HeaderMap::new();
        assert_eq!(TraceContext::from_headers(&headers), None);
        headers.append(PARENT, HeaderValue::from_str(&valid).unwrap());
        for state in ["foo=1", "", "bar=2"] {
            headers.append(STATE, HeaderValue::from_static(state));
        }
        let context = TraceContext::from_headers(&headers).unwrap();
        assert_eq!(context.state(), "foo=1,bar=2");

        let mut written = HeaderMap::new();
        written.insert(STATE, HeaderValue::from_static("of=another"));
        context.write_to(&mut written);
        assert_eq!(written[PARENT], valid);
        assert_eq!(written[STATE], "foo=1,bar=2");
        TraceContext::parse(&valid, "").unwrap().write_to(&mut written);
        assert!(!written.contains_key(STATE));

        headers.append(PARENT, HeaderValue::from_str(&valid).unwrap());
        assert_eq!(
            TraceContext::from_headers(&headers),
            None,
            "repeated traceparent accepted"
        );
    }
}
