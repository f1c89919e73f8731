//! The size limit of log entries. An entry has to fit into a message, and its changes into one atomic batch
//! of the table.
//!
//! The leader estimates the changes from its table, which the entries in flight may still change. So a batch
//! can exceed the estimate, and replicas apply it all the same.

use std::collections::BTreeSet;

use unanimo_core::table::{Command, KeyBinding, KeySlot};
use unanimo_core::{ClientId, ParticipantId, TransactionId};
use unanimo_proto::storage::{encode_binding, encode_commands};
use unanimo_table::MAX_BATCH_BYTES;

use super::error::ProposeError;
use super::table::layout::{BINDING_BYTES, KEY_BYTES, RECORD_BYTES, REGISTRATION_BYTES, SMALL_BYTES};

/// Maximum size of one entry, and of all entries in one message. Half the message limit leaves ample room for
/// the other fields.
pub(super) const MAX_APPEND_BYTES: usize = unanimo_transport::MAX_MESSAGE_BYTES / 2;
/// Entries are applied in one batch until their changes exceed this.
pub(super) const SHARED_BATCH_BYTES: usize = 1024 * 1024;
/// Maximum size of one entry's changes to the table. Leaves room for the earlier entries of a shared batch,
/// and for the applied position.
const MAX_CHANGED_BYTES: usize = MAX_BATCH_BYTES - SHARED_BATCH_BYTES - 64 * 1024;
/// Maximum size of a command, whose record has to fit into one value of the table.
const MAX_COMMAND_BYTES: usize = 48 * 1024;
/// Maximum number of acknowledged transactions whose records are looked up. It bounds the reads, which block
/// a worker thread, and the time to apply an entry. Beyond it, records count with their maximum size, so the
/// proposer splits the batch.
const MAX_RECORD_LOOKUPS: usize = 1024;
/// Maximum size of the list of clients in a key's shared slot: about 500 of the longest names. With a large
/// binding it fits into one value of the table. Even with a further client for each command in flight, it fits
/// into a chunk of a snapshot.
const MAX_CLIENT_LIST_BYTES: usize = 32 * 1024;

/// Refuses commands that do not fit into one entry. `encoded` is their size in the log. `registration_bytes`
/// and `record_bytes` look up sizes in the table, and are called only if the maximum sizes do not fit.
/// `binding` reads a slot of an idempotency key.
pub(super) fn check(
    commands: &[Command],
    encoded: usize,
    registration_bytes: impl Fn(&ParticipantId) -> usize,
    record_bytes: impl Fn(TransactionId) -> usize,
    binding: impl Fn(&KeySlot) -> Option<KeyBinding>,
) -> Result<(), ProposeError> {
    check_limit(encoded, MAX_APPEND_BYTES)?;
    let written = encoded + shared_slot_bytes(commands, binding)?;
    if changed_bytes(commands, written, |_| REGISTRATION_BYTES, |_| RECORD_BYTES) > MAX_CHANGED_BYTES {
        let changed = match count_acknowledged(commands) <= MAX_RECORD_LOOKUPS {
            true => changed_bytes(commands, written, registration_bytes, record_bytes),
            false => changed_bytes(commands, written, registration_bytes, |_| RECORD_BYTES),
        };
        check_limit(changed, MAX_CHANGED_BYTES)?;
    }
    if encoded <= MAX_COMMAND_BYTES {
        return Ok(());
    }
    let sizes = commands
        .iter()
        .map(|command| encode_commands(std::slice::from_ref(command)).len());
    check_limit(sizes.max().unwrap_or_default(), MAX_COMMAND_BYTES)
}

fn check_limit(bytes: usize, limit: usize) -> Result<(), ProposeError> {
    if bytes > limit {
        return Err(ProposeError::TooLarge { bytes, limit });
    }
    Ok(())
}

/// The bytes that the commands write to the shared slots of keys that several clients use. Refuses a client
/// that the slot's list has no room for.
fn shared_slot_bytes(
    commands: &[Command],
    binding: impl Fn(&KeySlot) -> Option<KeyBinding>,
) -> Result<usize, ProposeError> {
    let mut bytes = 0;
    for command in commands {
        if let Command::Bind {
            key, binding: new, ..
        } = command
            && let Some(client) = &new.owner
            && let Some(first) = binding(&key.clone().into())
        {
            check_room(&first, client)?;
            bytes += encode_binding(&first).len() + SMALL_BYTES;
        } else if let Command::Release { keys } = command {
            // Another client's binding moves into a released shared slot.
            let shared = keys.iter().filter(|(slot, _)| slot.client.is_none());
            let refilled =
                shared.filter(|(slot, _)| binding(slot).is_some_and(|first| !first.others.is_empty()));
            bytes += refilled.count() * BINDING_BYTES;
        }
    }
    Ok(bytes)
}

fn check_room(shared: &KeyBinding, client: &ClientId) -> Result<(), ProposeError> {
    // Each name has a tag and a length.
    let listed: usize = shared.others.iter().map(|other| other.as_str().len() + 2).sum();
    let is_other = shared.owner.as_ref().is_some_and(|owner| owner != client);
    if listed >= MAX_CLIENT_LIST_BYTES && is_other && !shared.others.contains(client) {
        let clients = shared.others.len() + 1;
        return Err(ProposeError::CrowdedKey { clients });
    }
    Ok(())
}

/// Upper estimate of the bytes that the commands change in the table. `written` is the size of their new values.
fn changed_bytes(
    commands: &[Command],
    written: usize,
    registration_bytes: impl Fn(&ParticipantId) -> usize,
    record_bytes: impl Fn(TransactionId) -> usize,
) -> usize {
    let mut bytes = written;
    let mut witnesses = BTreeSet::new();
    for command in commands {
        bytes += match command {
            Command::Decide(proposal) => {
                witnesses.extend(proposal.witnesses.keys());
                KEY_BYTES
            }
            Command::Acknowledge {
                transactions,
                witnesses: reached,
                ..
            } => {
                witnesses.extend(reached.keys());
                transactions.iter().copied().map(&record_bytes).sum()
            }
            Command::Register { .. } => REGISTRATION_BYTES,
            // The keys of the new binding, and of the one that it replaces.
            Command::Bind { .. } => 2 * SMALL_BYTES,
            Command::Unregister { .. } | Command::Revoke { .. } => SMALL_BYTES,
            Command::Advance(_) | Command::Configure(_) => KEY_BYTES,
            // The keys of the new entry and of the evicted entry.
            Command::Audit(_) => 2 * KEY_BYTES,
            Command::Forget { transactions } => transactions.len() * KEY_BYTES,
            Command::Release { keys } => keys.len() * SMALL_BYTES,
        };
    }
    bytes + witnesses.into_iter().map(registration_bytes).sum::<usize>()
}

fn count_acknowledged(commands: &[Command]) -> usize {
    let count = |command: &Command| match command {
        Command::Acknowledge { transactions, .. } => transactions.len(),
        _ => 0,
    };
    commands.iter().map(count).sum()
}
