//! Operations that wait for locks.

use unanimo_core::deadlock::{LockWait, MAX_HOLDERS, Tag};

use super::{MalformedMessage, transaction_from_wire};
use crate::v1;

impl From<&LockWait> for v1::LockWait {
    fn from(wait: &LockWait) -> Self {
        Self {
            transaction: wait.waiter.into(),
            holders: wait.holders.iter().map(|holder| holder.0).collect(),
        }
    }
}

/// Holders beyond the limit are dropped, which leaves a deadlock with them to the lock timeout.
impl TryFrom<&v1::LockWait> for LockWait {
    type Error = MalformedMessage;

    fn try_from(wait: &v1::LockWait) -> Result<Self, MalformedMessage> {
        Ok(Self {
            waiter: transaction_from_wire(&wait.transaction)?,
            holders: wait.holders.iter().copied().map(Tag).take(MAX_HOLDERS).collect(),
        })
    }
}
