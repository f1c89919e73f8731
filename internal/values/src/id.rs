//! Identifiers of transactions, and names of participants, clusters, clients and operators. Generations of
//! participants.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use thiserror::Error;

use super::name::Name;
use crate::Timestamp;
use crate::text::secrets::unless_secret;
use crate::text::untrusted::abbreviate;

/// Maximum length of a name in bytes. Short, because every message and decision record contains names.
const MAX_NAME_BYTES: usize = 64;

/// Maximum length of the input in an error message, because received texts may be megabytes long.
const SHOWN_CHARACTERS: usize = MAX_NAME_BYTES + 16;

/// Length of a UUID in text form, and the positions of its digits and dashes.
const UUID_BYTES: usize = 36;
const GROUPS: [Range<usize>; 5] = [0..8, 9..13, 14..18, 19..23, 24..36];
const DASHES: [usize; 4] = [8, 13, 18, 23];

/// The value of each byte as a hexadecimal digit.
const DIGIT_VALUES: [u8; 256] = {
    let mut values = [NO_DIGIT; 256];
    let mut digit = 0;
    while digit < 16 {
        let lower = b"0123456789abcdef"[digit as usize];
        values[lower as usize] = digit;
        values[lower.to_ascii_uppercase() as usize] = digit;
        digit += 1;
    }
    values
};
const NO_DIGIT: u8 = 0xff;

/// A globally unique transaction id: a version 7 UUID, which the initiator creates and keeps across retries
/// (R12).
///
/// Ids are ordered by their timestamp, so that all ids below a watermark can be closed together (R7).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionId(u128);

impl TransactionId {
    /// An id from 128 bits, which must be a version 7 UUID.
    pub fn from_u128(bits: u128) -> Result<Self, IdError> {
        let (version, variant) = ((bits >> 76) & 0xf, (bits >> 62) & 0x3);
        if version == 7 && variant == 0b10 {
            Ok(Self(bits))
        } else {
            Err(IdError::NotVersion7 { bits })
        }
    }

    /// An id from a timestamp and 74 random bits.
    pub fn new(at: Timestamp, random: u128) -> Self {
        let time = u128::from(at.unix_ms() & 0xffff_ffff_ffff) << 80;
        let high = (random >> 62 & 0xfff) << 64;
        let low = random & 0x3fff_ffff_ffff_ffff;
        Self(time | 0x7 << 76 | high | 0b10 << 62 | low)
    }

    /// The smallest id with this timestamp; all ids with earlier timestamps are below it.
    pub fn first_at(at: Timestamp) -> Self {
        Self::new(at, 0)
    }

    /// The UUID as one integer.
    pub const fn as_u128(self) -> u128 {
        self.0
    }

    /// The timestamp of the id, by its initiator's clock.
    pub fn timestamp(self) -> Timestamp {
        // The top 48 bits of a version 7 UUID are Unix milliseconds.
        Timestamp::from_unix_ms((self.0 >> 80) as u64)
    }

    /// Passes the text form to `read`. Hot path: every message contains an id, and `format!` takes ten times
    /// as long.
    fn with_text<T>(self, read: impl FnOnce(&str) -> T) -> T {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut text = [b'-'; UUID_BYTES];
        let mut bytes = self.0.to_be_bytes().into_iter();
        for group in GROUPS {
            for (digits, byte) in text[group].as_chunks_mut::<2>().0.iter_mut().zip(&mut bytes) {
                digits[0] = DIGITS[usize::from(byte >> 4)];
                digits[1] = DIGITS[usize::from(byte & 0xf)];
            }
        }
        match std::str::from_utf8(&text) {
            Ok(text) => read(text),
            Err(error) => unreachable!("formatted UUID is not UTF-8: {error}"),
        }
    }
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.with_text(|text| f.write_str(text))
    }
}

impl From<TransactionId> for String {
    /// The same text as `to_string`, but without the cost of a formatter, because every message contains an
    /// id.
    fn from(id: TransactionId) -> Self {
        id.with_text(str::to_owned)
    }
}

impl fmt::Debug for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for TransactionId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let malformed = || IdError::NotAUuid {
            text: abbreviate(unless_secret(text), SHOWN_CHARACTERS),
        };
        let text: &[u8; UUID_BYTES] = text.as_bytes().try_into().map_err(|_| malformed())?;
        let (mut bits, mut wrong) = (0, DASHES.iter().any(|dash| text[*dash] != b'-'));
        for group in GROUPS {
            // Hot path: parses each group as a `u64`, which holds the longest group and is faster than
            // `u128`.
            let bits_of_group = 4 * group.len();
            let value = text[group].iter().fold(0_u64, |value, byte| {
                let digit = DIGIT_VALUES[usize::from(*byte)];
                wrong |= digit == NO_DIGIT;
                value << 4 | u64::from(digit & 0xf)
            });
            bits = bits << bits_of_group | u128::from(value);
        }
        if wrong {
            return Err(malformed());
        }
        Self::from_u128(bits)
    }
}

/// Defines a short validated name as a cheaply cloned newtype.
macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Name);

        impl $name {
            /// Accepts 1 to 64 bytes of `a-z`, `0-9`, `-`, `_` and `.`, starting with a letter or digit.
            pub fn new(name: &str) -> Result<Self, IdError> {
                check_name($what, name)?;
                Ok(Self(Name::new(name)))
            }

            /// The name as text.
            pub fn as_str(&self) -> &str {
                self.0.as_str()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(name: &str) -> Result<Self, IdError> {
                Self::new(name)
            }
        }
    };
}

