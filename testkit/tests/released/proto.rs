//! The types of `unanimo-proto` that are reachable from released items.

use std::convert::Infallible;
use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use tonic::codec::CompressionEncoding;
use tonic::codegen::{Body, StdError, http};
use tonic::server::NamedService;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tower::Service;
use unanimo_core::table::Registration;
use unanimo_core::{ClusterId, Decision, IdError, KeyError, Members, ParticipantId, RequestHash, Timestamp, TransactionId};
use unanimo_participant::{Bytes, Endpoint};
use unanimo_proto::storage::UnreadableRecord;
use unanimo_proto::transport::{BadAddress, Clock, Connector};
use unanimo_proto::v1::abort_reason::Reason;
use unanimo_proto::v1::inquiry_answer::Answer;
use unanimo_proto::v1::participant_server::ParticipantServer;
use unanimo_proto::{BadContext, Context, ErrorReason, Inquiry, InquiryAnswer, MalformedMessage, Registering, v1};

use crate::{AutoTraits, any};

type Reply<T> = Result<Response<T>, Status>;

fn bad_address() {
    fields!(BadAddress { address: String, .. });
    implements!(BadAddress: Error + Send + Sync + Unpin);
}

fn bad_context() {
    variants!(BadContext {
        Unreadable { key: &'static str },
        OtherForm { key: &'static str, fields: usize, version: String },
        WrongTag { key: &'static str },
        Malformed { key: &'static str, field: &'static str },
        OtherCluster { ours: ClusterId, found: ClusterId },
        Expired { transaction: TransactionId },
        Ahead { transaction: TransactionId, ahead: Duration },
    });
    implements!(BadContext: Clone + Eq + Error + AutoTraits);
    implements!(Status: From<BadContext>);
}

fn clock<T: Clock>() {
    implements!(T: Send + Sync + 'static);
    let _: &dyn Clock;
    let _: fn(&T) -> Timestamp = T::now;

    struct Minimal;
    impl Clock for Minimal {
        fn now(&self) -> Timestamp { any() }
    }
}

fn connector<T: Connector>() {
    implements!(T: Send + Sync + 'static);
    let _: &dyn Connector;
    let _: fn(&T, &str) -> Result<Channel, BadAddress> = T::channel;

    struct Minimal;
    impl Connector for Minimal {
        fn channel(&self, _: &str) -> Result<Channel, BadAddress> { any() }
    }
}

fn context() {
    fields!(Context { cluster: ClusterId, transaction: TransactionId, deadline: Timestamp, remaining: Duration });
    implements!(Context: Clone + Debug + Eq + AutoTraits);
    let _: fn(&Context) -> String = Context::to_wire;
    let _: fn(&str, &ClusterId) -> Result<Context, BadContext> = Context::from_wire;
}

fn error_reason() {
    variants!(ErrorReason {
        Malformed,
        WrongCluster,
        WrongTarget,
        UnknownParticipant,
        RequestMismatch,
        Overloaded,
        NoLeader,
        OutcomeUnknown,
        Violation,
        Outdated,
        ShuttingDown,
        Recovering,
        StorageFailed,
        BadState,
        Expired,
        Premature,
        BadContext,
    });
    implements!(ErrorReason: Copy + Debug + Hash + Ord + AutoTraits);
    const fn as_str(a: ErrorReason) -> &'static str { ErrorReason::as_str(a) }
    let _: fn(&str) -> Option<ErrorReason> = ErrorReason::parse;
    const fn is_final(a: ErrorReason) -> bool { ErrorReason::is_final(a) }
}

fn inquiry() {
    fields!(Inquiry { transaction: TransactionId, request_hash: RequestHash, members: Members });
    implements!(Inquiry: Clone + Debug + Eq + AutoTraits);
    let _: fn(v1::Inquiry, &ParticipantId) -> Result<Inquiry, MalformedMessage> = Inquiry::from_wire;
}

fn inquiry_answer() {
    variants!(InquiryAnswer { Decided(Decision), Undecided, Refused { reason: Option<ErrorReason>, message: String } });
    implements!(InquiryAnswer: Clone + Debug + Eq + AutoTraits);
    let _: fn(&Status) -> InquiryAnswer = InquiryAnswer::refused;
    fn to_wire(a: InquiryAnswer, b: impl ToString) -> v1::InquiryAnswer { InquiryAnswer::to_wire(a, b) }
}

fn malformed_message() {
    variants!(MalformedMessage {
        Id(IdError),
        Key(KeyError),
        Missing { field: &'static str },
        WrongLength { field: &'static str, expected: usize, found: usize },
        Repeated { field: &'static str, participant: ParticipantId },
        Empty { field: &'static str },
        NoList { field: &'static str, source: _ },
        OfAnother { about: String, transaction: TransactionId },
        NotAMember { participant: ParticipantId },
    });
    implements!(MalformedMessage: Clone + Eq + Error + AutoTraits);
    implements!(MalformedMessage: From<IdError>);
    implements!(MalformedMessage: From<KeyError>);
    implements!(Status: From<MalformedMessage>);
}

fn registering() {
    fields!(Registering { participant: ParticipantId, registration: Registration });
    implements!(Registering: Clone + Debug + Eq + AutoTraits);
    implements!(Registering: TryFrom<v1::RegisterRequest, Error = MalformedMessage>);
    let _: fn(&Registering, &ClusterId) -> v1::RegisterRequest = Registering::to_wire;
}

fn unreadable_record() {
    variants!(UnreadableRecord { Encoding(_), Content(MalformedMessage) });
    implements!(UnreadableRecord: Clone + Error + AutoTraits);
    implements!(UnreadableRecord: From<MalformedMessage>);
}

fn v1_abort_reason() {
    fields!(v1::AbortReason { reason: Option<Reason> });
    implements!(v1::AbortReason: Clone + Debug + Default + Eq + Hash + AutoTraits);
}

fn v1_aborted() {
    fields!(v1::Aborted { reason: Option<v1::AbortReason>, .. });
    implements!(v1::Aborted: Clone + Debug + Default + Eq + Hash + AutoTraits);
}

fn v1_admin() {
    struct Minimal;
    #[tonic::async_trait]
    impl v1::admin_server::Admin for Minimal {
        async fn get_status(&self, _: Request<v1::GetStatusRequest>) -> Reply<v1::GetStatusReply> { any() }
        async fn transfer_leader(&self, _: Request<v1::TransferLeaderRequest>) -> Reply<v1::TransferLeaderReply> { any() }
        async fn add_node(&self, _: Request<v1::AddNodeRequest>) -> Reply<v1::AddNodeReply> { any() }
        async fn remove_node(&self, _: Request<v1::RemoveNodeRequest>) -> Reply<v1::RemoveNodeReply> { any() }
        async fn take_snapshot(&self, _: Request<v1::TakeSnapshotRequest>) -> Reply<v1::TakeSnapshotReply> { any() }
    }
}

fn v1_answer() {
    variants!(Answer { Committed(v1::Committed), Aborted(v1::Aborted), Undecided(v1::Undecided), Refused(v1::InquiryRefused) });
    implements!(Answer: Clone + Debug + Eq + Hash + AutoTraits);
}

fn v1_committed() {
    fields!(v1::Committed {});
    implements!(v1::Committed: Copy + Debug + Default + Eq + Hash + AutoTraits);
}

fn v1_deadline_passed() {
    fields!(v1::abort_reason::DeadlinePassed { missing: Vec<String> });
    implements!(v1::abort_reason::DeadlinePassed: Clone + Debug + Default + Eq + Hash + AutoTraits);
}

fn v1_inquiry() {
    fields!(v1::Inquiry { transaction: String, request_hash: Bytes, members: Option<Bytes> });
    implements!(v1::Inquiry: Clone + Debug + Default + Eq + Hash + AutoTraits);
    implements!(v1::Inquiry: From<Inquiry>);
    let _: fn(&v1::Inquiry) -> &[u8] = v1::Inquiry::members;
}

fn v1_inquiry_answer() {
    fields!(v1::InquiryAnswer { transaction: String, answer: Option<Answer> });
    implements!(v1::InquiryAnswer: Clone + Debug + Default + Eq + Hash + AutoTraits);
    implements!((TransactionId, InquiryAnswer): TryFrom<v1::InquiryAnswer, Error = MalformedMessage>);
}

fn v1_inquiry_refused() {
    fields!(v1::InquiryRefused { reason: String, message: String });
    implements!(v1::InquiryRefused: Clone + Debug + Default + Eq + Hash + AutoTraits);
}

fn v1_participant() {
    struct Minimal;
    #[tonic::async_trait]
    impl v1::participant_server::Participant for Minimal {
        type ExchangeStream = tokio_stream::Empty<Result<v1::ParticipantAnswers, Status>>;
        async fn prepare(&self, _: Request<v1::PrepareRequest>) -> Reply<v1::PrepareReply> { any() }
        async fn commit(&self, _: Request<v1::CommitRequest>) -> Reply<v1::CommitReply> { any() }
        async fn abort(&self, _: Request<v1::AbortRequest>) -> Reply<v1::AbortReply> { any() }
        async fn exchange(&self, _: Request<Streaming<v1::ParticipantCalls>>) -> Reply<Self::ExchangeStream> { any() }
    }
}

fn v1_participant_server() {
    implements!(ParticipantServer<Endpoint>: Clone + NamedService + Send + Sync + Unpin);
    fn service<B>(a: ParticipantServer<Endpoint>)
        -> impl Service<http::Request<B>, Response = http::Response<tonic::body::Body>, Error = Infallible, Future: Send + Unpin + 'static>
    where
        B: Body + Send + 'static,
        B::Error: Into<StdError> + Send + 'static,
    { a }
    let _: fn(Endpoint) -> ParticipantServer<Endpoint> = ParticipantServer::new;
    let _: fn(Arc<Endpoint>) -> ParticipantServer<Endpoint> = ParticipantServer::from_arc;
    fn with_interceptor<F: Interceptor>(a: Endpoint, b: F) -> InterceptedService<ParticipantServer<Endpoint>, F> {
        ParticipantServer::with_interceptor::<F>(a, b)
    }
    let _: fn(ParticipantServer<Endpoint>, CompressionEncoding) -> ParticipantServer<Endpoint> = ParticipantServer::accept_compressed;
    let _: fn(ParticipantServer<Endpoint>, CompressionEncoding) -> ParticipantServer<Endpoint> = ParticipantServer::send_compressed;
    let _: fn(ParticipantServer<Endpoint>, usize) -> ParticipantServer<Endpoint> = ParticipantServer::max_decoding_message_size;
    let _: fn(ParticipantServer<Endpoint>, usize) -> ParticipantServer<Endpoint> = ParticipantServer::max_encoding_message_size;
}

fn v1_presumed() {
    fields!(v1::abort_reason::Presumed {});
    implements!(v1::abort_reason::Presumed: Copy + Debug + Default + Eq + Hash + AutoTraits);
}

fn v1_reason() {
    variants!(Reason {
        VotedNo(v1::abort_reason::VotedNo),
        DeadlinePassed(v1::abort_reason::DeadlinePassed),
        Requested(v1::abort_reason::Requested),
        Presumed(v1::abort_reason::Presumed),
    });
    implements!(Reason: Clone + Debug + Eq + Hash + AutoTraits);
}

fn v1_register_request() {
    fields!(v1::RegisterRequest { cluster: String, participant: String, address: String, generation: u64, position: u64, .. });
    implements!(v1::RegisterRequest: Clone + Debug + Default + Eq + Hash + AutoTraits);
}

fn v1_requested() {
    fields!(v1::abort_reason::Requested {});
    implements!(v1::abort_reason::Requested: Copy + Debug + Default + Eq + Hash + AutoTraits);
}

fn v1_undecided() {
    fields!(v1::Undecided {});
    implements!(v1::Undecided: Copy + Debug + Default + Eq + Hash + AutoTraits);
}

fn v1_voted_no() {
    fields!(v1::abort_reason::VotedNo { participant: String, reason: String });
    implements!(v1::abort_reason::VotedNo: Clone + Debug + Default + Eq + Hash + AutoTraits);
}
