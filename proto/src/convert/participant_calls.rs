//! Calls to participants, batched on a stream.

use std::time::Duration;

use unanimo_core::{ClusterId, Members, Operation, ParticipantId, RequestHash, TransactionId};
use unanimo_trace::TraceContext;

use super::prepare::{receipt_from_wire, receipt_to_wire};
use super::{
    AbortMessage, CommitMessage, MalformedMessage, NumberedMessage, PrepareMessage, decode_members,
    encode_members, participant_from_wire, trace_from_wire, trace_to_wire, watermark_from_wire,
    watermark_to_wire,
};
use crate::v1;
use crate::v1::participant_call::{self as wire, Call, commit::Notice};

/// A call from a coordinator to a participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParticipantCall {
    /// The coordinator's cluster.
    pub cluster: ClusterId,
    /// The vote request or decision for the participant.
    pub message: ParticipantMessage,
    /// The caller's trace context.
    pub trace: Option<TraceContext>,
}

/// The messages to participants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParticipantMessage {
    /// Requests a vote. Boxed, because it is much larger than the others.
    Prepare(Box<PrepareMessage>),
    /// Delivers the decision Commit.
    Commit(CommitMessage),
    /// Delivers the decision Abort.
    Abort(AbortMessage),
}

impl ParticipantMessage {
    /// Hash of the request; `NONE` for an Abort, which applies to every request with that transaction id.
    fn request_hash(&self) -> RequestHash {
        match self {
            Self::Prepare(message) => message.request_hash,
            Self::Commit(message) => message.request_hash,
            Self::Abort(_) => RequestHash::NONE,
        }
    }

    /// The transaction, and the fields that most calls share.
    fn envelope(&self, cluster: ClusterId) -> (TransactionId, Envelope) {
        let (transaction, participant, epoch, watermark) = match self {
            Self::Prepare(message) => (
                message.transaction,
                &message.participant,
                message.epoch,
                message.watermark,
            ),
            Self::Commit(message) => (
                message.transaction,
                &message.participant,
                message.epoch,
                message.watermark,
            ),
            Self::Abort(message) => (
                message.transaction,
                &message.participant,
                message.epoch,
                message.watermark,
            ),
        };
        let envelope = Envelope {
            cluster,
            participant: participant.clone(),
            epoch,
            watermark,
        };
        (transaction, envelope)
    }
}

/// State of the delta encoding: the fields of the previous call in a message. The next call omits those that
/// are unchanged.
#[derive(Default)]
struct LastCall {
    envelope: Option<Envelope>,
    members: Option<Members>,
}

#[derive(Clone, PartialEq)]
struct Envelope {
    cluster: ClusterId,
    participant: ParticipantId,
    epoch: u64,
    watermark: Option<TransactionId>,
}

/// Encodes a batch of calls as one message. Each call omits the fields that it shares with the previous one.
pub fn calls_to_wire(calls: Vec<NumberedMessage<ParticipantCall>>) -> v1::ParticipantCalls {
    let mut last = LastCall::default();
    let calls = calls.into_iter().map(|(number, call)| last.write(number, call));
    v1::ParticipantCalls {
        calls: calls.collect(),
    }
}

/// Reads the calls of a message. A malformed call does not affect the others, except later calls that inherit
/// fields from it.
pub fn calls_from_wire(
    calls: v1::ParticipantCalls,
) -> Vec<NumberedMessage<Result<ParticipantCall, MalformedMessage>>> {
    let mut last = LastCall::default();
    let calls = calls.calls.into_iter();
    calls.map(|call| (call.number, last.read(call))).collect()
}

impl LastCall {
    fn write(&mut self, number: u64, call: ParticipantCall) -> v1::ParticipantCall {
        let ParticipantCall {
            cluster,
            message,
            trace,
        } = call;
        let (transaction, envelope) = message.envelope(cluster);
        let [hash_1, hash_2, hash_3, hash_4] = hash_to_numbers(message.request_hash());
        let call = match message {
            ParticipantMessage::Prepare(message) => Call::Prepare(wire::Prepare {
                members: self.write_members(message.members),
                operation: message.operation.as_ref().map(Operation::to_shared),
                receipt: message.receipt.as_deref().map(receipt_to_wire),
                remaining_ms: u32::try_from(message.remaining.as_millis()).unwrap_or(u32::MAX),
            }),
            ParticipantMessage::Commit(message) => {
                let notice = match message.wants_notice {
                    true => Notice::Applied,
                    false => Notice::Unspecified,
                };
                Call::Commit(wire::Commit {
                    notice: notice.into(),
                })
            }
            ParticipantMessage::Abort(_) => Call::Abort(wire::Abort {}),
        };
        v1::ParticipantCall {
            number,
            envelope: self.write_envelope(envelope),
            transaction_high: (transaction.as_u128() >> 64) as u64,
            transaction_low: transaction.as_u128() as u64,
            request_hash_1: hash_1,
            request_hash_2: hash_2,
            request_hash_3: hash_3,
            request_hash_4: hash_4,
            call: Some(call),
            trace: trace.as_ref().map(trace_to_wire),
        }
    }