name!(
    /// The name of a participant, unique in its cluster. A service keeps it across restarts and moves.
    ParticipantId,
    "participant"
);
name!(
    /// The name of a coordinator cluster. Every message carries it, so that clusters cannot be confused
    /// (R11).
    ClusterId,
    "cluster"
);
name!(
    /// The name of a client: an application that starts transactions.
    ClientId,
    "client"
);
name!(
    /// The name of an operator: a person or a script that changes the cluster.
    OperatorId,
    "operator"
);
name!(
    /// The name of a hold, such as `cart-17`, unique at its participant.
    HoldId,
    "hold"
);

fn check_name(what: &'static str, name: &str) -> Result<(), IdError> {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'_' | b'.');
    let starts_well = name
        .bytes()
        .next()
        .is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    if name.len() <= MAX_NAME_BYTES && starts_well && name.bytes().all(allowed) {
        Ok(())
    } else {
        Err(IdError::BadName {
            what,
            name: abbreviate(unless_secret(name), SHOWN_CHARACTERS),
        })
    }
}

/// One run of a participant, from one start to the next. Each start makes its generation durable before it
/// sends any message (R11).
///
/// The high half counts the starts, so a later generation is greater. The low half is random or a hash, so
/// that runs on copies of the same data differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Generation(pub u64);

impl Generation {
    /// The generation of the n-th start.
    pub const fn of_start(start: u32, random: u32) -> Self {
        Self((start as u64) << 32 | random as u64)
    }

    /// The number of starts, including this one.
    pub const fn starts(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// The generation of the next start.
    pub fn next(self, random: u32) -> Self {
        // The 32-bit counter lasts for over a century at one start per second.
        Self::of_start(self.starts().saturating_add(1), random)
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{}", self.starts())?;
        match self.0 as u32 {
            0 => Ok(()),
            random => write!(f, ".{random:08x}"),
        }
    }
}

/// The position of a record in a participant's journal. Positions only increase. So if, at startup, the
/// journal ends before the position of an earlier vote, it has lost records (R11).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "@{}", self.0)
    }
}

/// A malformed name or id. Definite: the call that carried it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum IdError {
    /// Not the 8-4-4-4-12 hexadecimal form of a UUID.
    #[error("transaction id {text:?} is not a UUID such as 0190f3d5-7b1c-7000-8000-0123456789ab")]
    NotAUuid {
        /// The given text, shortened.
        text: String,
    },
    /// A UUID, but not one of version 7.
    #[error("transaction id {bits:032x} is not a UUID of version 7; use a version 7 generator")]
    NotVersion7 {
        /// The rejected UUID as one integer.
        bits: u128,
    },
    /// A name is empty, too long, or has a character that is not allowed there.
    #[error(
        "{what} name {name:?} is not allowed: use 1 to 64 of a-z, 0-9, '-', '_' and '.', starting with a letter or digit"
    )]
    BadName {
        /// The kind of name.
        what: &'static str,
        /// The given text, shortened.
        name: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_prints_and_parses_as_a_version_7_uuid() {
        let id = TransactionId::new(Timestamp::from_unix_ms(1_700_000_000_123), u128::MAX);
        assert_eq!(id.to_string(), "018bcfe5-687b-7fff-bfff-ffffffffffff");
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.timestamp().unix_ms(), 1_700_000_000_123);
    }

    #[test]
    fn malformed_ids_and_other_uuid_versions_are_refused() {
        let version_4 = "018bcfe5-687b-4fff-bfff-ffffffffffff".parse::<TransactionId>();
        assert!(matches!(version_4, Err(IdError::NotVersion7 { .. })));
        for text in [
            "",
            "x",
            "018bcfe5687b7fffbfffffffffffffff",
            "018bcfe5-687b-7fff-bfff-fffffffffff+",
        ] {
            assert!(
                matches!(text.parse::<TransactionId>(), Err(IdError::NotAUuid { .. })),
                "{text}"
            );
        }
    }

    #[test]
    fn every_digit_of_an_id_is_parsed() {
        let text = "01234567-89ab-7def-8123-456789abcdef";
        let id: TransactionId = text.parse().unwrap();
        assert_eq!(id.as_u128(), 0x0123_4567_89ab_7def_8123_4567_89ab_cdef);
        assert_eq!(id.to_string(), text);
        assert_eq!(text.to_uppercase().parse(), Ok(id));
        for index in 0..text.len() {
            for wrong in ["g", "-", "0", "\u{7f}"] {
                let changed = [&text[..index], wrong, &text[index + 1..]].concat();
                let is_uuid = changed == text || (wrong == "0" && text.as_bytes()[index] != b'-');
                let parsed = changed.parse::<TransactionId>();
                assert_ne!(
                    matches!(parsed, Err(IdError::NotAUuid { .. })),
                    is_uuid,
                    "{changed}"
                );
                assert_eq!(parsed == Ok(id), changed == text, "{changed}");
            }
        }
    }

    #[test]
    fn generations_increase_and_differ_between_copies() {
        let first = Generation::default().next(u32::MAX);
        assert_eq!((first.starts(), first.to_string()), (1, "g1.ffffffff".to_owned()));
        assert!(first < first.next(0));
        assert_ne!(first.next(7), first.next(8));
        assert_eq!(Generation::of_start(3, 0).to_string(), "g3");
    }

    #[test]
    fn names_have_a_length_limit_and_a_character_set() {
        for name in ["bank-a", "0", "a.b_c-d", &"x".repeat(64)] {
            assert_eq!(
                ParticipantId::new(name).map(|n| n.to_string()),
                Ok(name.to_owned())
            );
        }
        for name in ["", "-a", "Bank", "a b", "ä", &"x".repeat(65)] {
            assert!(ClusterId::new(name).is_err(), "{name}");
        }
    }
}
