//! A change of one account.

use bytes::Bytes;
use thiserror::Error;

/// A change of one account. The same encoding serves as a branch's operation, its redo, and the entry in the
/// books.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) account: u32,
    /// The amount added; negative for a debit.
    pub(crate) amount: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("malformed change: expected {BYTES} bytes, found {found}")]
pub(super) struct MalformedChange {
    found: usize,
}

/// Length of the encoding.
pub(super) const BYTES: usize = 12;

impl Change {
    pub(crate) fn encode(self) -> Bytes {
        let (account, amount) = (self.account.to_be_bytes(), self.amount.to_be_bytes());
        Bytes::from([account.as_slice(), amount.as_slice()].concat())
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, MalformedChange> {
        let malformed = || MalformedChange { found: bytes.len() };
        let (account, amount) = bytes.split_first_chunk().ok_or_else(malformed)?;
        let amount = amount.try_into().map_err(|_| malformed())?;
        Ok(Self {
            account: u32::from_be_bytes(*account),
            amount: i64::from_be_bytes(amount),
        })
    }

    /// The debited amount, or 0.
    pub(super) fn debited(self) -> u64 {
        if self.amount < 0 {
            self.amount.unsigned_abs()
        } else {
            0
        }
    }

    /// The credited amount, or 0.
    pub(super) fn credited(self) -> u64 {
        self.amount.max(0).unsigned_abs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_change_encoding_round_trips() {
        for amount in [i64::MIN, -1, 0, 1, i64::MAX] {
            let change = Change { account: 77, amount };
            assert_eq!(Change::decode(&change.encode()), Ok(change));
        }
        for found in [0, 3, 11, 13] {
            assert_eq!(Change::decode(&vec![0; found]), Err(MalformedChange { found }));
        }
    }
}
