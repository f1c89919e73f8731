//! What a transaction asks of a bank, and the encoding in `proto/bank.proto`.
//!
//! To Unanimo an operation and a redo are bytes. The application encodes a [`BankRequest`] for each bank; a
//! bank that votes Yes answers with a [`Redo`], which the participant library stores and hands back at the
//! commit.

use bytes::Bytes;
use prost::Message as _;
use thiserror::Error;
use unanimo_core::Timestamp;

use crate::wire::operation::Operation as Kind;
use crate::{AccountId, Cents, wire};

/// One bank's part of a transfer. The same encoding serves as the branch's operation, its redo, and the
/// ledger entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Debits an account here; the other bank has the credit.
    Debit {
        /// The debited account.
        account: AccountId,
        /// The debited amount.
        amount: Cents,
    },
    /// Credits an account here; the other bank has the debit.
    Credit {
        /// The credited account.
        account: AccountId,
        /// The credited amount.
        amount: Cents,
    },
    /// Moves money between two accounts of this bank.
    Transfer {
        /// The debited account.
        from: AccountId,
        /// The credited account.
        to: AccountId,
        /// The transferred amount.
        amount: Cents,
    },
}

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

/// The bytes do not encode an operation. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("malformed operation: {problem}")]
pub struct MalformedOperation {
    problem: String,
}

impl MalformedOperation {
    fn new(problem: impl Into<String>) -> Self {
        Self {
            problem: problem.into(),
        }
    }
}

impl Operation {
    /// The transferred amount.
    pub fn amount(&self) -> Cents {
        match *self {
            Self::Debit { amount, .. } | Self::Credit { amount, .. } | Self::Transfer { amount, .. } => {
                amount
            }
        }
    }

    /// The debited account of this bank, if any.
    pub fn debited(&self) -> Option<AccountId> {
        match *self {
            Self::Debit { account, .. } => Some(account),
            Self::Transfer { from, .. } => Some(from),
            Self::Credit { .. } => None,
        }
    }

    /// The credited account of this bank, if any.
    pub fn credited(&self) -> Option<AccountId> {
        match *self {
            Self::Credit { account, .. } => Some(account),
            Self::Transfer { to, .. } => Some(to),
            Self::Debit { .. } => None,
        }
    }

    /// The accounts of this bank in the operation.
    pub fn accounts(&self) -> impl Iterator<Item = AccountId> {
        [self.debited(), self.credited()].into_iter().flatten()
    }

    /// Encodes the operation.
    pub fn encode(&self) -> Bytes {
        self.to_wire().encode_to_vec().into()
    }

    /// Decodes an operation.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedOperation> {
        Self::from_wire(&decode(bytes)?)
    }

    /// Converts the operation to its message.
    pub fn to_wire(self) -> wire::Operation {
        let operation = match self {
            Self::Debit { account, amount } => Kind::Debit(wire::Debit {
                account: account.name(),
                amount_cents: amount.get(),
            }),
            Self::Credit { account, amount } => Kind::Credit(wire::Credit {
                account: account.name(),
                amount_cents: amount.get(),
            }),
            Self::Transfer { from, to, amount } => Kind::Transfer(wire::Transfer {
                from: from.name(),
                to: to.name(),
                amount_cents: amount.get(),
            }),
        };
        wire::Operation {
            operation: Some(operation),
        }
    }

    /// Converts a message to its operation.
    pub fn from_wire(message: &wire::Operation) -> Result<Self, MalformedOperation> {
        match &message.operation {
            Some(Kind::Debit(debit)) => Ok(Self::Debit {
                account: account(&debit.account)?,
                amount: amount(debit.amount_cents)?,
            }),
            Some(Kind::Credit(credit)) => Ok(Self::Credit {
                account: account(&credit.account)?,
                amount: amount(credit.amount_cents)?,
            }),
            Some(Kind::Transfer(transfer)) => {
                let (from, to) = (account(&transfer.from)?, account(&transfer.to)?);
                if from == to {
                    return Err(MalformedOperation::new(format!(
                        "from and to are the same account {from}"
                    )));
                }
                if from.bank() != to.bank() {
                    return Err(MalformedOperation::new(format!(
                        "{from} and {to} are at different banks"
                    )));
                }
                Ok(Self::Transfer {
                    from,
                    to,
                    amount: amount(transfer.amount_cents)?,
                })
            }
            Some(Kind::Check(_) | Kind::Audit(_) | Kind::Audited(_)) => {
                Err(MalformedOperation::new("it moves no money"))
            }
            None => Err(MalformedOperation::new("no operation is set")),
        }
    }
}

