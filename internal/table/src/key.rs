//! A key in memory, optimised for comparison.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;

/// Maximum length of an inline key. The keys of transactions fit.
const INLINE: usize = 24;

/// A key that is compared in the order of its bytes.
///
/// Hot path: each change is inserted into a batch and a memtable. Inline keys are compared as numbers,
/// without a pointer to follow or a call of `memcmp`.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Key {
    /// Padded with zeros.
    Inline {
        padded: [u8; INLINE],
        length: u8,
    },
    Long(Box<[u8]>),
}

impl Key {
    pub(crate) fn new(key: &[u8]) -> Self {
        Self::inline(key).unwrap_or_else(|| Self::Long(key.into()))
    }

    /// None if the key is too long.
    pub(crate) fn inline(key: &[u8]) -> Option<Self> {
        let mut padded = [0; INLINE];
        padded.get_mut(..key.len())?.copy_from_slice(key);
        let length = key.len() as u8;
        Some(Self::Inline { padded, length })
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Self::Inline { padded, length } => &padded[..usize::from(*length)],
            Self::Long(key) => key,
        }
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (
            Self::Inline { padded, length },
            Self::Inline {
                padded: theirs,
                length: their_length,
            },
        ) = (self, other)
        else {
            return self.as_slice().cmp(other.as_slice());
        };
        for (ours, theirs) in padded.as_chunks().0.iter().zip(theirs.as_chunks().0) {
            if ours != theirs {
                return u64::from_be_bytes(*ours).cmp(&u64::from_be_bytes(*theirs));
            }
        }
        // The keys differ at most by trailing zeros, so the shorter key sorts first.
        length.cmp(their_length)
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        self.as_slice()
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_slice().fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_compared_as_their_bytes() {
        let mut keys = Vec::new();
        for length in 0..=INLINE + 2 {
            keys.push(vec![0; length]);
            for (index, byte) in (0..length).flat_map(|index| [(index, 1), (index, 0xff)]) {
                let mut key = vec![0; length];
                key[index] = byte;
                keys.push(key);
            }
        }
        for one in &keys {
            assert_eq!(Key::new(one).as_slice(), one);
            for other in &keys {
                let (ours, theirs) = (Key::new(one), Key::new(other));
                assert_eq!(
                    (ours.cmp(&theirs), ours == theirs),
                    (one.cmp(other), one == other),
                    "{one:?}, {other:?}"
                );
            }
        }
    }
}
