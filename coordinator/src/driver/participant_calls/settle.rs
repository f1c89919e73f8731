//! The call that `unanimo settle` makes to a participant.

use tonic::Status;
use unanimo_core::{ParticipantId, TransactionInput};
use unanimo_proto::reason_of;

use super::client::Participants;
use super::failing_address::can_fail_over;
use super::health::Failure;
use super::messages::{MemberCall, Messages};

impl Participants {
    /// Delivers a decision that an operator has already applied to the participant's data by hand.
    pub(crate) async fn settle(
        &self,
        participant: &ParticipantId,
        call: &MemberCall,
        messages: &Messages,
    ) -> Result<TransactionInput, Status> {
        loop {
            let connection = self.connection(participant, messages.transaction)?;
            let message = self.wrap_message(messages.build(participant, call), &messages.span);
            let answer = connection.settle(message).await;
            match self.read_reply(participant, messages.transaction, &connection, call, answer) {
                Err(error) if can_fail_over(&error) => {}
                settled => return settled,
            }
        }
    }
}

/// Whether the call ended without a reply: the participant is down or unreachable, or the call has timed out.
pub(crate) fn is_without_reply(error: &Status) -> bool {
    reason_of(error).is_none() && Failure::of(error) == Failure::Unavailable
}
