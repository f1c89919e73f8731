//! Conversions between records on disk and core types. An unreadable record is corrupt or written by a later
//! version; its reader must stop (R10).

mod administration;
mod bookmark;
mod participant;

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use thiserror::Error;
use unanimo_core::attempt::Attempt;
use unanimo_core::table::{
    Addresses, Command, DecisionRecord, HolderId, Horizon, KeyBinding, KeySlot, Proposal, RegistryEntry,
    Witness,
};

use unanimo_core::{
    AbortReason, ClientId, Decision, Generation, IdempotencyKey, ParticipantId, Position, Timestamp,
    TransactionId,
};

use crate::convert::outputs::{
    cause_to_wire, initiator_vote_from_wire, initiator_vote_to_wire, reason_of_parts, results_from_wire,
    results_to_wire, value_to_wire,
};
use crate::convert::{
    addresses_to_wire, decode_names, encode_keys, encode_members, hash_from_wire, hash_to_wire,
    members_to_wire, names_from_wire, participant_from_wire,
};
use crate::v1::prepare_reply::No;
use crate::{MalformedMessage, internal as disk, v1};
use administration::{audit_entry_from_disk, audit_entry_to_disk, revocation_from_disk, revocation_to_disk};
pub use administration::{
    decode_audit_entry, decode_revocation, encode_audit_entry, encode_revocation, settings_from_disk,
    settings_to_disk,
};
pub use bookmark::{Bookmark, Extent, decode_bookmark, encode_bookmark};
pub use participant::{
    decode_finished_branch, decode_participant_record, decode_shared_promise, encode_finished_branch,
    encode_participant_record, encode_shared_promise,
};

