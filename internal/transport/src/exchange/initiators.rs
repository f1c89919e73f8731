//! The stream between initiators and coordinators.

use std::time::Duration;

use prost::Message as _;
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status, Streaming};
use unanimo_trace::TraceContext;

use super::server::to_unary;
use super::{Answers, Exchange, NumberedMessage, answer};
use crate::{Deadline, Peer};
use unanimo_proto::v1::coordinator_server::Coordinator;
use unanimo_proto::v1::initiator_answer::Answer;
use unanimo_proto::v1::initiator_call::Call;
use unanimo_proto::{MalformedMessage, v1};
use unanimo_proto::{error_from_wire, error_to_wire, trace_from_wire, trace_to_wire};

/// Calls from initiators to coordinators, over `unanimo.v1.Coordinator/Exchange`.
#[derive(Debug)]
pub enum Initiators {}

/// A call with its deadline. The remaining time is computed when the call is sent, so time spent in the send
/// queue counts against the deadline.
#[derive(Clone, Debug, PartialEq)]
pub struct InitiatorCall {
    /// The initiator's request to the coordinator.
    pub call: Call,
    /// The caller's deadline.
    pub until: Instant,
    /// The caller's trace context.
    pub trace: Option<TraceContext>,
}

impl Exchange for Initiators {
    type Call = InitiatorCall;
    type Answer = Answer;
    type Calls = v1::InitiatorCalls;
    type Answers = v1::InitiatorAnswers;

    fn bytes(call: &InitiatorCall) -> usize {
        match &call.call {
            Call::Submit(submit) => submit.encoded_len(),
            Call::Commit(commit) => commit.encoded_len(),
            Call::Abort(abort) => abort.encoded_len(),
        }
    }

    fn answer_bytes(answer: &Answer) -> usize {
        answer.encoded_len()
    }

    fn pack_calls(calls: Vec<NumberedMessage<InitiatorCall>>) -> v1::InitiatorCalls {
        let now = Instant::now();
        let pack = |(number, InitiatorCall { call, until, trace }): NumberedMessage<InitiatorCall>| {
            let left = until.saturating_duration_since(now).as_millis();
            v1::InitiatorCall {
                number,
                timeout_ms: u32::try_from(left).unwrap_or(u32::MAX),
                call: Some(call),
                trace: trace.as_ref().map(trace_to_wire),
            }
        };
        v1::InitiatorCalls {
            calls: calls.into_iter().map(pack).collect(),
        }
    }

    fn unpack_calls(
        calls: v1::InitiatorCalls,
    ) -> Vec<NumberedMessage<Result<InitiatorCall, MalformedMessage>>> {
        let now = Instant::now();
        let unpack = |one: v1::InitiatorCall| {
            let call = one.call.ok_or(MalformedMessage::Missing { field: "call" });
            let until = now + Duration::from_millis(u64::from(one.timeout_ms));
            let trace = one.trace.as_ref().and_then(trace_from_wire);
            (one.number, call.map(|call| InitiatorCall { call, until, trace }))
        };
        calls.calls.into_iter().map(unpack).collect()
    }

    fn pack_answers(answers: Vec<NumberedMessage<Result<Answer, Status>>>) -> v1::InitiatorAnswers {
        let pack = |(number, answer): NumberedMessage<Result<Answer, Status>>| {
            let answer = answer.unwrap_or_else(|error| Answer::Error(error_to_wire(&error)));
            v1::InitiatorAnswer {
                number,
                answer: Some(answer),
            }
        };
        v1::InitiatorAnswers {
            answers: answers.into_iter().map(pack).collect(),
            leader_address: String::new(),
        }
    }

    fn unpack_answers(answers: v1::InitiatorAnswers) -> Vec<NumberedMessage<Result<Answer, Status>>> {
        let unpack = |one: v1::InitiatorAnswer| {
            let answer = match one.answer {
                Some(Answer::Error(error)) => Err(error_from_wire(error)),
                Some(answer) => Ok(answer),
                None => Err(Status::internal("the answer is empty")),
            };
            (one.number, answer)
        };
        answers.answers.into_iter().map(unpack).collect()
    }
}

/// Serves a coordinator's stream: dispatches each call to its unary handler, and cancels it at its deadline.
/// See [`answer`].
pub fn answer_initiators<C: Coordinator + Clone>(
    coordinator: &C,
    calls: Request<Streaming<v1::InitiatorCalls>>,
    stopping: impl Future<Output = ()> + Send + 'static,
) -> Response<Answers<Initiators>> {
    let (coordinator, peer) = (coordinator.clone(), Peer::of(calls.extensions()).cloned());
    let handler = move |InitiatorCall { call, until, trace }| {
        let (coordinator, peer) = (coordinator.clone(), peer.clone());
        async move {
            let answering = async {
                Ok(match call {
                    Call::Submit(request) => {
                        let request = with_deadline(to_unary(request, peer, trace), until);
                        Answer::Submitted(coordinator.submit(request).await?.into_inner())
                    }
                    Call::Commit(request) => {
                        let request = with_deadline(to_unary(request, peer, trace), until);
                        Answer::Committed(coordinator.commit(request).await?.into_inner())
                    }
                    Call::Abort(request) => {
                        let request = with_deadline(to_unary(request, peer, trace), until);
                        Answer::Aborted(coordinator.abort(request).await?.into_inner())
                    }
                })
            };
            match timeout_at(until, answering).await {
                Ok(answered) => answered,
                Err(_) => Err(Status::deadline_exceeded(
                    "the caller's deadline has passed; outcome unknown",
                )),
            }
        }
    };
    Response::new(answer::<Initiators, _, _>(calls.into_inner(), stopping, handler))
}

/// Adds the deadline to a streamed call, as [`DeadlineLayer`](crate::DeadlineLayer) does for a unary call.
fn with_deadline<M>(mut request: Request<M>, until: Instant) -> Request<M> {
    request.extensions_mut().insert(Deadline::at(until));
    request
}
