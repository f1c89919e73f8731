//! Messages to the members of a transaction: requests for their votes, and the decision.

use tokio::time::Instant;
use unanimo_core::coordinator::AnswerWhen;
use unanimo_core::{Decision, Members, Operation, ParticipantId, Receipt, RequestHash, TransactionId};
use unanimo_proto::{AbortMessage, CommitMessage, ParticipantMessage, PrepareMessage};
use unanimo_trace::{Span, SpanKind};

use crate::metrics::Reply;

/// A call to one member of a transaction.
pub(crate) enum MemberCall {
    /// Requests the member's vote.
    Prepare {
        /// None if the member already has the operation.
        operation: Option<Operation>,
        receipt: Option<Box<Receipt>>,
    },
    /// Delivers the recorded decision.
    Deliver { decision: Decision },
}

impl MemberCall {
    /// The kind of reply that the call expects.
    pub(super) fn reply(&self) -> Reply {
        match self {
            Self::Prepare { .. } => Reply::Vote,
            Self::Deliver { .. } => Reply::Acknowledgement,
        }
    }
}

/// Builds the messages of one transaction to its members.
#[derive(Clone)]
pub(crate) struct Messages {
    pub(crate) transaction: TransactionId,
    pub(crate) members: Members,
    pub(crate) request_hash: RequestHash,
    /// End of the voting phase.
    pub(crate) deadline: Instant,
    /// The term of the leader.
    pub(crate) epoch: u64,
    /// Transactions below this watermark are closed. A stale value is harmless, because later transactions
    /// send a newer one.
    pub(crate) watermark: Option<TransactionId>,
    /// When the initiator gets its answer. If it waits for the members, they are asked for notices.
    pub(crate) answer_when: AnswerWhen,
    /// The span of the transaction.
    pub(crate) span: Span,
}

impl Messages {
    /// Whether the call asks the member to report that it has applied a Commit.
    pub(super) fn wants_notice(&self, call: &MemberCall) -> bool {
        let is_commit = matches!(call, MemberCall::Deliver { decision } if decision.is_commit());
        is_commit && self.answer_when == AnswerWhen::Applied
    }

    /// Begins the span of one attempt of a call. Returns a disabled span if the transaction is not traced,
    /// which avoids looking up the tracer provider at each attempt.
    pub(super) fn call_span(&self, participant: &ParticipantId, call: &MemberCall) -> Span {
        if !self.span.is_traced() {
            return Span::default();
        }
        let name = match call {
            MemberCall::Prepare { .. } => "Participant/Prepare",
            MemberCall::Deliver {
                decision: Decision::Commit,
            } => "Participant/Commit",
            MemberCall::Deliver {
                decision: Decision::Abort(_),
            } => "Participant/Abort",
        };
        self.span.child(
            name,
            SpanKind::Client,
            &[("transaction", &self.transaction), ("participant", participant)],
        )
    }

    pub(super) fn build(&self, participant: &ParticipantId, call: &MemberCall) -> ParticipantMessage {
        let participant = participant.clone();
        let (transaction, request_hash) = (self.transaction, self.request_hash);
        let (epoch, watermark) = (self.epoch, self.watermark);
        match call {
            MemberCall::Prepare { operation, receipt } => {
                ParticipantMessage::Prepare(Box::new(PrepareMessage {
                    transaction,
                    participant,
                    members: self.members.clone(),
                    request_hash,
                    operation: operation.clone(),
                    receipt: receipt.clone(),
                    remaining: self.deadline.saturating_duration_since(Instant::now()),
                    epoch,
                    watermark,
                }))
            }
            MemberCall::Deliver {
                decision: Decision::Commit,
            } => ParticipantMessage::Commit(CommitMessage {
                transaction,
                participant,
                request_hash,
                epoch,
                watermark,
                wants_notice: self.wants_notice(call),
            }),
            MemberCall::Deliver {
                decision: Decision::Abort(_),
            } => ParticipantMessage::Abort(AbortMessage {
                transaction,
                participant,
                epoch,
                watermark,
            }),
        }
    }
}

#[cfg(all(test, feature = "otlp"))]
mod tests {
    use opentelemetry_sdk::trace::SdkTracerProvider;
    use unanimo_core::Timestamp;

    use super::*;

    #[test]
    fn only_calls_of_traced_transactions_have_spans() {
        opentelemetry::global::set_tracer_provider(SdkTracerProvider::builder().build());
        let participant: ParticipantId = "bank".parse().unwrap();
        let decision = Decision::Commit;
        let call = MemberCall::Deliver { decision };
        let transaction = Span::default().child("transaction", SpanKind::Server, &[]);
        for (span, is_traced) in [(Span::default(), false), (transaction, true)] {
            let messages = Messages {
                transaction: TransactionId::new(Timestamp::default(), 0),
                members: Members::from([participant.clone()]),
                request_hash: RequestHash::NONE,
                deadline: Instant::now(),
                epoch: 1,
                watermark: None,
                answer_when: AnswerWhen::Applied,
                span,
            };
            assert_eq!(messages.call_span(&participant, &call).is_traced(), is_traced);
        }
    }
}
