//! The resource manager of all three services. Unlike the reference bank (`bank-transfer`), it manages unique
//! items, held by interactive transactions.
//!
//! A seat or a room can be claimed once; a card can be charged up to its limit. `prepare` holds a claim in
//! memory; `commit` writes it to the ledger. The ledger is keyed by transaction, so `commit` is idempotent.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use thiserror::Error;
use unanimo::TransactionId;
use unanimo::participant::{Durable, Preparation, Reason, ResourceError, ResourceManager};
use unanimo_table::{Batch, Checkpointer, Table, TableError};

use crate::ServiceKind;
use crate::wire::Claim;

/// Seats of the flight.
pub const SEATS: u64 = 240;
/// Rooms of the hotel.
pub const ROOMS: u64 = 200;
/// The limit of each card, in cents: enough for a few journeys.
pub const CARD_LIMIT_CENTS: u64 = 100_000;
/// Maximum length of a traveller's or card's name.
const NAME_BYTES: usize = 64;

/// Entries in one page of the ledger.
const PAGE: usize = 1000;

/// The inventory of one service. Clones share their state.
#[derive(Clone)]
pub struct Inventory {
    service_kind: ServiceKind,
    table: Arc<dyn Table>,
    checkpointer: Checkpointer,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Committed amount of each item: the sum of the ledger.
    taken: BTreeMap<String, u64>,
    /// Claims of undecided transactions.
    held: BTreeMap<TransactionId, Claim>,
}

/// The ledger cannot be used.
#[derive(Debug, Error)]
pub enum InventoryError {
    /// The table failed. The last change may or may not be on disk.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The ledger has a malformed entry.
    #[error("the ledger of {service_kind} is damaged: {what}")]
    Damaged {
        /// The service that owns the ledger.
        service_kind: ServiceKind,
        /// A description of the damage.
        what: String,
    },
}

impl From<InventoryError> for ResourceError {
    fn from(error: InventoryError) -> Self {
        Self::failed(error)
    }
}

impl Inventory {
    /// Opens the ledger in this table, with the table's checkpointer.
    pub fn open(
        service_kind: ServiceKind,
        table: Arc<dyn Table>,
        checkpointer: Checkpointer,
    ) -> Result<Self, InventoryError> {
        let inventory = Self {
            service_kind,
            table,
            checkpointer,
            state: Arc::default(),
        };
        let mut after = None;
        loop {
            let page = inventory.ledger(after)?;
            let Some((last, _)) = page.last() else { break };
            after = Some(*last);
            let mut state = inventory.lock();
            for (_, claim) in page {
                *state.taken.entry(claim.item).or_default() += claim.amount;
            }
        }
        Ok(inventory)
    }

    /// The service that owns this inventory.
    pub fn service_kind(&self) -> ServiceKind {
        self.service_kind
    }

    /// A page of committed claims after this transaction, sorted by id.
    pub fn ledger(
        &self,
        after: Option<TransactionId>,
    ) -> Result<Vec<(TransactionId, Claim)>, InventoryError> {
        let from = after.map_or_else(Vec::new, |transaction| [&key(transaction)[..], &[0]].concat());
        let entry = |(key, value): (Vec<u8>, Vec<u8>)| {
            let bits = <[u8; 16]>::try_from(key).map(u128::from_be_bytes);
            let transaction = bits.ok().and_then(|bits| TransactionId::from_u128(bits).ok());
            let claim = Claim::decode(&value[..]).ok();
            transaction.zip(claim).ok_or_else(|| InventoryError::Damaged {
                service_kind: self.service_kind,
                what: "an entry has no valid transaction id or claim".to_owned(),
            })
        };
        self.table
            .scan(&from, None, PAGE)?
            .into_iter()
            .map(entry)
            .collect()
    }

    /// The number of transactions with holds.
    pub fn holding(&self) -> usize {
        self.lock().held.len()
    }

    /// The claim that a transaction holds.
    pub fn held_by(&self, transaction: TransactionId) -> Option<Claim> {
        self.lock().held.get(&transaction).cloned()
    }