impl BankRequest {
    /// Encodes the operation.
    pub fn encode(&self) -> Bytes {
        let kind = match *self {
            Self::Move(operation) => return operation.encode(),
            Self::Check { account, at_least } => Kind::Check(wire::Check {
                account: account.name(),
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
            Self::Audited { total } => encode(Kind::Audited(wire::Audited { total_cents: total })),
        }
    }

    /// Decodes the output of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedOperation> {
        let message = decode(bytes)?;
        match message.operation {
            Some(Kind::Audited(audited)) => Ok(Self::Audited {
                total: audited.total_cents,
            }),
            _ => Operation::from_wire(&message).map(Self::Move),
        }
    }
}

fn encode(kind: Kind) -> Bytes {
    wire::Operation {
        operation: Some(kind),
    }
    .encode_to_vec()
    .into()
}

fn decode(bytes: &[u8]) -> Result<wire::Operation, MalformedOperation> {
    wire::Operation::decode(bytes).map_err(|error| MalformedOperation::new(error.to_string()))
}

fn account(text: &str) -> Result<AccountId, MalformedOperation> {
    text.parse().map_err(|error| {
        let shortened: String = text.chars().take(40).collect();
        MalformedOperation::new(format!("account {shortened:?} {error}"))
    })
}

fn amount(cents: u64) -> Result<Cents, MalformedOperation> {
    match Cents::new(cents) {
        Some(Cents::ZERO) => Err(MalformedOperation::new("the amount is zero")),
        Some(amount) => Ok(amount),
        None => Err(MalformedOperation::new(format!(
            "the amount of {cents} cents is too large"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BankName;
    use crate::transfer::operations;

    fn id(text: &str) -> AccountId {
        text.parse().unwrap()
    }

    #[test]
    fn operations_round_trip() {
        let amount = Cents::new(1250).unwrap();
        let (a, b, c) = (id("north-000001"), id("north-000002"), id("south-000001"));
        let within = operations(a, b, amount);
        assert_eq!(
            within,
            [(
                BankName::North,
                Operation::Transfer {
                    from: a,
                    to: b,
                    amount
                }
            )]
        );
        let between = operations(a, c, amount);
        assert_eq!(
            between,
            [
                (BankName::North, Operation::Debit { account: a, amount }),
                (BankName::South, Operation::Credit { account: c, amount })
            ]
        );
        for (_, operation) in within.into_iter().chain(between) {
            assert_eq!(Operation::decode(&operation.encode()), Ok(operation));
        }
    }

    #[test]
    fn malformed_bytes_are_refused_with_the_reason() {
        let debit = |account: &str, amount_cents| {
            Some(Kind::Debit(wire::Debit {
                account: account.to_owned(),
                amount_cents,
            }))
        };
        let transfer = |from: &str, to: &str| {
            Some(Kind::Transfer(wire::Transfer {
                from: from.to_owned(),
                to: to.to_owned(),
                amount_cents: 1,
            }))
        };
        let cases = [
            (None, "no operation is set"),
            (debit("north-000001", 0), "the amount is zero"),
            (debit("north-000001", u64::MAX), "too large"),
            (debit("east-000001", 1), "\"east-000001\" names no bank"),
            (debit("north", 1), "\"north\" is not an account"),
            (transfer("north-000001", "north-000001"), "the same account"),
            (transfer("north-000001", "south-000001"), "different banks"),
        ];
        for (operation, says) in cases {
            let bytes = wire::Operation { operation }.encode_to_vec();
            let error = Operation::decode(&bytes).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
        assert!(Operation::decode(&[0xff; 7]).is_err());
    }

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
