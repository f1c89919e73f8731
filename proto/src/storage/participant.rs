//! The records of a participant: its journal, and its table of finished branches.

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use unanimo_core::table::ClusterIdentity;
use unanimo_core::{
    Branch, BranchPhase, ClusterId, Finish, Generation, ParticipantId, Prepared, Record, Timestamp,
    TransactionId,
};

use super::administration::{optional_identity_from_disk, optional_identity_to_disk};
use super::{UnreadableRecord, missing, transaction_from_disk, transaction_to_disk};
use crate::convert::outputs::{cause_to_wire, reason_of_parts, value_to_wire};
use crate::convert::{decode_members, encode_members, hash_from_wire, hash_to_wire, participant_from_wire};
use crate::{MalformedMessage, internal as disk};
use unanimo_core::Output;

/// Encodes a record of a participant's journal. Started and Closed records name the journal's owner.
pub fn encode_participant_record(participant: &ParticipantId, record: &Record) -> Bytes {
    use disk::participant_record as on_disk;
    let kind = match record {
        Record::Started { cluster, generation } => on_disk::Record::Started(on_disk::Started {
            cluster: cluster.as_str().into(),
            generation: generation.0,
            participant: participant.as_str().into(),
        }),
        Record::Registered { generation, identity } => on_disk::Record::Registered(on_disk::Registered {
            generation: generation.0,
            identity: optional_identity_to_disk(*identity),
        }),
        Record::Closed {
            cluster,
            generation,
            identity,
            below,
        } => on_disk::Record::Closed(on_disk::Closed {
            identity: optional_identity_to_disk(*identity),
            cluster: cluster.as_str().into(),
            generation: generation.0,
            participant: participant.as_str().into(),
            below: transaction_to_disk(*below),
        }),
        // Prepared and Committed records are on the hot path, so they are encoded by hand, without copying
        // their fields.
        Record::Prepared(transaction, prepared) => return encode_prepared(*transaction, prepared, &[]),
        Record::Committed {
            transaction,
            request_hash,
        } => {
            let id = transaction.as_u128().to_be_bytes();
            return encode_fields(3, &[Field::Bytes(&id), Field::Bytes(request_hash.as_bytes())]);
        }
        Record::Aborted { transaction, reason } => on_disk::Record::Aborted(on_disk::Aborted {
            transaction: transaction_to_disk(*transaction),
            reason: reason.to_string(),
            cause: cause_to_wire(reason.cause()),
            value: value_to_wire(reason),
        }),
    };
    disk::ParticipantRecord { record: Some(kind) }
        .encode_to_vec()
        .into()
}

/// Encodes the Prepared record of a shared journal, which names the cluster to which the promise is made.
pub fn encode_shared_promise(
    transaction: TransactionId,
    prepared: &Prepared,
    identity: Option<ClusterIdentity>,
) -> Bytes {
    encode_prepared(transaction, prepared, &optional_identity_to_disk(identity))
}

/// Decodes the Prepared record of a shared journal. A stored record may lack the identity.
pub fn decode_shared_promise(bytes: &[u8]) -> Result<(Prepared, Option<ClusterIdentity>), UnreadableRecord> {
    let record = disk::ParticipantRecord::decode(bytes)?.record;
    let Some(disk::participant_record::Record::Prepared(prepared)) = record else {
        return Err(missing("prepared").into());
    };
    let identity = optional_identity_from_disk("identity", &prepared.identity)?;
    Ok((prepared_from_disk(prepared)?, identity))
}

fn encode_prepared(transaction: TransactionId, prepared: &Prepared, identity: &[u8]) -> Bytes {
    let fields = [
        Field::Bytes(&transaction.as_u128().to_be_bytes()),
        Field::Bytes(prepared.cluster.as_str().as_bytes()),
        Field::Bytes(&encode_members(&prepared.members)),
        Field::Bytes(prepared.request_hash.as_bytes()),
        Field::Bytes(&prepared.redo),
        Field::Number(prepared.deadline.unix_ms()),
        Field::Number(prepared.prepared_at.unix_ms()),
        Field::Bytes(identity),
        Field::Bytes(prepared.result.as_ref().map_or(&[], Output::as_bytes)),
    ];
    // Trailing fields without a value are left out.
    let present = match (&prepared.result, identity) {
        (Some(_), _) => fields.len(),
        (None, []) => fields.len() - 2,
        (None, _) => fields.len() - 1,
    };
    encode_fields(7, &fields[..present])
}

fn prepared_from_disk(prepared: disk::participant_record::Prepared) -> Result<Prepared, MalformedMessage> {
    Ok(Prepared {
        cluster: ClusterId::new(&prepared.cluster)?,
        members: decode_members("members", prepared.members.as_ref())?,
        request_hash: hash_from_wire(&prepared.request_hash)?,
        redo: prepared.redo,
        result: prepared.result.map(Output::new),
        deadline: Timestamp::from_unix_ms(prepared.deadline_unix_ms),
        prepared_at: Timestamp::from_unix_ms(prepared.prepared_at_unix_ms),
    })
}