    /// Holds a claim, or returns the reason for a No. A refusal is final, so it rests on the ledger alone: a
    /// claim that only another hold prevents is busy, because that hold may yet be released.
    fn hold(&self, transaction: TransactionId, mut claim: Claim) -> Result<Claim, Reason> {
        // The refusal's value tells the application which service has refused.
        let refuse = |text: String| Reason::refuse(self.service_kind).with_text(text);
        if claim.traveller.len() > NAME_BYTES || claim.item.len() > NAME_BYTES {
            return Err(refuse(format!("a name has more than {NAME_BYTES} bytes")));
        }
        let mut state = self.lock();
        let first_free = |kind: &str, count| match state.first_free(kind, count) {
            Some(item) => Ok(item),
            None if state.held.is_empty() => Err(refuse(format!("every {kind} is taken"))),
            None => Err(Reason::busy(format!("the last {kind} is held"))),
        };
        claim.item = match self.service_kind {
            ServiceKind::Seats | ServiceKind::Hotel if claim.amount != 1 => {
                return Err(refuse(format!(
                    "a claim takes one seat or room, not {}",
                    claim.amount
                )));
            }
            ServiceKind::Seats => first_free("seat", SEATS)?,
            ServiceKind::Hotel => first_free("room", ROOMS)?,
            ServiceKind::Payment => {
                let (card, amount) = (claim.item, claim.amount);
                let left = CARD_LIMIT_CENTS.saturating_sub(state.taken.get(&card).copied().unwrap_or(0));
                if amount > left {
                    return Err(refuse(format!(
                        "{card} has {left} cents left, {amount} are requested"
                    )));
                }
                if amount > CARD_LIMIT_CENTS.saturating_sub(state.claimed(&card)) {
                    return Err(Reason::busy(format!("the rest of the limit of {card} is held")));
                }
                card
            }
        };
        state.held.insert(transaction, claim.clone());
        Ok(claim)
    }

    /// Writes the claim to the ledger. Idempotent.
    fn take(&self, transaction: TransactionId, claim: Claim) -> Result<(), InventoryError> {
        let mut state = self.lock();
        state.held.remove(&transaction);
        if self.has_taken(transaction)? {
            return Ok(());
        }
        let mut batch = Batch::new();
        batch.put(key(transaction), claim.encode_to_vec());
        self.table.apply(batch)?;
        *state.taken.entry(claim.item).or_default() += claim.amount;
        Ok(())
    }

    fn has_taken(&self, transaction: TransactionId) -> Result<bool, InventoryError> {
        Ok(self.table.get(&key(transaction))?.is_some())
    }

