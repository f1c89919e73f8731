//! The keys of the decision table, and how they are read.
//!
//! | Key | Value |
//! |---|---|
//! | `d` + transaction | decision record |
//! | `u` + transaction | empty; exists while a decided transaction lacks acknowledgements |
//! | `h` | horizon: cluster time, and the watermark below which all transactions are closed |
//! | `k` + slot of an idempotency key | its transaction and attempt, the hash of the request, the owner, and which other clients have slots |
//! | `n` + serial number | revoked certificate |
//! | `r` + participant | registration |
//! | `s` + outcome, time, number | entry of the audit trail |
//! | `t` + transaction + slot | empty; index of the `k` keys by transaction |
//! | `m/applied` | applied position of the log, written in one batch with the changes of the entries |
//! | `m/installing` | exists while a snapshot replaces the contents; a node that finds this key at startup repeats the installation |
//!
//! A slot is normally just the idempotency key. If another client used the same key first, the later client's
//! slot is the key, a zero byte and that later client's name.
//!
//! `u` and `t` are indexes, derived from the records and the `k` keys, and not part of snapshots. With them a
//! leader finds unfinished transactions and expired idempotency keys without a full scan.
//!
//! On disk, the value of a `k` key is normally in its `t` entry: see [`key_index`](super::key_index).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use thiserror::Error;
use unanimo_core::access::SerialNumber;
use unanimo_core::table::{
    AUDIT_TRAIL_LENGTH, Addresses, AuditEntry, AuditId, CommandOutcome, DecisionRecord, Horizon, KeyBinding,
    KeySlot, RegistryEntry, Revocation,
};
use unanimo_core::{ClientId, IdempotencyKey, ParticipantId, TransactionId};
use unanimo_proto::MalformedMessage;
use unanimo_proto::storage::{
    UnreadableRecord, decode_audit_entry, decode_binding, decode_decision_record, decode_horizon,
    decode_registration, decode_revocation,
};
use unanimo_table::{Batch, PackedTable, Table, TableError};

use super::applied_state::NewerLevel;

pub(in crate::raft) const APPLIED: &[u8] = b"m/applied";
pub(in crate::raft) const INSTALLING: &[u8] = b"m/installing";
/// Decision records. This constant and the pairs below are half-open key ranges.
pub(in crate::raft) const RECORDS: (&[u8], &[u8]) = (b"d", b"e");
pub(in crate::raft) const HORIZON: (&[u8], &[u8]) = (b"h", b"i");
/// Idempotency keys.
pub(in crate::raft) const BINDINGS: (&[u8], &[u8]) = (b"k", b"l");
/// Idempotency keys by transaction.
pub(in crate::raft) const KEYS_BY_TRANSACTION: (&[u8], &[u8]) = (b"t", b"u");
pub(in crate::raft) const REGISTRATIONS: (&[u8], &[u8]) = (b"r", b"s");
/// Revoked certificates.
pub(in crate::raft) const REVOKED: (&[u8], &[u8]) = (b"n", b"o");
/// The audit trail.
pub(in crate::raft) const AUDIT: (&[u8], &[u8]) = (b"s", b"t");
/// Decided transactions that lack acknowledgements.
pub(in crate::raft) const UNENDED: (&[u8], &[u8]) = (b"u", b"v");

/// Maximum size of a registration with one address, of a revocation, or of the `k` and `t` keys of a slot;
/// their fields are bounded.
pub(in crate::raft) const SMALL_BYTES: usize = 512;
/// Maximum size that each shared address adds to a registration, with its tag and length.
const ADDRESS_BYTES: usize = Addresses::MAX_BYTES + 4;
/// Maximum size of a registration.
pub(in crate::raft) const REGISTRATION_BYTES: usize = SMALL_BYTES + Addresses::LIMIT * ADDRESS_BYTES;
/// Maximum size of a decision record: three lists of up to 64 members with names of up to 64 bytes, and the
/// results or a typed refusal.
pub(in crate::raft) const RECORD_BYTES: usize = 16 * 1024 + unanimo_core::Output::MAX_BYTES;
/// Size of a large binding, without its list of other clients: that of an interactive transaction with 64
/// members, and its initiator's result or typed refusal.
pub(in crate::raft) const BINDING_BYTES: usize = 6 * 1024 + unanimo_core::Output::MAX_BYTES;
/// Separates an idempotency key from the client's name. Keys are printable, so they never contain this byte.
const CLIENT_SEPARATOR: u8 = 0;
/// Maximum size of a change with a short key, such as a transaction id, and a small or empty value.
pub(in crate::raft) const KEY_BYTES: usize = 64;

