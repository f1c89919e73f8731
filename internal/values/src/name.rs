//! The string type of the names of participants, clusters, clients and operators, optimised for comparison.

use std::sync::Arc;

/// Length of the inline prefix. Most names fit, and 16 bytes are compared as one number.
const INLINE: usize = 16;

/// A name, ordered lexicographically.
///
/// Hot path: every step of a transaction looks up its members in lists and maps. Comparing inline prefixes
/// avoids a cache miss for each name.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Name {
    /// The prefix, padded with zero bytes. The padding is unambiguous, because no name contains a zero byte.
    prefix: [u8; INLINE],
    /// The whole name, if it is longer than the prefix. A thin pointer, so that maps of names stay small.
    whole: Option<Arc<Box<str>>>,
}

impl Name {
    /// The name must not be empty or contain a zero byte.
    pub(crate) fn new(name: &str) -> Self {
        debug_assert!(!name.is_empty() && !name.contains('\0'), "{name:?}");
        let mut prefix = [0; INLINE];
        let inline = name.len().min(INLINE);
        prefix[..inline].copy_from_slice(&name.as_bytes()[..inline]);
        let whole = (name.len() > INLINE).then(|| Arc::new(name.into()));
        Self { prefix, whole }
    }

    pub(crate) fn as_str(&self) -> &str {
        if let Some(whole) = &self.whole {
            return whole;
        }
        let zeros = self.as_number().trailing_zeros() / u8::BITS;
        match std::str::from_utf8(&self.prefix[..INLINE - zeros as usize]) {
            Ok(name) => name,
            Err(error) => unreachable!("a name of at most {INLINE} bytes is stored whole: {error}"),
        }
    }

    /// The prefix as an integer that sorts like the text.
    fn as_number(&self) -> u128 {
        u128::from_be_bytes(self.prefix)
    }
}

impl Ord for Name {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let prefixes = self.as_number().cmp(&other.as_number());
        // With equal prefixes a short name sorts before a long one, as `None` does before `Some`.
        prefixes.then_with(|| self.whole.cmp(&other.whole))
    }
}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_every_length_keep_their_text_and_order() {
        let mut texts: Vec<String> = (1..=3 * INLINE).map(|length| "n".repeat(length)).collect();
        texts.extend((1..=3 * INLINE).map(|length| format!("{}a", "n".repeat(length))));
        texts.extend((1..=3 * INLINE).map(|length| format!("{}z", "n".repeat(length))));
        for text in &texts {
            let name = Name::new(text);
            assert_eq!(name.as_str(), text);
            for other_text in &texts {
                let other = Name::new(other_text);
                assert_eq!(name.cmp(&other), text.cmp(other_text), "{text} {other_text}");
                assert_eq!(name == other, text == other_text, "{text} {other_text}");
            }
        }
    }
}
