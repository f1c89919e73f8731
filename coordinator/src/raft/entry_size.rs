//! The size limit of log entries. An entry has to fit into a message, and its changes into one atomic batch of the table.

use std::collections::BTreeSet;

use unanimo_core::ParticipantId;
use unanimo_core::table::Command;
use unanimo_proto::storage::encode_commands;
use unanimo_table::MAX_BATCH_BYTES;

use super::error::ProposeError;
use super::table::layout::{KEY_BYTES, REGISTRATION_BYTES, SMALL_BYTES};

/// Maximum size of one entry, and of all entries in one message. Half the message limit leaves ample room for the other fields.
pub(super) const MAX_APPEND_BYTES: usize = unanimo_proto::transport::MAX_MESSAGE_BYTES / 2;
/// Entries are applied in one batch until their changes exceed this.
pub(super) const SHARED_BATCH_BYTES: usize = 1024 * 1024;
/// Maximum size of one entry's changes to the table. Leaves room for the earlier entries of a shared batch, and for the applied position.
const MAX_CHANGED_BYTES: usize = MAX_BATCH_BYTES - SHARED_BATCH_BYTES - 64 * 1024;
/// Maximum size of a command, whose record has to fit into one value of the table.
const MAX_COMMAND_BYTES: usize = 48 * 1024;

/// Maximum size of a decision record: three lists of up to 64 members with names of up to 64 bytes.
const RECORD_BYTES: usize = 16 * 1024;

/// Refuses commands that do not fit into one entry. `encoded` is their size in the log, and `registration_bytes` returns the size of a
/// participant's registration in the table.
pub(super) fn check(
    commands: &[Command],
    encoded: usize,
    registration_bytes: impl Fn(&ParticipantId) -> usize,
) -> Result<(), ProposeError> {
    check_limit(encoded, MAX_APPEND_BYTES)?;
    check_limit(
        changed_bytes(commands, encoded, registration_bytes),
        MAX_CHANGED_BYTES,
    )?;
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

/// Upper estimate of the bytes that the commands change in the table.
fn changed_bytes(
    commands: &[Command],
    encoded: usize,
    registration_bytes: impl Fn(&ParticipantId) -> usize,
) -> usize {
    let mut bytes = encoded;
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
                transactions.len() * RECORD_BYTES
            }
            Command::Register { .. } => REGISTRATION_BYTES,
            Command::Bind { .. } | Command::Unregister { .. } | Command::Revoke { .. } => SMALL_BYTES,
            Command::Advance(_) | Command::Configure(_) => KEY_BYTES,
            // The keys of the new entry and of the evicted entry.
            Command::Audit(_) => 2 * KEY_BYTES,
            Command::Forget { transactions } => transactions.len() * KEY_BYTES,
            Command::Release { keys } => keys.len() * SMALL_BYTES,
        };
    }
    let upper_bound = witnesses.len() * REGISTRATION_BYTES;
    if bytes + upper_bound <= MAX_CHANGED_BYTES {
        return bytes + upper_bound;
    }
    bytes + witnesses.into_iter().map(registration_bytes).sum::<usize>()
}