    fn write_envelope(&mut self, envelope: Envelope) -> Option<wire::Envelope> {
        if self.envelope.as_ref() == Some(&envelope) {
            return None;
        }
        let written = wire::Envelope {
            cluster: envelope.cluster.as_str().into(),
            participant: envelope.participant.as_str().into(),
            epoch: envelope.epoch,
            watermark: watermark_to_wire(envelope.watermark),
        };
        self.envelope = Some(envelope);
        Some(written)
    }

    fn write_members(&mut self, members: Members) -> Option<bytes::Bytes> {
        if self.members.as_ref() == Some(&members) {
            return None;
        }
        let written = encode_members(&members);
        self.members = Some(members);
        Some(written)
    }

    fn read(&mut self, call: v1::ParticipantCall) -> Result<ParticipantCall, MalformedMessage> {
        // Cleared first: if these fields are malformed, later calls must not inherit stale values from an
        // earlier call.
        if matches!(&call.call, Some(Call::Prepare(prepare)) if prepare.members.is_some()) {
            self.members = None;
        }
        if let Some(envelope) = call.envelope {
            self.envelope = None;
            self.envelope = Some(envelope.try_into()?);
        }
        let missing = |field| MalformedMessage::Missing { field };
        let id = u128::from(call.transaction_high) << 64 | u128::from(call.transaction_low);
        let request_hash = hash_from_numbers([
            call.request_hash_1,
            call.request_hash_2,
            call.request_hash_3,
            call.request_hash_4,
        ]);
        let trace = call.trace.as_ref().and_then(trace_from_wire);
        let call = call.call.ok_or_else(|| missing("call"))?;
        if request_hash == RequestHash::NONE && !matches!(call, Call::Abort(_)) {
            return Err(missing("request_hash"));
        }
        let Envelope {
            cluster,
            participant,
            epoch,
            watermark,
        } = self.envelope.clone().ok_or_else(|| missing("envelope"))?;
        let message = match call {
            Call::Prepare(prepare) => {
                let members = self.read_members(prepare.members.as_ref())?;
                if !members.contains(&participant) {
                    return Err(MalformedMessage::NotAMember { participant });
                }
                ParticipantMessage::Prepare(Box::new(PrepareMessage {
                    transaction: TransactionId::from_u128(id)?,
                    participant,
                    members,
                    request_hash,
                    operation: prepare.operation.map(Operation::new),
                    receipt: prepare.receipt.map(receipt_from_wire).transpose()?,
                    remaining: Duration::from_millis(u64::from(prepare.remaining_ms)),
                    epoch,
                    watermark,
                }))
            }
            Call::Commit(commit) => ParticipantMessage::Commit(CommitMessage {
                transaction: TransactionId::from_u128(id)?,
                participant,
                request_hash,
                epoch,
                watermark,
                wants_notice: commit.notice() == Notice::Applied,
            }),
            Call::Abort(wire::Abort {}) => ParticipantMessage::Abort(AbortMessage {
                transaction: TransactionId::from_u128(id)?,
                participant,
                epoch,
                watermark,
            }),
        };
        Ok(ParticipantCall {
            cluster,
            message,
            trace,
        })
    }

    fn read_members(&mut self, members: Option<&bytes::Bytes>) -> Result<Members, MalformedMessage> {
        if members.is_some() {
            self.members = Some(decode_members("members", members)?);
        }
        self.members
            .clone()
            .ok_or(MalformedMessage::Missing { field: "members" })
    }
}

/// Splits a hash into fixed-size numbers, because a `bytes` field would cost an allocation for every call.
fn hash_to_numbers(hash: RequestHash) -> [u64; 4] {
    let (numbers, _) = hash.as_bytes().as_chunks();
    std::array::from_fn(|index| u64::from_be_bytes(numbers[index]))
}

fn hash_from_numbers(numbers: [u64; 4]) -> RequestHash {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(numbers.map(u64::to_be_bytes).as_flattened());
    RequestHash::from_bytes(bytes)
}

impl TryFrom<wire::Envelope> for Envelope {
    type Error = MalformedMessage;

    fn try_from(envelope: wire::Envelope) -> Result<Self, MalformedMessage> {
        Ok(Self {
            cluster: envelope.cluster.parse()?,
            participant: participant_from_wire(&envelope.participant)?,
            epoch: envelope.epoch,
            watermark: watermark_from_wire(&envelope.watermark)?,
        })
    }
}
