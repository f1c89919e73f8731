//! The tap: an interceptor in front of a store's participant or an agent, with which faults record, hold and replay
//! calls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::{Request, Response, Status, Streaming};
use unanimo_proto::v1;
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::v1::participant_server::{Participant, ParticipantServer};
use unanimo_transport::MAX_MESSAGE_BYTES;
use unanimo_transport::exchange::{Answers, Participants, answer_participant};

use super::reply_log::ReplyLog;
use crate::late::Reaction;
use crate::tap::{self, tap_server};

/// Metadata key that marks a replayed call. The tap forwards such a call without recording it.
pub(crate) const LATE: &str = "jepsen-late";
/// Maximum number of recorded calls.
const MAX_CALLS: usize = 2000;
/// Calls in one page.
const PAGE: usize = 500;

/// Records calls from coordinators, and withholds some from the participant. A clone is another handle.
#[derive(Clone, Default)]
pub(super) struct Tap {
    state: Arc<Mutex<TapState>>,
    replies: Option<Arc<ReplyLog>>,
    /// The process id of the agent behind the tap. None for a store, whose own process has the tap.
    agent: Option<u32>,
}

#[derive(Default)]
struct TapState {
    next: u64,
    recorded: BTreeMap<u64, TappedCall>,
    /// Sampling: only transactions whose ids end in this many zero bits are recorded.
    sample_bits: u32,
    hold: tap::HoldRequest,
    /// Transactions whose Prepares are held.
    waiting: BTreeSet<String>,
    held: u64,
}

struct TappedCall {
    transaction: String,
    call: tap::Call,
    done: bool,
}

/// How the tap handles a call.
enum Arrival {
    /// Forwarded to the participant. Carries the call's number if the call is recorded.
    Forwarded(Option<u64>),
    /// Held; the caller receives an error.
    Refused,
    /// Held; the caller receives no reply.
    Unanswered,
}

/// The participant's service behind the tap.
#[derive(Clone)]
pub(super) struct TappedService<T> {
    tap: Tap,
    inner: ParticipantClient<T>,
}

impl Tap {
    /// A tap that records binding replies before they are sent.
    pub(super) fn with_reply_log(replies: Arc<ReplyLog>) -> Self {
        Self {
            replies: Some(replies),
            ..Self::default()
        }
    }

    /// A tap that also records an agent's promises and outcomes, as far as its replies show them.
    pub(super) fn of_agent(replies: Arc<ReplyLog>, process: u32) -> Self {
        Self {
            agent: Some(process),
            ..Self::with_reply_log(replies)
        }
    }

    fn agent_replies(&self) -> Option<&ReplyLog> {
        self.agent.and(self.replies.as_deref())
    }

    /// Records the outcome that an agent has acknowledged. A replayed decision may be a false one.
    fn note_outcome<A>(
        &self,
        transaction: &str,
        is_replayed: bool,
        is_commit: bool,
        reply: &Result<A, Status>,
    ) {
        if let (Some(replies), Ok(transaction), false, Ok(_)) =
            (self.agent_replies(), transaction.parse(), is_replayed, reply)
        {
            replies.note_decision(transaction);
            replies.note_end(transaction, is_commit);
        }
    }

    fn note(&self, method: &str, transaction: &str, answer: &Reaction) -> Result<(), Status> {
        match &self.replies {
            Some(replies) => replies.note(method, transaction, answer),
            None => Ok(()),
        }
    }

    /// Wraps the participant's service in this tap.
    pub(super) fn wrap<T>(&self, service: T) -> ParticipantServer<TappedService<T>>
    where
        T: GrpcService<Body, ResponseBody = Body>,
    {
        let inner = ParticipantClient::new(service)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let tap = self.clone();
        ParticipantServer::new(TappedService { tap, inner })
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    fn state(&self) -> MutexGuard<'_, TapState> {
        self.state.lock()
    }

    fn arrive<M: Message>(&self, method: &str, transaction: &str, request: &Request<M>) -> Arrival {
        if request.metadata().contains_key(LATE) {
            return Arrival::Forwarded(None);
        }
        let call = tap::Call {
            method: method.to_owned(),
            message: Bytes::from(request.get_ref().encode_to_vec()),
            ..tap::Call::default()
        };
        self.state().arrive(transaction, call)
    }

    fn record_reply(&self, number: Option<u64>, answer: &Reaction) {
        let mut state = self.state();
        if let Some(tapped) = number.and_then(|number| state.recorded.get_mut(&number)) {
            tapped.call.answer = answer.label();
            tapped.done = true;
        }
    }
}

