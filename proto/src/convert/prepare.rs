//! Requests for votes, and the votes. Also the receipts of interactive transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_core::table::Witness;
use unanimo_core::{
    ClusterId, Generation, Members, Operation, Operations, Output, ParticipantId, PromiseState, Receipt,
    Receipts, RequestHash, TransactionId, Vote,
};

use super::{
    MalformedMessage, decode_members, encode_members, hash_from_wire, hash_to_wire, participant_from_wire,
    transaction_from_wire, watermark_from_wire, watermark_to_wire,
};
use crate::v1;
use crate::v1::prepare_reply::Promise;

/// A parsed `Prepare`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepareMessage {
    /// The transaction to vote on.
    pub transaction: TransactionId,
    /// The participant that the message is addressed to.
    pub participant: ParticipantId,
    /// Every member, the receiver included.
    pub members: Members,
    /// Hash of the request.
    pub request_hash: RequestHash,
    /// The operation; absent if the receiver should already have it.
    pub operation: Option<Operation>,
    /// The numbered calls that the receiver must hold.
    pub receipt: Option<Box<Receipt>>,
    /// Remaining time of the voting phase.
    pub remaining: Duration,
    /// The leader's term, for logs.
    pub epoch: u64,
    /// Transactions below it are closed (R7); none if nothing is closed yet.
    pub watermark: Option<TransactionId>,
}

impl PrepareMessage {
    /// Converts the message for the wire.
    pub fn to_wire(&self, cluster: &ClusterId) -> v1::PrepareRequest {
        v1::PrepareRequest {
            cluster: cluster.as_str().into(),
            transaction: self.transaction.into(),
            participant: self.participant.as_str().into(),
            members: Some(encode_members(&self.members)),
            request_hash: hash_to_wire(self.request_hash),
            operation: self.operation.as_ref().map(Operation::to_shared),
            receipt: self.receipt.as_deref().map(receipt_to_wire),
            remaining_ms: u32::try_from(self.remaining.as_millis()).unwrap_or(u32::MAX),
            epoch: self.epoch,
            watermark: watermark_to_wire(self.watermark),
        }
    }
}

impl TryFrom<v1::PrepareRequest> for PrepareMessage {
    type Error = MalformedMessage;

    fn try_from(message: v1::PrepareRequest) -> Result<Self, MalformedMessage> {
        let participant = participant_from_wire(&message.participant)?;
        let members = decode_members("members", message.members.as_ref())?;
        if !members.contains(&participant) {
            return Err(MalformedMessage::NotAMember { participant });
        }
        Ok(Self {
            transaction: transaction_from_wire(&message.transaction)?,
            participant,
            members,
            request_hash: hash_from_wire(&message.request_hash)?,
            operation: message.operation.map(Operation::new),
            receipt: message.receipt.map(receipt_from_wire).transpose()?,
            remaining: Duration::from_millis(u64::from(message.remaining_ms)),
            epoch: message.epoch,
            watermark: watermark_from_wire(&message.watermark)?,
        })
    }
}

/// A vote, with the state of the participant's promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepareVote {
    /// The participant's reply to Prepare.
    pub vote: Vote,
    /// For a Yes: the position of its record in the participant's journal.
    pub witness: Option<Witness>,
    /// For a Yes: the state of the promise.
    pub promise: Option<PromiseState>,
    /// For a relayed Yes: the address of the participant's process that has voted. Only a stream carries it.
    pub holder: Option<String>,
}

impl PrepareVote {
    /// Converts the reply for the wire.
    pub fn to_wire(
        &self,
        cluster: &ClusterId,
        participant: &ParticipantId,
        transaction: TransactionId,
    ) -> v1::PrepareReply {
        use v1::prepare_reply::{ReadOnly, Vote as WireVote, Yes};
        let witness = self.witness.unwrap_or_default();
        let vote = match &self.vote {
            Vote::Yes | Vote::YesWith(_) => WireVote::Yes(Yes {
                result: self.vote.result().map(Output::to_shared),
                generation: witness.generation.0,
                position: witness.position.0,
                promise: promise_to_wire(self.promise),
            }),
            Vote::ReadOnly => WireVote::ReadOnly(ReadOnly {}),
            Vote::No { reason } => WireVote::No(reason.into()),
        };
        v1::PrepareReply {
            cluster: cluster.as_str().into(),
            transaction: transaction.into(),
            participant: participant.as_str().into(),
            vote: Some(vote),
        }
    }
}

pub(super) fn promise_to_wire(promise: Option<PromiseState>) -> i32 {
    let promise = match promise {
        None => Promise::Unspecified,
        Some(PromiseState::InDoubt) => Promise::InDoubt,
        Some(PromiseState::Committed) => Promise::Committed,
    };
    promise.into()
}

pub(super) fn promise_from_wire(promise: Promise) -> Option<PromiseState> {
    match promise {
        Promise::Unspecified => None,
        Promise::InDoubt => Some(PromiseState::InDoubt),
        Promise::Committed => Some(PromiseState::Committed),
    }
}

/// Converts the receipts of a `Commit` for the wire.
pub fn receipts_to_wire(receipts: &Receipts) -> BTreeMap<String, v1::Receipt> {
    let receipts = receipts.iter();
    receipts
        .map(|(participant, receipt)| (participant.to_string(), receipt_to_wire(receipt)))
        .collect()
}

/// Parses the receipts of a `Commit` of these members.
///
/// # Errors
///
/// A receipt is malformed, or its participant is no member.
pub fn receipts_from_wire(
    receipts: &BTreeMap<String, v1::Receipt>,
    members: &Members,
) -> Result<Receipts, MalformedMessage> {
    let parse = |(name, receipt): (&String, &v1::Receipt)| {
        let participant = participant_from_wire(name)?;
        if !members.contains(&participant) {
            return Err(MalformedMessage::NotAMember { participant });
        }
        Ok((participant, *receipt_from_wire(receipt.clone())?))
    };
    receipts.iter().map(parse).collect()
}

/// The operations of an interactive transaction, for `Commit`.
pub fn operations_to_wire(operations: &Operations) -> Vec<v1::Branch> {
    let branch = |(participant, operation): (&ParticipantId, &Operation)| v1::Branch {
        participant: participant.as_str().into(),
        operation: operation.to_shared(),
    };
    operations.iter().map(branch).collect()
}

pub(super) fn receipt_to_wire(receipt: &Receipt) -> v1::Receipt {
    let calls = receipt
        .calls
        .iter()
        .map(|(number, operations)| v1::receipt::Call {
            number: number.parts().to_vec(),
            operations: *operations,
        });
    v1::Receipt {
        generation: receipt.generation.0,
        calls: calls.collect(),
    }
}

pub(super) fn receipt_from_wire(receipt: v1::Receipt) -> Result<Box<Receipt>, MalformedMessage> {
    let mut parsed = Receipt::new(Generation(receipt.generation));
    for call in receipt.calls {
        parsed.calls.insert(call.number.try_into()?, call.operations);
    }
    Ok(Box::new(parsed))
}
