//! Idempotency keys, for initiators that cannot store a transaction id (R12).

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;

/// Maximum length of a key in bytes: room for a URL or two UUIDs.
const MAX_BYTES: usize = 128;

/// An idempotency key: all submissions with the same key get the outcome of the same transaction.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IdempotencyKey(Arc<str>);

/// A malformed key. Definite: the call that carried it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "an idempotency key of {bytes} bytes is not allowed: use 1 to {MAX_BYTES} printable ASCII characters"
)]
pub struct KeyError {
    bytes: usize,
}

impl IdempotencyKey {
    /// Accepts 1 to 128 bytes of printable ASCII.
    pub fn new(key: &str) -> Result<Self, KeyError> {
        let printable = key.bytes().all(|byte| (b' '..=b'~').contains(&byte));
        if printable && (1..=MAX_BYTES).contains(&key.len()) {
            Ok(Self(key.into()))
        } else {
            Err(KeyError { bytes: key.len() })
        }
    }

    /// The key as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

impl AsRef<str> for IdempotencyKey {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl FromStr for IdempotencyKey {
    type Err = KeyError;

    fn from_str(key: &str) -> Result<Self, KeyError> {
        Self::new(key)
    }
}

/// The key in the value of an `Idempotency-Key` header. The IETF's draft puts it in quotes, and most clients
/// send it without; both forms give the same key. None if the value is malformed.
#[doc(hidden)]
pub fn key_in_header(value: &str) -> Option<String> {
    match value.trim_matches(' ') {
        quoted if quoted.starts_with('"') => read_string(quoted),
        bare => Some(bare.to_owned()).filter(|key| !key.contains('\t')),
    }
}

/// Parses a Structured Field string (RFC 9651, section 4.2.5) that has no parameters.
fn read_string(value: &str) -> Option<String> {
    let quoted = value.strip_prefix('"')?.strip_suffix('"')?;
    let mut text = String::with_capacity(quoted.len());
    let mut characters = quoted.chars();
    while let Some(character) = characters.next() {
        text.push(match character {
            '\\' => characters
                .next()
                .filter(|escaped| ['"', '\\'].contains(escaped))?,
            '"' => return None,
            ' '..='~' => character,
            _ => return None,
        });
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_in_a_header_is_bare_or_a_string_of_structured_fields() {
        for (value, key) in [
            ("\"4711\"", Some("4711")),
            ("  \"a b\" ", Some("a b")),
            (r#""say \"no\" \\""#, Some(r#"say "no" \"#)),
            ("4711", Some("4711")),
            ("\"", None),
            ("\"4711", None),
            ("\"47\"11\"", None),
            (r#""4711\""#, None),
            (r#""\n""#, None),
            ("\"a\tb\"", None),
            ("\"4711\"; a=1", None),
            ("\"1\", \"2\"", None),
        ] {
            assert_eq!(key_in_header(value).as_deref(), key, "{value}");
        }
    }

    #[test]
    fn keys_have_a_length_limit_and_are_printable() {
        for key in ["1", "order 4711/a~", &"x".repeat(128)] {
            assert_eq!(
                IdempotencyKey::new(key).map(|key| key.to_string()),
                Ok(key.to_owned())
            );
        }
        for key in ["", "a\n", "\u{7f}", "ä", &"x".repeat(129)] {
            assert!(IdempotencyKey::new(key).is_err(), "{key}");
        }
    }
}