impl TapState {
    fn arrive(&mut self, transaction: &str, mut call: tap::Call) -> Arrival {
        call.held = self.holds(transaction, &call.method);
        let (held, silent) = (call.held, self.hold.silent);
        if !held && !self.samples(transaction) {
            return Arrival::Forwarded(None);
        }
        let number = self.next;
        self.next += 1;
        let tapped = TappedCall {
            transaction: transaction.to_owned(),
            call,
            done: held,
        };
        self.recorded.insert(number, tapped);
        while self.recorded.len() > MAX_CALLS {
            self.halve_sample();
        }
        match (held, silent) {
            (false, _) => Arrival::Forwarded(Some(number)),
            (true, false) => Arrival::Refused,
            (true, true) => Arrival::Unanswered,
        }
    }

    fn holds(&mut self, transaction: &str, method: &str) -> bool {
        let left = match method {
            "Prepare" if self.waiting.contains(transaction) => return true,
            "Prepare" => &mut self.hold.prepares,
            "Commit" => &mut self.hold.commits,
            _ => &mut self.hold.aborts,
        };
        let Some(fewer) = left.checked_sub(1) else {
            return false;
        };
        *left = fewer;
        if method == "Prepare" {
            self.waiting.insert(transaction.to_owned());
        }
        self.held += 1;
        true
    }

    /// Whether the transaction is in the sample, in which case all its calls are recorded. Decides by the
    /// id's lowest bits, which are random.
    fn samples(&self, transaction: &str) -> bool {
        let last = transaction.get(transaction.len().saturating_sub(8)..);
        let bits = last.and_then(|last| u32::from_str_radix(last, 16).ok());
        bits.is_none_or(|bits| bits.trailing_zeros() >= self.sample_bits)
    }

    /// Halves the sample. Held calls are kept as long as possible.
    fn halve_sample(&mut self) {
        if self.sample_bits < 32 {
            self.sample_bits += 1;
            let mut recorded = std::mem::take(&mut self.recorded);
            recorded.retain(|_, tapped| tapped.call.held || self.samples(&tapped.transaction));
            self.recorded = recorded;
        } else {
            self.recorded.pop_first();
        }
    }

    fn take(&mut self) -> Vec<tap::Call> {
        let done = self.recorded.iter().filter(|(_, tapped)| tapped.done);
        let numbers: Vec<u64> = done.map(|(number, _)| *number).take(PAGE).collect();
        if numbers.len() < PAGE {
            self.sample_bits = 0;
        }
        let taken = numbers.iter().filter_map(|number| self.recorded.remove(number));
        taken.map(|tapped| tapped.call).collect()
    }
}

async fn reply_to_held<A>(silent: bool) -> Result<A, Status> {
    if silent {
        // Never replies, so that the caller times out.
        std::future::pending::<()>().await;
    }
    Err(Status::unavailable("call held by the tap (injected fault)"))
}