/// Why the table cannot be read. Stops the replica (R10).
#[derive(Clone, Debug, Error)]
pub(crate) enum ReadTableError {
    #[error(transparent)]
    Table(#[from] TableError),
    #[error(transparent)]
    Record(#[from] UnreadableRecord),
    /// The log has commands of a level that this version does not support.
    #[error(transparent)]
    Level(#[from] NewerLevel),
}

impl From<ReadTableError> for io::Error {
    fn from(error: ReadTableError) -> Self {
        Self::other(error)
    }
}

/// Packs the entries into blocks of `base`, which saves writes because transactions arrive in id order.
/// Bindings that are stored under `k` are left out: they arrive in random order, so each would rewrite a block.
pub(crate) fn packed_table(base: Arc<dyn Table>) -> PackedTable {
    PackedTable::new(base).except(BINDINGS.0)
}

pub(super) fn record_key(transaction: TransactionId) -> [u8; 17] {
    transaction_key(b'd', transaction)
}

pub(in crate::raft) fn unended_key(transaction: TransactionId) -> [u8; 17] {
    transaction_key(b'u', transaction)
}

fn transaction_key(prefix: u8, transaction: TransactionId) -> [u8; 17] {
    let mut key = [prefix; 17];
    key[1..].copy_from_slice(&transaction.as_u128().to_be_bytes());
    key
}

pub(super) fn registration_key(participant: &ParticipantId) -> Vec<u8> {
    key(b'r', participant.as_str().as_bytes())
}

pub(super) fn binding_key(slot: &KeySlot) -> Vec<u8> {
    let mut binding = key(b'k', slot.key.as_str().as_bytes());
    if let Some(client) = &slot.client {
        binding.push(CLIENT_SEPARATOR);
        binding.extend_from_slice(client.as_str().as_bytes());
    }
    binding
}

pub(in crate::raft) fn bound_key(transaction: TransactionId, slot: &[u8]) -> Vec<u8> {
    let mut bound = key(b't', &transaction.as_u128().to_be_bytes());
    bound.extend_from_slice(slot);
    bound
}

/// Parses the slot at the end of a `k` or `t` key.
pub(super) fn slot_of(slot: &[u8]) -> Result<KeySlot, UnreadableRecord> {
    let text = String::from_utf8_lossy(slot);
    let (key, client) = match text.split_once(char::from(CLIENT_SEPARATOR)) {
        Some((key, client)) => (key, Some(ClientId::new(client))),
        None => (&*text, None),
    };
    Ok(KeySlot {
        key: IdempotencyKey::new(key).map_err(MalformedMessage::from)?,
        client: client.transpose().map_err(MalformedMessage::from)?,
    })
}

pub(super) fn revoked_key(serial: &SerialNumber) -> Vec<u8> {
    key(b'n', serial.to_string().as_bytes())
}

pub(super) fn audit_key(id: AuditId) -> Vec<u8> {
    let outcome = match id.outcome {
        CommandOutcome::Done => 1,
        CommandOutcome::Failed => 2,
    };
    let mut key = vec![b's', outcome];
    key.extend_from_slice(&id.time.unix_ms().to_be_bytes());
    key.extend_from_slice(&id.number.to_be_bytes());
    key
}

fn key(prefix: u8, rest: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(prefix);
    key.extend_from_slice(rest);
    key
}

/// The transaction in a `d` or `u` key, or in the first 17 bytes of a `t` key.
pub(in crate::raft) fn transaction_of(key: &[u8]) -> Result<TransactionId, UnreadableRecord> {
    let wrong = MalformedMessage::WrongLength {
        field: "key",
        expected: 17,
        found: key.len(),
    };
    let bits: [u8; 16] = key.get(1..).and_then(|id| id.try_into().ok()).ok_or(wrong)?;
    let id = TransactionId::from_u128(u128::from_be_bytes(bits));
    Ok(id.map_err(MalformedMessage::from)?)
}

/// The participant in an `r` key.
pub(super) fn participant_of(key: &[u8]) -> Result<ParticipantId, UnreadableRecord> {
    let name = String::from_utf8_lossy(key.get(1..).unwrap_or_default());
    Ok(ParticipantId::new(&name).map_err(MalformedMessage::from)?)
}

/// Visits the entries of a range in order. They are read page by page, so they may change meanwhile.
pub(in crate::raft) fn for_each_entry<E: From<TableError>>(
    table: &dyn Table,
    (from, until): (&[u8], &[u8]),
    mut visit: impl FnMut(Vec<u8>, Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    const PAGE: usize = 1024;
    let mut from = from.to_vec();
    loop {
        let page = table.scan(&from, Some(until), PAGE)?;
        let Some((last, _)) = page.last() else {
            return Ok(());
        };
        from = [last, [0].as_slice()].concat();
        page.into_iter().try_for_each(|(key, value)| visit(key, value))?;
    }
}

fn read<T>(
    table: &dyn Table,
    key: &[u8],
    decode: impl FnOnce(&[u8]) -> Result<T, UnreadableRecord>,
) -> Result<Option<T>, ReadTableError> {
    let value = table.get(key)?;
    Ok(value.map(|value| decode(&value)).transpose()?)
}

pub(in crate::raft) fn record(
    table: &dyn Table,
    transaction: TransactionId,
) -> Result<Option<DecisionRecord>, ReadTableError> {
    read(table, &record_key(transaction), decode_decision_record)
}

/// Upper estimate of the bytes that an acknowledgement rewrites: the record and its index entry. It also
/// holds for an entry that is applied later, because a record never grows. A missing record counts with the
/// maximum size, because it may be written before the entry is applied.
pub(in crate::raft) fn record_bytes(
    table: &dyn Table,
    transaction: TransactionId,
) -> Result<usize, ReadTableError> {
    let record = table.get(&record_key(transaction))?;
    Ok(record.map_or(RECORD_BYTES, |record| record.len() + 2 * KEY_BYTES))
}

/// Upper estimate of a registration's size in the table.
pub(in crate::raft) fn registration_bytes(registration: &RegistryEntry) -> usize {
    match &registration.addresses {
        Addresses::None | Addresses::One(_) => SMALL_BYTES,
        Addresses::Shared(addresses) => SMALL_BYTES + addresses.len() * ADDRESS_BYTES,
    }
}

pub(in crate::raft) fn registration(
    table: &dyn Table,
    participant: &ParticipantId,
) -> Result<Option<RegistryEntry>, ReadTableError> {
    read(table, &registration_key(participant), decode_registration)
}

/// The first `limit` registered participants after `after`, by name.
pub(in crate::raft) fn registrations(
    table: &dyn Table,
    after: Option<&ParticipantId>,
    limit: usize,
) -> Result<Vec<(ParticipantId, RegistryEntry)>, ReadTableError> {
    let mut from = match after {
        Some(after) => [registration_key(after).as_slice(), &[0]].concat(),
        None => REGISTRATIONS.0.to_vec(),
    };
    let mut found = Vec::new();
    while found.len() < limit {
        let entries = table.scan(&from, Some(REGISTRATIONS.1), limit - found.len())?;
        let Some((last, _)) = entries.last() else { break };
        from = [last, [0].as_slice()].concat();
        for (key, value) in &entries {
            let registration = decode_registration(value)?;
            if !registration.is_removed() {
                found.push((participant_of(key)?, registration));
            }
        }
    }
    Ok(found)
}

pub(in crate::raft) fn revoked(
    table: &dyn Table,
) -> Result<BTreeMap<SerialNumber, Revocation>, ReadTableError> {
    let entries = table.scan(REVOKED.0, Some(REVOKED.1), usize::MAX)?;
    let entries = entries.iter().map(|(_, value)| decode_revocation(value));
    Ok(entries.collect::<Result<_, _>>()?)
}

/// The audit trail, the newest entry last.
pub(in crate::raft) fn audit_trail(table: &dyn Table) -> Result<Vec<AuditEntry>, ReadTableError> {
    let entries = table.scan(AUDIT.0, Some(AUDIT.1), 2 * AUDIT_TRAIL_LENGTH)?;
    let entries = entries.iter().map(|(_, value)| decode_audit_entry(value));
    let mut trail = entries.collect::<Result<Vec<_>, _>>()?;
    trail.sort_by_key(|entry| (entry.time, entry.number));
    Ok(trail)
}

pub(in crate::raft) fn horizon(table: &dyn Table) -> Result<Horizon, ReadTableError> {
    Ok(read(table, HORIZON.0, decode_horizon)?.unwrap_or_default())
}

pub(in crate::raft) fn binding(
    table: &dyn Table,
    slot: &KeySlot,
) -> Result<Option<KeyBinding>, ReadTableError> {
    binding_at(table, &binding_key(slot))
}

/// Reads the binding under a [`binding_key`].
pub(super) fn binding_at(table: &dyn Table, key: &[u8]) -> Result<Option<KeyBinding>, ReadTableError> {
    read(table, key, decode_binding)
}

/// Writes an idempotency key and its index entry.
pub(in crate::raft) fn put_binding(
    batch: &mut Batch,
    key: Vec<u8>,
    encoded: Vec<u8>,
    transaction: TransactionId,
) {
    batch.put(bound_key(transaction, &key[1..]), Vec::new());
    batch.put(key, encoded);
}

/// Removes an idempotency key and its index entry.
pub(in crate::raft) fn remove_binding(batch: &mut Batch, key: Vec<u8>, transaction: TransactionId) {
    batch.remove(bound_key(transaction, &key[1..]));
    batch.remove(key);
}

/// Writes a record and updates the index of unfinished transactions.
pub(in crate::raft) fn put_record(
    batch: &mut Batch,
    transaction: TransactionId,
    encoded: Vec<u8>,
    record: &DecisionRecord,
) {
    batch.put(record_key(transaction), encoded);
    if record.is_ended() {
        batch.remove(unended_key(transaction));
    } else {
        batch.put(unended_key(transaction), Vec::new());
    }
}

/// One page of a scan over the decision records.
pub(crate) struct DecidedPage {
    /// The next page starts after this transaction.
    pub(crate) last: TransactionId,
    /// The selected transactions, by id.
    pub(crate) selected: Vec<(TransactionId, DecisionRecord)>,
}

/// Scans up to `limit` decided transactions after `after`, and filters them with `selects`. None at the end.
pub(in crate::raft) fn scan_decided(
    table: &dyn Table,
    after: Option<TransactionId>,
    limit: usize,
    selects: impl Fn(&DecisionRecord) -> bool,
) -> Result<Option<DecidedPage>, ReadTableError> {
    let from = match after {
        Some(after) => [record_key(after).as_slice(), &[0]].concat(),
        None => RECORDS.0.to_vec(),
    };
    let (mut last, mut selected) = (None, Vec::new());
    for (key, value) in table.scan(&from, Some(RECORDS.1), limit)? {
        let transaction = transaction_of(&key)?;
        let record = decode_decision_record(&value)?;
        if selects(&record) {
            selected.push((transaction, record));
        }
        last = Some(transaction);
    }
    Ok(last.map(|last| DecidedPage { last, selected }))
}
