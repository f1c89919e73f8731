//! The operation of a branch at a bank, and its redo.

use bytes::Bytes;
use prost::Message as _;
use unanimo_core::Timestamp;

use crate::operation::{MalformedOperation, account, amount};
use crate::{AccountId, Cents, Operation, wire};

/// The operation of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BankRequest {
    /// Moves money.
    Move(Operation),
    /// Checks that a balance suffices. The branch is read-only: it holds nothing after its vote, so the
    /// balance may change before the decision.
    Check {
        /// The account to check.
        account: AccountId,
        /// The required balance.
        at_least: Cents,
    },
    /// Reads the sum of all accounts, and blocks transfers until the decision.
    Audit {
        /// Transfers that started at this time or later wait for the audit.
        cut: Timestamp,
    },
}

/// The redo of a prepared branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redo {
    /// Moves money.
    Move(Operation),
    /// Records the sum that the audit has read.
    Audited {
        /// The sum of all accounts.
        total: u64,
    },
}

impl BankRequest {
    /// Encodes the operation.
    pub fn encode(&self) -> Bytes {
        use wire::operation::Operation as Kind;
        let kind = match *self {
            Self::Move(operation) => return operation.encode(),
            Self::Check { account, at_least } => Kind::Check(wire::Check {
                account: account.to_string(),
                at_least_cents: at_least.get(),
            }),
            Self::Audit { cut } => Kind::Audit(wire::Audit {
                cut_unix_ms: cut.unix_ms(),
            }),
        };
        encode(kind)
    }

    /// Decodes the output of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedOperation> {
        use wire::operation::Operation as Kind;
        let message = decode(bytes)?;
        match message.operation {
            Some(Kind::Check(check)) => Ok(Self::Check {
                account: account(&check.account)?,
                at_least: amount(check.at_least_cents)?,
            }),
            Some(Kind::Audit(audit)) => Ok(Self::Audit {
                cut: Timestamp::from_unix_ms(audit.cut_unix_ms),
            }),
            _ => Operation::from_wire(&message).map(Self::Move),
        }
    }
}

impl Redo {
    /// Encodes the redo.
    pub fn encode(&self) -> Bytes {
        match *self {
            Self::Move(operation) => operation.encode(),
            Self::Audited { total } => encode(wire::operation::Operation::Audited(wire::Audited {
                total_cents: total,
            })),
        }
    }

    /// Decodes the output of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedOperation> {
        let message = decode(bytes)?;
        match message.operation {
            Some(wire::operation::Operation::Audited(audited)) => Ok(Self::Audited {
                total: audited.total_cents,
            }),
            _ => Operation::from_wire(&message).map(Self::Move),
        }
    }
}

fn encode(kind: wire::operation::Operation) -> Bytes {
    wire::Operation {
        operation: Some(kind),
    }
    .encode_to_vec()
    .into()
}

fn decode(bytes: &[u8]) -> Result<wire::Operation, MalformedOperation> {
    wire::Operation::decode(bytes).map_err(|error| MalformedOperation::new(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_decode_as_they_were_encoded() {
        let (account, cents) = ("north-000001".parse().unwrap(), Cents::new(5).unwrap());
        let debit = Operation::Debit {
            account,
            amount: cents,
        };
        let check = BankRequest::Check {
            account,
            at_least: cents,
        };
        let cut = Timestamp::from_unix_ms(1_234);
        for asked in [BankRequest::Move(debit), check, BankRequest::Audit { cut }] {
            assert_eq!(BankRequest::decode(&asked.encode()), Ok(asked));
        }
        for promised in [Redo::Move(debit), Redo::Audited { total: 7 }] {
            assert_eq!(Redo::decode(&promised.encode()), Ok(promised));
        }
    }

    #[test]
    fn operations_and_redos_do_not_decode_as_each_other() {
        let audited = Redo::Audited { total: 7 }.encode();
        let error = BankRequest::decode(&audited).unwrap_err().to_string();
        assert!(error.contains("moves no money"), "{error}");
        let audit = BankRequest::Audit {
            cut: Timestamp::from_unix_ms(1),
        };
        assert!(Redo::decode(&audit.encode()).is_err());
        assert!(Operation::decode(&audit.encode()).is_err());
    }
}