/// A record that this version cannot read.
#[derive(Clone, Debug, Error)]
pub enum UnreadableRecord {
    /// Not a protobuf message.
    #[error("cannot decode record: {0}")]
    Encoding(#[from] prost::DecodeError),
    /// A field is missing or malformed.
    #[error("cannot decode record: {0}")]
    Content(#[from] MalformedMessage),
}

const fn missing(field: &'static str) -> MalformedMessage {
    MalformedMessage::Missing { field }
}

fn transaction_to_disk(transaction: TransactionId) -> Bytes {
    Bytes::copy_from_slice(&transaction.as_u128().to_be_bytes())
}

fn transaction_from_disk(bytes: &[u8]) -> Result<TransactionId, MalformedMessage> {
    let bits: [u8; 16] = bytes.try_into().map_err(|_| MalformedMessage::WrongLength {
        field: "transaction",
        expected: 16,
        found: bytes.len(),
    })?;
    Ok(TransactionId::from_u128(u128::from_be_bytes(bits))?)
}

fn transactions_to_disk(transactions: &[TransactionId]) -> Vec<Bytes> {
    transactions.iter().copied().map(transaction_to_disk).collect()
}

fn transactions_from_disk(transactions: &[Bytes]) -> Result<Vec<TransactionId>, MalformedMessage> {
    transactions.iter().map(|id| transaction_from_disk(id)).collect()
}

fn decision_to_disk(decision: &Decision) -> disk::Decision {
    use disk::decision::{
        Abort, Commit, DeadlinePassed, Decision as Kind, Presumed, Requested, VotedNo, abort::Reason,
    };
    let kind = match decision {
        Decision::Commit => Kind::Commit(Commit {}),
        Decision::Abort(reason) => {
            let reason = match reason {
                AbortReason::VotedNo { participant, reason } => Reason::VotedNo(VotedNo {
                    participant: participant.as_str().into(),
                    reason: reason.to_string(),
                    cause: cause_to_wire(reason.cause()),
                    value: value_to_wire(reason),
                }),
                AbortReason::DeadlinePassed { missing } => Reason::DeadlinePassed(DeadlinePassed {
                    missing: members_to_wire(missing),
                }),
                AbortReason::Requested => Reason::Requested(Requested {}),
                AbortReason::Presumed => Reason::Presumed(Presumed {}),
            };
            Kind::Abort(Abort { reason: Some(reason) })
        }
    };
    disk::Decision { decision: Some(kind) }
}

fn decision_from_disk(decision: Option<disk::Decision>) -> Result<Decision, MalformedMessage> {
    use disk::decision::{Decision as Kind, abort::Reason};
    let kind = decision
        .and_then(|decision| decision.decision)
        .ok_or(missing("decision"))?;
    let abort = match kind {
        Kind::Commit(_) => return Ok(Decision::Commit),
        Kind::Abort(abort) => abort,
    };
    Ok(Decision::Abort(match abort.reason.ok_or(missing("reason"))? {
        Reason::VotedNo(no) => AbortReason::VotedNo {
            participant: participant_from_wire(&no.participant)?,
            reason: reason_of_parts(no.reason, no.cause, no.value),
        },
        Reason::DeadlinePassed(passed) => AbortReason::DeadlinePassed {
            missing: names_from_wire("missing", &passed.missing)?,
        },
        Reason::Requested(_) => AbortReason::Requested,
        Reason::Presumed(_) => AbortReason::Presumed,
    }))
}

/// Encodes a decision record for the table.
pub fn encode_decision_record(record: &DecisionRecord) -> Vec<u8> {
    disk::DecisionRecord {
        decision: Some(decision_to_disk(&record.decision)),
        results: results_to_wire(&record.results),
        request_hash: hash_to_wire(record.request_hash),
        members: Some(encode_members(&record.members)),
        unacknowledged: Some(encode_members(&record.unacknowledged)),
        decided_at_unix_ms: record.decided_at.unix_ms(),
        recorded_unix_ms: record.recorded.unix_ms(),
    }
    .encode_to_vec()
}

/// Decodes a decision record of the table.
pub fn decode_decision_record(bytes: &[u8]) -> Result<DecisionRecord, UnreadableRecord> {
    let record = disk::DecisionRecord::decode(bytes)?;
    Ok(DecisionRecord {
        decision: decision_from_disk(record.decision)?,
        results: results_from_wire(record.results)?,
        request_hash: hash_from_wire(&record.request_hash)?,
        members: decode_names("members", record.members.as_ref())?,
        unacknowledged: decode_names("unacknowledged", record.unacknowledged.as_ref())?,
        decided_at: Timestamp::from_unix_ms(record.decided_at_unix_ms),
        recorded: Timestamp::from_unix_ms(record.recorded_unix_ms),
    })
}

fn registration_to_disk(registration: &RegistryEntry) -> disk::Registration {
    let (address, shared_addresses) = addresses_to_wire(&registration.addresses);
    disk::Registration {
        address,
        generation: registration.witness.generation.0,
        position: registration.witness.position.0,
        shared_addresses,
    }
}

fn registration_from_disk(registration: disk::Registration) -> RegistryEntry {
    let witness = Witness {
        generation: Generation(registration.generation),
        position: Position(registration.position),
    };
    let addresses = match registration.address {
        address if !address.is_empty() => Addresses::One(address),
        _ if registration.shared_addresses.is_empty() => Addresses::None,
        _ => Addresses::Shared(registration.shared_addresses.into_iter().collect()),
    };
    RegistryEntry { addresses, witness }
}

/// Encodes a registration for the table.
pub fn encode_registration(registration: &RegistryEntry) -> Vec<u8> {
    registration_to_disk(registration).encode_to_vec()
}

/// Decodes a registration of the table.
pub fn decode_registration(bytes: &[u8]) -> Result<RegistryEntry, UnreadableRecord> {
    Ok(registration_from_disk(disk::Registration::decode(bytes)?))
}

fn horizon_to_disk(horizon: Horizon) -> disk::Horizon {
    disk::Horizon {
        time_unix_ms: horizon.time.unix_ms(),
        watermark: transaction_to_disk(horizon.watermark),
    }
}

fn horizon_from_disk(horizon: &disk::Horizon) -> Result<Horizon, MalformedMessage> {
    Ok(Horizon {
        time: Timestamp::from_unix_ms(horizon.time_unix_ms),
        watermark: transaction_from_disk(&horizon.watermark)?,
    })
}

/// Encodes the horizon for the table.
pub fn encode_horizon(horizon: Horizon) -> Vec<u8> {
    horizon_to_disk(horizon).encode_to_vec()
}

/// Decodes the horizon of the table.
pub fn decode_horizon(bytes: &[u8]) -> Result<Horizon, UnreadableRecord> {
    Ok(horizon_from_disk(&disk::Horizon::decode(bytes)?)?)
}

fn client_to_disk(client: Option<&ClientId>) -> String {
    client.map(ToString::to_string).unwrap_or_default()
}

fn client_from_disk(client: &str) -> Result<Option<ClientId>, MalformedMessage> {
    match client {
        "" => Ok(None),
        name => Ok(Some(ClientId::new(name)?)),
    }
}

fn holder_from_disk(bytes: &[u8]) -> Result<Option<HolderId>, MalformedMessage> {
    match bytes.try_into() {
        Ok(holder) => Ok(Some(HolderId(holder))),
        Err(_) if bytes.is_empty() => Ok(None),
        Err(_) => Err(MalformedMessage::WrongLength {
            field: "holder",
            expected: 16,
            found: bytes.len(),
        }),
    }
}

fn attempt_to_disk(attempt: &Attempt) -> Option<disk::binding::Attempt> {
    use disk::binding::{Attempt as Kind, Interactive, OneShot, Refusal};
    match attempt {
        Attempt::Only => None,
        Attempt::OneShot => Some(Kind::OneShot(OneShot {})),
        Attempt::Interactive { members, vote } => {
            let (result, refusal) = initiator_vote_to_wire(vote);
            let refusal = refusal.map(|No { reason, value, .. }| Refusal { reason, value });
            let members = Some(encode_members(members));
            Some(Kind::Interactive(Interactive {
                members,
                result,
                refusal,
            }))
        }
    }
}

fn attempt_from_disk(attempt: Option<disk::binding::Attempt>) -> Result<Attempt, MalformedMessage> {
    use disk::binding::Attempt as Kind;
    Ok(match attempt {
        None => Attempt::Only,
        Some(Kind::OneShot(_)) => Attempt::OneShot,
        Some(Kind::Interactive(interactive)) => Attempt::Interactive {
            members: decode_names("members", interactive.members.as_ref())?,
            vote: initiator_vote_from_wire(
                interactive.result,
                interactive.refusal.map(|refusal| No {
                    reason: refusal.reason,
                    cause: v1::Cause::Refused.into(),
                    value: refusal.value,
                }),
            ),
        },
    })
}

fn binding_to_disk(binding: &KeyBinding) -> disk::Binding {
    disk::Binding {
        transaction: transaction_to_disk(binding.transaction),
        request_hash: hash_to_wire(binding.request_hash),
        attempt: attempt_to_disk(&binding.attempt),
        owner: client_to_disk(binding.owner.as_ref()),
        holder: binding
            .holder
            .map(|holder| holder.0.to_vec().into())
            .unwrap_or_default(),
        others: binding.others.iter().map(ToString::to_string).collect(),
    }
}

fn binding_from_disk(binding: &disk::Binding) -> Result<KeyBinding, MalformedMessage> {
    Ok(KeyBinding {
        transaction: transaction_from_disk(&binding.transaction)?,
        request_hash: hash_from_wire(&binding.request_hash)?,
        attempt: attempt_from_disk(binding.attempt.clone())?,
        owner: client_from_disk(&binding.owner)?,
        holder: holder_from_disk(&binding.holder)?,
        others: binding
            .others
            .iter()
            .map(|name| ClientId::new(name))
            .collect::<Result<_, _>>()?,
    })
}

/// Encodes the binding of an idempotency key for the table.
pub fn encode_binding(binding: &KeyBinding) -> Vec<u8> {
    binding_to_disk(binding).encode_to_vec()
}

/// Decodes the binding of an idempotency key of the table.
pub fn decode_binding(bytes: &[u8]) -> Result<KeyBinding, UnreadableRecord> {
    Ok(binding_from_disk(&disk::Binding::decode(bytes)?)?)
}

fn witnesses_to_disk(witnesses: &BTreeMap<ParticipantId, Witness>) -> disk::command::Witnesses {
    let (generations, positions) = witnesses
        .values()
        .map(|witness| (witness.generation.0, witness.position.0))
        .unzip();
    disk::command::Witnesses {
        participants: Some(encode_keys(witnesses)),
        generations,
        positions,
    }
}

fn witnesses_from_disk(
    witnesses: Option<disk::command::Witnesses>,
) -> Result<BTreeMap<ParticipantId, Witness>, MalformedMessage> {
    let witnesses = witnesses.ok_or(missing("witnesses"))?;
    let participants = decode_names("witnesses.participants", witnesses.participants.as_ref())?;
    let (generations, positions) = (witnesses.generations, witnesses.positions);
    for (field, numbers) in [("generations", &generations), ("positions", &positions)] {
        if numbers.len() != participants.len() {
            let [expected, found] = [participants.len(), numbers.len()].map(|count| count * size_of::<u64>());
            return Err(MalformedMessage::WrongLength {
                field,
                expected,
                found,
            });
        }
    }
    let of_each = generations.into_iter().zip(positions);
    let of_each = of_each.map(|(generation, position)| Witness {
        generation: Generation(generation),
        position: Position(position),
    });
    Ok(participants.iter().cloned().zip(of_each).collect())
}

/// Encodes commands as the payload of one Raft entry.
pub fn encode_commands(commands: &[Command]) -> Bytes {
    disk::CommandBatch {
        commands: commands.iter().map(command_to_disk).collect(),
    }
    .encode_to_vec()
    .into()
}

/// Decodes the commands of one Raft entry.
pub fn decode_commands(bytes: Bytes) -> Result<Vec<Command>, UnreadableRecord> {
    let batch = disk::CommandBatch::decode(bytes)?;
    Ok(batch
        .commands
        .into_iter()
        .map(command_from_disk)
        .collect::<Result<_, _>>()?)
}

fn command_to_disk(command: &Command) -> disk::Command {
    use disk::command::release::Stood;
    use disk::command::{Acknowledge, Bind, Command as Kind, Decide, Forget, Register, Release};
    let kind = match command {
        Command::Decide(proposal) => Kind::Decide(Decide {
            transaction: transaction_to_disk(proposal.transaction),
            decision: Some(decision_to_disk(&proposal.decision)),
            results: results_to_wire(&proposal.results),
            request_hash: hash_to_wire(proposal.request_hash),
            members: Some(encode_members(&proposal.members)),
            unacknowledged: Some(encode_members(&proposal.unacknowledged)),
            witnesses: Some(witnesses_to_disk(&proposal.witnesses)),
            decided_at_unix_ms: proposal.decided_at.unix_ms(),
        }),
        Command::Acknowledge {
            transactions,
            participants,
            witnesses,
        } => Kind::Acknowledge(Acknowledge {
            transactions: transactions_to_disk(transactions),
            participants: Some(encode_members(participants)),
            witnesses: Some(witnesses_to_disk(witnesses)),
        }),
        Command::Register {
            participant,
            registration,
        } => Kind::Register(Register {
            participant: participant.as_str().into(),
            registration: Some(registration_to_disk(registration)),
        }),
        Command::Advance(horizon) => Kind::Advance(horizon_to_disk(*horizon)),
        Command::Forget { transactions } => Kind::Forget(Forget {
            transactions: transactions_to_disk(transactions),
        }),
        Command::Bind { key, binding, after } => Kind::Bind(Bind {
            after: after.map(transaction_to_disk).unwrap_or_default(),
            key: key.as_str().into(),
            binding: Some(binding_to_disk(binding)),
        }),
        Command::Release { keys } => Kind::Release(Release {
            keys: keys
                .iter()
                .map(|(slot, transaction)| Stood {
                    key: slot.key.as_str().into(),
                    transaction: transaction_to_disk(*transaction),
                    client: client_to_disk(slot.client.as_ref()),
                })
                .collect(),
        }),
        Command::Configure(setting) => Kind::Configure(administration::setting_to_disk(*setting)),
        Command::Unregister { participant } => Kind::Unregister(participant.as_str().into()),
        Command::Audit(entry) => Kind::Audit(audit_entry_to_disk(entry)),
        Command::Revoke { serial, revocation } => Kind::Revoke(revocation_to_disk(serial, revocation)),
    };
    disk::Command { command: Some(kind) }
}

fn command_from_disk(command: disk::Command) -> Result<Command, MalformedMessage> {
    use disk::command::Command as Kind;
    Ok(match command.command.ok_or(missing("command"))? {
        Kind::Decide(decide) => {
            let witnesses = witnesses_from_disk(decide.witnesses)?;
            Command::Decide(Proposal {
                transaction: transaction_from_disk(&decide.transaction)?,
                decision: decision_from_disk(decide.decision)?,
                results: results_from_wire(decide.results)?,
                request_hash: hash_from_wire(&decide.request_hash)?,
                members: decode_names("members", decide.members.as_ref())?,
                unacknowledged: decode_names("unacknowledged", decide.unacknowledged.as_ref())?,
                witnesses,
                decided_at: Timestamp::from_unix_ms(decide.decided_at_unix_ms),
            })
        }
        Kind::Acknowledge(acknowledge) if acknowledge.transactions.is_empty() => {
            return Err(missing("transactions"));
        }
        Kind::Acknowledge(acknowledge) => Command::Acknowledge {
            transactions: transactions_from_disk(&acknowledge.transactions)?,
            participants: decode_names("participants", acknowledge.participants.as_ref())?,
            witnesses: witnesses_from_disk(acknowledge.witnesses)?,
        },
        Kind::Register(register) => Command::Register {
            participant: participant_from_wire(&register.participant)?,
            registration: registration_from_disk(register.registration.ok_or(missing("registration"))?),
        },
        Kind::Advance(horizon) => Command::Advance(horizon_from_disk(&horizon)?),
        Kind::Forget(forget) => Command::Forget {
            transactions: transactions_from_disk(&forget.transactions)?,
        },
        Kind::Bind(bind) => Command::Bind {
            key: IdempotencyKey::new(&bind.key)?,
            binding: binding_from_disk(&bind.binding.ok_or(missing("binding"))?)?,
            after: match &bind.after[..] {
                [] => None,
                after => Some(transaction_from_disk(after)?),
            },
        },
        Kind::Release(release) => Command::Release {
            keys: release
                .keys
                .iter()
                .map(|released| {
                    let slot = KeySlot {
                        key: IdempotencyKey::new(&released.key)?,
                        client: client_from_disk(&released.client)?,
                    };
                    Ok((slot, transaction_from_disk(&released.transaction)?))
                })
                .collect::<Result<_, MalformedMessage>>()?,
        },
        Kind::Configure(setting) => Command::Configure(administration::setting_from_disk(setting)?),
        Kind::Unregister(participant) => Command::Unregister {
            participant: participant_from_wire(&participant)?,
        },
        Kind::Audit(entry) => Command::Audit(audit_entry_from_disk(entry)),
        Kind::Revoke(revocation) => {
            let (serial, revocation) = revocation_from_disk(&revocation)?;
            Command::Revoke { serial, revocation }
        }
    })
}
