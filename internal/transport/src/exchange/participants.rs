//! The stream between coordinators and participants.

use tonic::{Request, Response, Status, Streaming};
use unanimo_core::Vote;

use super::server::to_unary;
use super::{Answers, Exchange, NumberedMessage, answer};
use crate::Peer;
use unanimo_proto::v1::participant_server::Participant;
use unanimo_proto::{
    MalformedMessage, ParticipantAnswer, ParticipantCall, ParticipantMessage, ParticipantReply,
    malformed_answer, v1,
};
use unanimo_proto::{answers_from_wire, answers_to_wire, calls_from_wire, calls_to_wire};

/// Maximum size of a call without its operation, its members' names and its trace context, and of an answer
/// without its result or reason, in bytes.
const FIXED_BYTES: usize = 512;
/// Maximum encoded size of a member's name, in bytes.
const NAME_BYTES: usize = 66;

/// Calls from coordinators to participants, over `unanimo.v1.Participant/Exchange`.
#[derive(Debug)]
pub enum Participants {}

impl Exchange for Participants {
    type Call = ParticipantCall;
    type Answer = ParticipantAnswer;
    type Calls = v1::ParticipantCalls;
    type Answers = v1::ParticipantAnswers;

    fn bytes(call: &ParticipantCall) -> usize {
        match &call.message {
            ParticipantMessage::Prepare(message) => {
                let operation = message.operation.as_ref();
                let operation = operation.map_or(0, |operation| operation.as_bytes().len());
                let receipt = message.receipt.as_ref().map_or(0, |receipt| receipt.bytes());
                FIXED_BYTES + message.members.len() * NAME_BYTES + operation + receipt
            }
            ParticipantMessage::Commit(_) | ParticipantMessage::Abort(_) => FIXED_BYTES,
        }
    }

    fn answer_bytes(answer: &ParticipantAnswer) -> usize {
        let ParticipantReply::Voted(voted) = &answer.reply else {
            return FIXED_BYTES;
        };
        let (text, value) = match &voted.vote {
            Vote::No { reason } => (reason.text(), reason.value()),
            vote @ (Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly) => ("", vote.result()),
        };
        FIXED_BYTES + text.len() + value.map_or(0, |value| value.as_bytes().len())
    }

    fn is_notice(answer: &ParticipantAnswer) -> bool {
        answer.reply == ParticipantReply::Applied
    }

    fn pack_calls(calls: Vec<NumberedMessage<ParticipantCall>>) -> v1::ParticipantCalls {
        calls_to_wire(calls)
    }

    fn unpack_calls(
        calls: v1::ParticipantCalls,
    ) -> Vec<NumberedMessage<Result<ParticipantCall, MalformedMessage>>> {
        calls_from_wire(calls)
    }

    fn pack_answers(
        answers: Vec<NumberedMessage<Result<ParticipantAnswer, Status>>>,
    ) -> v1::ParticipantAnswers {
        answers_to_wire(answers)
    }

    fn unpack_answers(
        answers: v1::ParticipantAnswers,
    ) -> Vec<NumberedMessage<Result<ParticipantAnswer, Status>>> {
        answers_from_wire(answers)
    }
}

/// Serves a participant's stream: dispatches each call to its unary handler. See [`answer`].
pub fn answer_participant<P: Participant + Clone>(
    participant: &P,
    calls: Request<Streaming<v1::ParticipantCalls>>,
    stopping: impl Future<Output = ()> + Send + 'static,
) -> Response<Answers<Participants>> {
    let (participant, peer) = (participant.clone(), Peer::of(calls.extensions()).cloned());
    let handler = move |call| {
        let (participant, peer) = (participant.clone(), peer.clone());
        async move { call_unary(participant, call, peer).await }
    };
    Response::new(answer::<Participants, _, _>(
        calls.into_inner(),
        stopping,
        handler,
    ))
}

async fn call_unary<P: Participant>(
    participant: P,
    ParticipantCall {
        cluster,
        message,
        trace,
    }: ParticipantCall,
    peer: Option<Peer>,
) -> Result<ParticipantAnswer, Status> {
    let answer = match message {
        ParticipantMessage::Prepare(message) => {
            let called = participant.prepare(to_unary(message.to_wire(&cluster), peer, trace));
            ParticipantAnswer::of_vote(called.await?.into_inner(), message.transaction)
        }
        ParticipantMessage::Commit(message) => {
            let called = participant.commit(to_unary(message.to_wire(&cluster), peer, trace));
            ParticipantAnswer::of_commit(called.await?.into_inner(), message.transaction)
        }
        ParticipantMessage::Abort(message) => {
            let called = participant.abort(to_unary(message.to_wire(&cluster), peer, trace));
            ParticipantAnswer::of_abort(called.await?.into_inner(), message.transaction)
        }
    };
    answer.map_err(malformed_answer)
}
