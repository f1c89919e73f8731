//! Counts refusals and inquiries at the node that the caller reached, not at the leader that gets the
//! forwarded call. Continues the traces of callers.

use futures::TryFutureExt as _;
use tonic::Request;
use tonic::metadata::MetadataMap;
use unanimo_proto::v1::{self, inquiry_answer::Answer};
use unanimo_proto::{ErrorReason, reason_of};
use unanimo_trace::{Span, TraceContext};

use crate::metrics::{self, Call, InquiryResult};
use crate::service::GrpcResult;
use crate::service::origin::FORWARDED;

pub(super) fn is_forwarded(metadata: &MetadataMap) -> bool {
    metadata.contains_key(FORWARDED)
}

/// Answers a call in the trace of its caller, and counts the refusal if there is one. Not `async`, because
/// the future would then hold the request twice.
pub(super) fn counted<Q, A, F>(
    call: Call,
    request: Request<Q>,
    answer: impl FnOnce(Request<Q>) -> F,
) -> impl Future<Output = GrpcResult<A>>
where
    F: Future<Output = GrpcResult<A>>,
{
    let is_forwarded = is_forwarded(request.metadata());
    let caller = Span::remote(TraceContext::from_headers(request.metadata().as_ref()));
    caller.scope(answer(request)).inspect_err(move |error| {
        if !is_forwarded {
            metrics::count_refusal(call, reason_of(error));
        }
    })
}

/// Counts the answers of a call with inquiries. Refused inquiries also count as refusals.
pub(super) fn count_answers(answers: &[v1::InquiryAnswer]) {
    metrics::count_inquiries(answers.iter().map(|answer| match answer.answer {
        Some(Answer::Committed(_)) => InquiryResult::Committed,
        Some(Answer::Aborted(_)) => InquiryResult::Aborted,
        Some(Answer::Refused(_)) => InquiryResult::Refused,
        Some(Answer::Undecided(_)) | None => InquiryResult::Undecided,
    }));
    for answer in answers {
        if let Some(Answer::Refused(refused)) = &answer.answer {
            metrics::count_refusal(Call::Inquire, ErrorReason::parse(&refused.reason));
        }
    }
}
