//! Messages that deliver decisions to participants.

use unanimo_core::{ClusterId, ParticipantId, RequestHash, TransactionId};

use super::{
    MalformedMessage, hash_from_wire, hash_to_wire, participant_from_wire, transaction_from_wire,
    watermark_from_wire, watermark_to_wire,
};
use crate::v1;

/// A parsed `Commit` to a participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitMessage {
    /// The transaction to commit.
    pub transaction: TransactionId,
    /// The participant that the message is addressed to.
    pub participant: ParticipantId,
    /// Hash of the committed request.
    pub request_hash: RequestHash,
    /// The leader's term, for logs.
    pub epoch: u64,
    /// Transactions below it are closed (R7); none if nothing is closed yet.
    pub watermark: Option<TransactionId>,
    /// Whether the coordinator wants [notice](crate::ParticipantReply::Applied) once the commit is applied.
    /// Only a stream carries notices.
    pub wants_notice: bool,
}

impl CommitMessage {
    /// Converts the message for the wire.
    pub fn to_wire(&self, cluster: &ClusterId) -> v1::CommitRequest {
        v1::CommitRequest {
            cluster: cluster.as_str().into(),
            transaction: self.transaction.into(),
            participant: self.participant.as_str().into(),
            request_hash: hash_to_wire(self.request_hash),
            epoch: self.epoch,
            watermark: watermark_to_wire(self.watermark),
        }
    }
}

impl TryFrom<v1::CommitRequest> for CommitMessage {
    type Error = MalformedMessage;

    fn try_from(message: v1::CommitRequest) -> Result<Self, MalformedMessage> {
        Ok(Self {
            transaction: transaction_from_wire(&message.transaction)?,
            participant: participant_from_wire(&message.participant)?,
            request_hash: hash_from_wire(&message.request_hash)?,
            epoch: message.epoch,
            watermark: watermark_from_wire(&message.watermark)?,
            wants_notice: false,
        })
    }
}

/// A parsed `Abort` to a participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbortMessage {
    /// The transaction to abort.
    pub transaction: TransactionId,
    /// The participant that the message is addressed to.
    pub participant: ParticipantId,
    /// The leader's term, for logs.
    pub epoch: u64,
    /// Transactions below it are closed (R7); none if nothing is closed yet.
    pub watermark: Option<TransactionId>,
}

impl AbortMessage {
    /// Converts the message for the wire.
    pub fn to_wire(&self, cluster: &ClusterId) -> v1::AbortRequest {
        v1::AbortRequest {
            cluster: cluster.as_str().into(),
            transaction: self.transaction.into(),
            participant: self.participant.as_str().into(),
            epoch: self.epoch,
            watermark: watermark_to_wire(self.watermark),
        }
    }
}

impl TryFrom<v1::AbortRequest> for AbortMessage {
    type Error = MalformedMessage;

    fn try_from(message: v1::AbortRequest) -> Result<Self, MalformedMessage> {
        Ok(Self {
            transaction: transaction_from_wire(&message.transaction)?,
            participant: participant_from_wire(&message.participant)?,
            epoch: message.epoch,
            watermark: watermark_from_wire(&message.watermark)?,
        })
    }
}