/// A field of a record.
enum Field<'a> {
    /// Bytes, text, or another message.
    Bytes(&'a [u8]),
    Number(u64),
}

/// Encodes a `ParticipantRecord` by hand. `kind` is the field number of its `oneof` variant, and `fields` are
/// numbered from 1.
fn encode_fields(kind: u32, fields: &[Field<'_>]) -> Bytes {
    let numbered = || (1..).zip(fields);
    let length = |(number, field): (u32, &Field<'_>)| {
        let value = match field {
            Field::Bytes(bytes) => encoded_len_varint(bytes.len() as u64) + bytes.len(),
            Field::Number(value) => encoded_len_varint(*value),
        };
        key_len(number) + value
    };
    let length: usize = numbered().map(length).sum();
    let mut record = Vec::with_capacity(key_len(kind) + encoded_len_varint(length as u64) + length);
    encode_key(kind, WireType::LengthDelimited, &mut record);
    encode_varint(length as u64, &mut record);
    for (number, field) in numbered() {
        match field {
            Field::Bytes(bytes) => {
                encode_key(number, WireType::LengthDelimited, &mut record);
                encode_varint(bytes.len() as u64, &mut record);
                record.extend_from_slice(bytes);
            }
            Field::Number(value) => {
                encode_key(number, WireType::Varint, &mut record);
                encode_varint(*value, &mut record);
            }
        }
    }
    record.into()
}

/// Decodes a record of a participant's journal. For a Started or Closed record, also returns the journal's
/// owner.
pub fn decode_participant_record(bytes: &[u8]) -> Result<(Option<ParticipantId>, Record), UnreadableRecord> {
    use disk::participant_record as on_disk;
    let record = disk::ParticipantRecord::decode(bytes)?;
    let record = match record.record.ok_or(missing("record"))? {
        on_disk::Record::Started(started) => {
            let owner = participant_from_wire(&started.participant)?;
            let cluster = ClusterId::new(&started.cluster).map_err(MalformedMessage::from)?;
            let record = Record::Started {
                cluster,
                generation: Generation(started.generation),
            };
            return Ok((Some(owner), record));
        }
        on_disk::Record::Registered(registered) => Record::Registered {
            generation: Generation(registered.generation),
            identity: optional_identity_from_disk("identity", &registered.identity)?,
        },
        on_disk::Record::Closed(closed) => {
            let owner = participant_from_wire(&closed.participant)?;
            let record = Record::Closed {
                cluster: ClusterId::new(&closed.cluster).map_err(MalformedMessage::from)?,
                generation: Generation(closed.generation),
                identity: optional_identity_from_disk("identity", &closed.identity)?,
                below: transaction_from_disk(&closed.below)?,
            };
            return Ok((Some(owner), record));
        }
        on_disk::Record::Prepared(prepared) => Record::Prepared(
            transaction_from_disk(&prepared.transaction)?,
            prepared_from_disk(prepared)?,
        ),
        on_disk::Record::Committed(committed) => Record::Committed {
            transaction: transaction_from_disk(&committed.transaction)?,
            request_hash: hash_from_wire(&committed.request_hash)?,
        },
        on_disk::Record::Aborted(aborted) => Record::Aborted {
            transaction: transaction_from_disk(&aborted.transaction)?,
            reason: reason_of_parts(aborted.reason, aborted.cause, aborted.value),
        },
    };
    Ok((None, record))
}

/// Encodes a finished branch for the branch table; none if the branch is not finished, or read-only.
pub fn encode_finished_branch(branch: &Branch) -> Option<Vec<u8>> {
    use disk::finished_branch as on_disk;
    let BranchPhase::Finished(finish) = branch.phase() else {
        return None;
    };
    let finish = match finish {
        Finish::Committed { request_hash } => on_disk::Finish::Committed(on_disk::Committed {
            request_hash: hash_to_wire(*request_hash),
        }),
        Finish::Aborted { reason } => on_disk::Finish::Aborted(on_disk::Aborted {
            reason: reason.to_string(),
            cause: cause_to_wire(reason.cause()),
            value: value_to_wire(reason),
        }),
        // Read-only votes are kept in memory only: losing one costs at most an abort.
        Finish::ReadOnly { .. } => return None,
    };
    Some(disk::FinishedBranch { finish: Some(finish) }.encode_to_vec())
}

/// Decodes a finished branch of the branch table.
pub fn decode_finished_branch(transaction: TransactionId, bytes: &[u8]) -> Result<Branch, UnreadableRecord> {
    use disk::finished_branch as on_disk;
    let branch = disk::FinishedBranch::decode(bytes)?;
    let finish = match branch.finish.ok_or(missing("finish"))? {
        on_disk::Finish::Committed(committed) => Finish::Committed {
            request_hash: hash_from_wire(&committed.request_hash)?,
        },
        on_disk::Finish::Aborted(aborted) => Finish::Aborted {
            reason: reason_of_parts(aborted.reason, aborted.cause, aborted.value),
        },
    };
    Ok(Branch::finished(transaction, finish))
}
