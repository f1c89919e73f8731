//! Holds: resources that a service reserves for a customer before a transaction exists, such as the goods in
//! a cart.
//!
//! A hold has a time to live, after which its service may release it. A transaction takes over holds by
//! promising them. A promised hold does not expire: only the transaction's decision ends it (R3). After an
//! abort the customer keeps the holds.
//!
//! A hold differs from the locks of a [branch](crate::branch), which begin and end with one transaction.

use std::collections::BTreeSet;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::mutants::{self, Mutant};
use crate::{HoldId, IdError, Operation, Timestamp, TransactionId, Vote};

/// The prefix of an operation that takes over holds. No JSON text begins with it.
const HOLDS_PREFIX: &str = "unanimo-holds ";

/// The state of a hold in the database of its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The transaction whose prepared branch has taken over the hold, if any.
    pub promised_by: Option<TransactionId>,
    /// Whether its time to live has passed, by the clock of the database.
    pub is_overdue: bool,
}

impl Hold {
    /// Maximum duration of a hold. Databases limit the range of dates.
    pub const MAX_TIME: Duration = Duration::from_secs(366 * 24 * 60 * 60);

    /// Whether the hold has expired, so that the service releases it.
    pub fn has_expired(self) -> bool {
        self.is_overdue && (self.promised_by.is_none() || mutants::is_on(Mutant::M36))
    }

    /// Whether the customer may release the hold.
    pub fn may_be_released(self) -> bool {
        self.promised_by.is_none()
    }

    /// Whether this transaction may promise the hold. An overdue hold may still be promised, as long as the
    /// service has not released it (R8).
    pub fn may_be_promised_by(self, transaction: TransactionId) -> bool {
        self.promised_by.is_none_or(|other| other == transaction)
    }

    /// The vote on a transaction that takes over the hold `id`. `found` is the hold's state, read under a lock,
    /// or `None` if it is missing.
    pub fn vote(id: &HoldId, found: Option<Hold>, transaction: TransactionId) -> Vote {
        match found {
            Some(hold) if hold.may_be_promised_by(transaction) => Vote::Yes,
            Some(_) => Vote::busy(format!("another transaction has promised the hold {id}")),
            None => Vote::no(format!("the hold {id} has expired, or was released")),
        }
    }

    /// A placeholder transaction id for calls that create or release the hold outside a transaction. No real
    /// transaction has it.
    pub fn placeholder_transaction(id: &HoldId) -> TransactionId {
        let hash = Sha256::digest(id.as_str());
        let bits = hash
            .iter()
            .fold(0_u128, |bits, byte| bits << 8 | u128::from(*byte));
        TransactionId::new(Timestamp::default(), bits)
    }
}

impl Operation {
    /// The operation that takes over these holds: their participant promises all of them, or votes No.
    pub fn of_holds<'a>(holds: impl IntoIterator<Item = &'a HoldId>) -> Self {
        let holds: Vec<&str> = holds.into_iter().map(HoldId::as_str).collect();
        Self::new(format!("{HOLDS_PREFIX}{}", holds.join(" ")))
    }
}

/// The holds that an operation takes over. None for any other operation.
pub fn holds_of(operation: &[u8]) -> Option<Result<BTreeSet<HoldId>, IdError>> {
    let holds = operation.strip_prefix(HOLDS_PREFIX.as_bytes())?;
    let holds = String::from_utf8_lossy(holds);
    Some(holds.split(' ').map(HoldId::new).collect())
}
