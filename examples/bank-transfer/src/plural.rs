//! Counts with their nouns, for messages.

use std::fmt::Display;

/// A count with the singular or the plural: "1 row", "2 rows".
pub(crate) fn counted<N: Display + PartialEq + From<u8>>(count: N, singular: &str, plural: &str) -> String {
    let noun = if count == N::from(1) { singular } else { plural };
    format!("{count} {noun}")
}
