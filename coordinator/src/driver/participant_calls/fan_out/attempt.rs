//! One attempt of a call to a member: chooses the connection, builds the message, and evaluates the answer.
//! First attempts and retries differ only in how they wait for the answer.

use std::sync::Arc;

use tonic::Status;
use unanimo_core::{ParticipantId, TransactionId, TransactionInput};
use unanimo_proto::{ParticipantAnswer, ParticipantCall};
use unanimo_trace::Span;

use crate::driver::participant_calls::client::Participants;
use crate::driver::participant_calls::connection::ParticipantConnection;
use crate::driver::participant_calls::delivery_window::Permit;
use crate::driver::participant_calls::messages::{MemberCall, Messages};

/// A call, and the member that gets it.
pub(super) struct AddressedCall {
    pub(super) participant: ParticipantId,
    pub(super) call: MemberCall,
}

pub(super) struct Attempt {
    transaction: TransactionId,
    connection: Arc<ParticipantConnection>,
    span: Span,
    /// The permit from the delivery window; None for a Prepare.
    permit: Option<Permit>,
}

/// An attempt without a valid reply. The member may have carried out the call.
pub(super) struct FailedAttempt {
    pub(super) permit: Option<Permit>,
    pub(super) error: Status,
}

impl Attempt {
    pub(super) fn begin(
        participants: &Participants,
        messages: &Messages,
        to: &AddressedCall,
        permit: Option<Permit>,
    ) -> Result<Self, FailedAttempt> {
        match participants.connection(&to.participant, messages.transaction) {
            Ok(connection) => Ok(Self {
                transaction: messages.transaction,
                connection,
                span: messages.call_span(&to.participant, &to.call),
                permit,
            }),
            Err(error) => Err(FailedAttempt { permit, error }),
        }
    }

    pub(super) fn connection(&self) -> &Arc<ParticipantConnection> {
        &self.connection
    }

    pub(super) fn message(
        &self,
        participants: &Participants,
        messages: &Messages,
        to: &AddressedCall,
    ) -> ParticipantCall {
        participants.wrap_message(messages.build(&to.participant, &to.call), &self.span)
    }

    /// Evaluates the answer. An acknowledged delivery releases its permit here, without waiting for the other
    /// members.
    pub(super) fn finish(
        self,
        participants: &Participants,
        to: &AddressedCall,
        answer: Result<ParticipantAnswer, Status>,
    ) -> Result<TransactionInput, FailedAttempt> {
        let (permit, connection) = (self.permit, &self.connection);
        match participants.read_reply(&to.participant, self.transaction, connection, &to.call, answer) {
            Ok(input) => {
                if let Some(permit) = permit {
                    permit.note_reply();
                }
                Ok(input)
            }
            Err(error) => {
                self.span.fail(error.code().description());
                Err(FailedAttempt { permit, error })
            }
        }
    }
}