    fn read(&self, redo: &[u8]) -> Result<Claim, InventoryError> {
        Claim::decode(redo).map_err(|error| InventoryError::Damaged {
            service_kind: self.service_kind,
            what: format!("cannot decode a redo record: {error}"),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    /// The committed and held amount of an item.
    fn claimed(&self, item: &str) -> u64 {
        let held = self.held.values().filter(|claim| claim.item == item);
        let taken = self.taken.get(item).copied().unwrap_or(0);
        held.fold(taken, |sum, claim| sum.saturating_add(claim.amount))
    }

    fn first_free(&self, kind: &str, count: u64) -> Option<String> {
        let names = (1..=count).map(|number| format!("{kind}-{number}"));
        names.into_iter().find(|item| self.claimed(item) == 0)
    }
}

fn key(transaction: TransactionId) -> [u8; 16] {
    transaction.as_u128().to_be_bytes()
}

impl ResourceManager for Inventory {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let Ok(claim) = Claim::decode(operation) else {
            return Ok(Reason::not_understood("the operation is not a claim").into());
        };
        Ok(match self.hold(transaction, claim) {
            Ok(claim) => Preparation::Yes {
                redo: claim.encode_to_vec().into(),
            },
            Err(reason) => reason.into(),
        })
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.take(transaction, self.read(&redo)?)?;
        self.checkpointer
            .wait_durable()
            .await
            .map_err(InventoryError::from)?;
        Ok(Durable::Already)
    }

    async fn abort(&self, transaction: TransactionId, _: Option<Bytes>) -> Result<(), ResourceError> {
        self.lock().held.remove(&transaction);
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        let claim = self.read(&redo)?;
        if !self.has_taken(transaction)? {
            self.lock().held.insert(transaction, claim);
        }
        Ok(())
    }
}

/// The price of a seat or a room.
pub fn price_cents(item: &str) -> u64 {
    let number: u64 = item
        .rsplit_once('-')
        .and_then(|(_, number)| number.parse().ok())
        .unwrap_or(0);
    match item.starts_with("seat") {
        true => 8_900 + number % 5 * 1_000,
        false => 12_000 + number % 7 * 500,
    }
}

#[cfg(test)]
mod tests {
    use unanimo::Cause;
    use unanimo_core::Timestamp;
    use unanimo_table::MemoryTable;

    use super::*;

    fn inventory(service_kind: ServiceKind, table: &MemoryTable) -> Inventory {
        let table: Arc<dyn Table> = Arc::new(table.clone());
        let (checkpointer, writer) = Checkpointer::new(Arc::clone(&table));
        drop(writer.spawn().unwrap());
        Inventory::open(service_kind, table, checkpointer).unwrap()
    }

    fn tx(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 0)
    }

    fn claim(item: &str, amount: u64) -> Bytes {
        let claim = Claim {
            traveller: "ada".to_owned(),
            item: item.to_owned(),
            amount,
        };
        claim.encode_to_vec().into()
    }

    async fn redo(inventory: &Inventory, number: u64, operation: Bytes) -> Result<Bytes, Reason> {
        match inventory.prepare(tx(number), operation).await.unwrap() {
            Preparation::Yes { redo } => Ok(redo),
            Preparation::NoWith(reason) => Err(reason),
            other => unreachable!("unexpected vote on a claim: {other:?}"),
        }
    }

    #[tokio::test]
    async fn held_and_sold_items_stay_unavailable_across_a_restart() {
        let table = MemoryTable::new();
        let seats = inventory(ServiceKind::Seats, &table);
        let first = redo(&seats, 1, claim("", 1)).await.unwrap();
        let second = redo(&seats, 2, claim("", 1)).await.unwrap();
        assert_eq!(seats.held_by(tx(1)).unwrap().item, "seat-1");
        assert_eq!(seats.held_by(tx(2)).unwrap().item, "seat-2");
        for _ in 0..2 {
            seats.commit(tx(1), first.clone()).await.unwrap();
        }
        let again = inventory(ServiceKind::Seats, &table);
        assert_eq!(again.ledger(None).unwrap().len(), 1);
        again.restore(tx(1), first).await.unwrap();
        again.restore(tx(2), second.clone()).await.unwrap();
        assert_eq!(again.holding(), 1);
        redo(&again, 3, claim("", 1)).await.unwrap();
        assert_eq!(again.held_by(tx(3)).unwrap().item, "seat-3");
        again.abort(tx(2), Some(second)).await.unwrap();
        redo(&again, 4, claim("", 1)).await.unwrap();
        assert_eq!(again.held_by(tx(4)).unwrap().item, "seat-2");
    }

    #[tokio::test]
    async fn a_claim_takes_exactly_one_seat_or_room() {
        for service_kind in [ServiceKind::Seats, ServiceKind::Hotel] {
            let inventory = inventory(service_kind, &MemoryTable::new());
            for amount in [0, 2] {
                let refused = redo(&inventory, 1, claim("", amount)).await.unwrap_err();
                assert_eq!(
                    refused.text(),
                    format!("a claim takes one seat or room, not {amount}")
                );
            }
            assert_eq!(inventory.holding(), 0);
        }
    }

    #[tokio::test]
    async fn a_card_is_charged_up_to_its_limit() {
        let payment = inventory(ServiceKind::Payment, &MemoryTable::new());
        let most = redo(&payment, 1, claim("card-1", CARD_LIMIT_CENTS))
            .await
            .unwrap();
        let held = redo(&payment, 2, claim("card-1", 1)).await.unwrap_err();
        assert_eq!(held.cause(), Cause::Busy);
        payment.commit(tx(1), most).await.unwrap();
        let refused = redo(&payment, 3, claim("card-1", 1)).await.unwrap_err();
        assert_eq!(refused.cause(), Cause::Refused);
        assert_eq!(refused, "card-1 has 0 cents left, 1 are requested");
        assert!(redo(&payment, 3, claim("card-2", u64::MAX)).await.is_err());
        assert!(redo(&payment, 3, Bytes::from_static(b"\xff")).await.is_err());
    }
}
