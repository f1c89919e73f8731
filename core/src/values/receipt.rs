//! Receipts: what a member of an interactive transaction must hold (R9).
//!
//! The application's calls to services pass through proxies, which may repeat a call, or deliver a copy of it
//! late. And joined work is kept only in memory, so a participant that restarts can be left with a part of
//! it. Therefore the client numbers its calls. A branch takes each operation of a call once, and keeps a
//! receipt of what it holds. The client builds the same receipt from the replies that it has seen, and sends
//! it with `Commit`. The branch promises only if the two are equal.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::{Generation, ParticipantId};

/// The receipts of a transaction's members. A member has none if no call has joined an operation there.
pub type Receipts = BTreeMap<ParticipantId, Receipt>;

/// The work that has joined a branch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Receipt {
    /// The process that holds the work.
    pub generation: Generation,
    /// The calls, each with the number of operations that it has joined.
    pub calls: BTreeMap<CallNumber, u32>,
}

impl Receipt {
    /// A receipt without calls.
    pub fn new(generation: Generation) -> Self {
        Self {
            generation,
            calls: BTreeMap::new(),
        }
    }

    /// The size in memory or in a message, roughly, in bytes.
    pub fn bytes(&self) -> usize {
        let call = |call: &CallNumber| 16 + 8 * call.0.len();
        self.calls.keys().map(call).sum()
    }
}

/// Identifies one operation of an interactive transaction, at the process that received it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct OperationId {
    /// The receiving process.
    pub generation: Generation,
    /// The call whose handler joins the operation.
    pub call: CallNumber,
    /// How many operations this run of the handler has joined before. The handler of a repeated call starts
    /// at 0 again.
    pub index: u32,
}

/// The number of a call within its transaction, such as `3`. `3.1` is the first call that the handler of call
/// 3 makes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallNumber(Vec<u32>);

/// A call number has no parts, too many, or one that is no number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a call's number is 1 to {} numbers separated by dots", CallNumber::MAX_PARTS)]
pub struct CallNumberError;

impl CallNumber {
    /// How deep calls may nest.
    pub const MAX_PARTS: usize = 16;

    /// The number of a call that the initiator makes.
    pub fn new(number: u32) -> Self {
        Self(vec![number])
    }

    /// The number of a call that this call's handler makes. None if it would have too many parts.
    pub fn nested(&self, number: u32) -> Option<Self> {
        [self.parts(), &[number]].concat().try_into().ok()
    }

    /// The numbers between the dots.
    pub fn parts(&self) -> &[u32] {
        &self.0
    }

    /// Whether this is the call `outer`, or was made on its behalf.
    pub fn is_within(&self, outer: &Self) -> bool {
        self.0.starts_with(&outer.0)
    }
}

impl TryFrom<Vec<u32>> for CallNumber {
    type Error = CallNumberError;

    fn try_from(parts: Vec<u32>) -> Result<Self, CallNumberError> {
        let is_valid = (1..=Self::MAX_PARTS).contains(&parts.len());
        is_valid.then_some(Self(parts)).ok_or(CallNumberError)
    }
}

impl FromStr for CallNumber {
    type Err = CallNumberError;

    fn from_str(text: &str) -> Result<Self, CallNumberError> {
        let parts: Result<Vec<u32>, _> = text.split('.').map(str::parse).collect();
        parts.map_err(|_| CallNumberError)?.try_into()
    }
}

impl fmt::Display for CallNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<_> = self.0.iter().map(u32::to_string).collect();
        f.write_str(&parts.join("."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_numbers_are_parsed_and_nest() {
        let number = |text: &str| text.parse::<CallNumber>();
        for text in ["", ".", "1.", "x", "-1", "4294967296", &["1"; 17].join(".")] {
            assert_eq!(number(text), Err(CallNumberError), "{text}");
        }
        for (text, is_within) in [("3", true), ("3.1", true), ("31", false), ("1.3", false)] {
            let call = number(text).unwrap();
            assert_eq!(call.to_string(), text);
            assert_eq!(call.is_within(&CallNumber::new(3)), is_within, "{text}");
        }
    }
}