#[tonic::async_trait]
impl<T> Participant for TappedService<T>
where
    T: GrpcService<Body, ResponseBody = Body, Future: Send> + Clone + Send + Sync + 'static,
{
    type ExchangeStream = Answers<Participants>;

    async fn prepare(
        &self,
        request: Request<v1::PrepareRequest>,
    ) -> Result<Response<v1::PrepareReply>, Status> {
        let transaction = request.get_ref().transaction.clone();
        let number = match self.tap.arrive("Prepare", &transaction, &request) {
            Arrival::Forwarded(number) => number,
            Arrival::Refused => return reply_to_held(false).await,
            Arrival::Unanswered => return reply_to_held(true).await,
        };
        let asked = self
            .tap
            .agent_replies()
            .map(|replies| (replies, request.get_ref().clone()));
        let reply = self.inner.clone().prepare(request).await;
        let answer = reply.map(Response::into_inner);
        if let (Some((replies, asked)), Ok(answer)) = (asked, &answer) {
            replies.note_vote_of_agent(&asked, answer);
        }
        let reaction = Reaction::to_prepare(&answer);
        self.tap.note("Prepare", &transaction, &reaction)?;
        self.tap.record_reply(number, &reaction);
        answer.map(Response::new)
    }

    async fn commit(&self, request: Request<v1::CommitRequest>) -> Result<Response<v1::CommitReply>, Status> {
        let transaction = request.get_ref().transaction.clone();
        let number = match self.tap.arrive("Commit", &transaction, &request) {
            Arrival::Forwarded(number) => number,
            Arrival::Refused => return reply_to_held(false).await,
            Arrival::Unanswered => return reply_to_held(true).await,
        };
        let is_replayed = request.metadata().contains_key(LATE);
        let reply = self.inner.clone().commit(request).await;
        self.tap.note_outcome(&transaction, is_replayed, true, &reply);
        let reaction = Reaction::to_decision(&reply);
        self.tap.note("Commit", &transaction, &reaction)?;
        self.tap.record_reply(number, &reaction);
        reply
    }

    async fn abort(&self, request: Request<v1::AbortRequest>) -> Result<Response<v1::AbortReply>, Status> {
        let transaction = request.get_ref().transaction.clone();
        let number = match self.tap.arrive("Abort", &transaction, &request) {
            Arrival::Forwarded(number) => number,
            Arrival::Refused => return reply_to_held(false).await,
            Arrival::Unanswered => return reply_to_held(true).await,
        };
        let is_replayed = request.metadata().contains_key(LATE);
        let reply = self.inner.clone().abort(request).await;
        self.tap.note_outcome(&transaction, is_replayed, false, &reply);
        self.tap.record_reply(number, &Reaction::to_decision(&reply));
        reply
    }

    async fn get_branch(
        &self,
        request: Request<v1::GetBranchRequest>,
    ) -> Result<Response<v1::GetBranchReply>, Status> {
        self.inner.clone().get_branch(request).await
    }

    async fn probe(&self, request: Request<v1::ProbeRequest>) -> Result<Response<v1::ProbeReply>, Status> {
        self.inner.clone().probe(request).await
    }

    /// Passes each call of a stream through the tap, like a unary call.
    async fn exchange(
        &self,
        request: Request<Streaming<v1::ParticipantCalls>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        Ok(answer_participant(self, request, std::future::pending()))
    }
}

#[tonic::async_trait]
impl tap_server::Tap for Tap {
    async fn hold(&self, request: Request<tap::HoldRequest>) -> Result<Response<tap::HoldReply>, Status> {
        let mut state = self.state();
        state.hold = request.into_inner();
        state.waiting.clear();
        state.held = 0;
        Ok(Response::new(tap::HoldReply {}))
    }

    async fn take(&self, _: Request<tap::TakeRequest>) -> Result<Response<tap::TakeReply>, Status> {
        let mut state = self.state();
        let calls = state.take();
        Ok(Response::new(tap::TakeReply {
            calls,
            process: self.agent.unwrap_or_else(std::process::id),
            held: state.held,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(method: &str) -> tap::Call {
        tap::Call {
            method: method.to_owned(),
            ..tap::Call::default()
        }
    }

    fn passes(state: &mut TapState, transaction: &str, method: &str) -> bool {
        matches!(state.arrive(transaction, call(method)), Arrival::Forwarded(_))
    }

    #[test]
    fn held_calls_are_limited_and_include_all_retries_of_a_prepare() {
        let mut state = TapState {
            hold: tap::HoldRequest {
                prepares: 1,
                commits: 1,
                ..tap::HoldRequest::default()
            },
            ..TapState::default()
        };
        assert!(passes(&mut state, "a", "Abort"));
        assert!(!passes(&mut state, "a", "Prepare"));
        assert!(passes(&mut state, "b", "Prepare"));
        assert!(
            !passes(&mut state, "a", "Prepare"),
            "the retry of a held Prepare was forwarded"
        );
        assert!(!passes(&mut state, "b", "Commit"));
        assert!(passes(&mut state, "b", "Commit"));
        assert_eq!(state.held, 2);
        let taken = state.take();
        let held: Vec<&str> = taken.iter().map(|call| call.method.as_str()).collect();
        assert_eq!(
            held,
            ["Prepare", "Prepare", "Commit"],
            "`take` must return the held calls, but no forwarded call that awaits its reply"
        );
        assert!(taken.iter().all(|call| call.held));
    }

    #[test]
    fn whole_transactions_are_sampled_within_the_limit() {
        let mut state = TapState::default();
        for number in 0..10 * MAX_CALLS {
            let transaction = format!("0190-{number:08x}");
            passes(&mut state, &transaction, "Prepare");
            passes(&mut state, &transaction, "Commit");
        }
        assert!((100..=MAX_CALLS).contains(&state.recorded.len()));
        let mut calls: BTreeMap<&str, u32> = BTreeMap::new();
        for tapped in state.recorded.values() {
            *calls.entry(&tapped.transaction).or_default() += 1;
        }
        assert!(calls.values().filter(|calls| **calls != 2).count() <= 1);
    }
}
