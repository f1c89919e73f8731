//! Slots of idempotency keys in the table, and the bindings in them (R12).

use std::collections::BTreeSet;

use crate::{ClientId, IdempotencyKey, RequestHash, TransactionId};

/// The binding of an idempotency key. It is recorded before any message is sent to a member, so that a new
/// leader finds the only transaction that may have been started under the key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Binding {
    /// The only transaction that may run under the key.
    pub transaction: TransactionId,
    /// Hash of the request.
    pub request_hash: RequestHash,
    /// The client that the key belongs to.
    pub owner: Option<ClientId>,
    /// The holder of the certificate with which the owner bound the key.
    pub holder: Option<HolderId>,
    /// In the shared slot: the clients that have slots of their own.
    pub others: BTreeSet<ClientId>,
}

/// A hash of the names in a certificate, which renewals keep. Unlike the client's name, it does not depend on
/// a node's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HolderId(pub [u8; 16]);

/// The place of a binding in the table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeySlot {
    /// The idempotency key that the client chose.
    pub key: IdempotencyKey,
    /// The client of the slot. None for the key's shared slot, which the first client to use the key
    /// occupies.
    pub client: Option<ClientId>,
}

impl From<IdempotencyKey> for KeySlot {
    fn from(key: IdempotencyKey) -> Self {
        let client = None;
        Self { key, client }
    }
}

impl KeySlot {
    /// A client's own slot, used if another client occupies the shared slot.
    pub(super) fn of(key: &IdempotencyKey, client: &ClientId) -> Self {
        let (key, client) = (key.clone(), Some(client.clone()));
        Self { key, client }
    }
}
