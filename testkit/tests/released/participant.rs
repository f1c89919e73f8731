//! The released items of `unanimo-participant`.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_stream::Stream;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Status;
use tonic::codegen::http;
use tonic::server::NamedService;
use tonic::transport::server::Connected;
use tower::{Layer, Service};
use unanimo_client::ClientError;
use unanimo_core::{Contradiction, Generation, Limits};
use unanimo_journal::{AppendError, Disk, Sequence};
use unanimo_participant::{
    BadContext, Bytes, ClusterId, Context, Durable, Endpoint, Enlistment, InDoubtTimes, JoinError, JoinLayer, JoinService, Participant,
    ParticipantId, ParticipantOptions, Parts, Preparation, ResourceError, ResourceManager, ServeError, StartError, Statistics, StopReason,
    TransactionId, Writing,
};
use unanimo_proto::storage::UnreadableRecord;
use unanimo_proto::transport::{Clock, Connector};
use unanimo_proto::v1::participant_server::ParticipantServer;
use unanimo_table::{Table, TableError};

use crate::{AutoTraits, any};

fn durable() {
    variants!(Durable { Already, AfterSync });
    implements!(Durable: Copy + Debug + Eq + AutoTraits);
}

fn endpoint() {
    implements!(Endpoint: Clone + unanimo_proto::v1::participant_server::Participant + Send + Sync + Unpin);
}

fn enlistment() {
    implements!(Enlistment: Clone + Send + Sync + Unpin);
    fn find<T>(a: &tonic::Request<T>) -> Option<&Enlistment> { Enlistment::find::<T>(a) }
    fn of<T>(a: &tonic::Request<T>) -> Result<&Enlistment, Status> { Enlistment::of::<T>(a) }
    let _: fn(&Enlistment) -> TransactionId = Enlistment::transaction;
    let _: fn(&Enlistment) -> &Context = Enlistment::context;
    fn join(a: &Enlistment, b: Bytes) -> impl Future<Output = Result<(), JoinError>> + Send { Enlistment::join(a, b) }
}

fn in_doubt_times() {
    implements!(InDoubtTimes: Clone + Debug + AutoTraits);
    let _: fn(&InDoubtTimes) -> u64 = InDoubtTimes::count;
    let _: fn(&InDoubtTimes) -> Duration = InDoubtTimes::max;
    let _: fn(&InDoubtTimes, f64) -> Duration = InDoubtTimes::quantile;
    let _: fn(&InDoubtTimes) -> Vec<(Duration, u64)> = InDoubtTimes::counts;
}

fn join_error() {
    variants!(JoinError {
        Refused { reason: String },
        Busy,
        BadContext(BadContext),
        TooLarge { bytes: usize, limit: usize },
        TooLate,
        NotStarted(Status),
        Unknown(Status),
        ..
    });
    implements!(JoinError: Error + Send + Sync + Unpin);
    implements!(Status: From<JoinError>);
    let _: fn(&JoinError) -> bool = JoinError::changed_nothing;
}

fn join_layer() {
    implements!(JoinLayer: Clone + Send + Sync + Unpin);
    fn layer<S>(a: JoinLayer) -> impl Layer<S, Service = JoinService<S>> { a }
    let _: fn(&Participant) -> JoinLayer = JoinLayer::new;
}

fn join_service() {
    implements!(JoinService<()>: Clone + Send + Sync + Unpin);
    fn named_service<S: NamedService>(a: JoinService<S>) -> impl NamedService { a }
    fn service<S, B, R>(a: JoinService<S>)
        -> impl Service<http::Request<B>, Response = http::Response<R>, Error = S::Error, Future: Send + Unpin + 'static>
    where
        S: Service<http::Request<B>, Response = http::Response<R>>,
        R: Default + Send + 'static,
        S::Future: Send + 'static,
        S::Error: Send + 'static,
    { a }
}

fn participant() {
    implements!(Participant: Clone + Send + Sync + Unpin);
    fn start(a: ParticipantOptions, b: impl ResourceManager) -> impl Future<Output = Result<Participant, StartError>> + Send {
        Participant::start(a, b)
    }
    fn start_with(a: ParticipantOptions, b: Parts, c: impl ResourceManager)
        -> impl Future<Output = Result<Participant, StartError>> + Send { Participant::start_with(a, b, c) }
    fn open(a: ParticipantOptions, b: impl ResourceManager) -> impl Future<Output = Result<Participant, StartError>> + Send {
        Participant::open(a, b)
    }
    fn open_with(a: ParticipantOptions, b: Parts, c: impl ResourceManager) -> impl Future<Output = Result<Participant, StartError>> + Send {
        Participant::open_with(a, b, c)
    }
    fn recover(a: &Participant) -> impl Future<Output = Result<(), StartError>> + Send { Participant::recover(a) }
    let _: fn(&Participant) -> ParticipantServer<Endpoint> = Participant::service;
    fn join(a: &Participant, b: &Context, c: Bytes) -> impl Future<Output = Result<(), JoinError>> + Send { Participant::join(a, b, c) }
    let _: fn(&Participant) -> Generation = Participant::generation;
    let _: fn(&Participant) -> Statistics = Participant::statistics;
    fn stopped(a: &Participant) -> impl Future<Output = StopReason> + Send + 'static { Participant::stopped(a) }
    fn shutdown(a: &Participant) -> impl Future<Output = ()> + Send { Participant::shutdown(a) }
    async fn serve(a: &Participant, b: TcpListener, c: impl Future<Output = ()>) -> Result<(), ServeError> {
        Participant::serve(a, b, c).await
    }
    fn serve_is_send(a: &Participant, b: TcpListener, c: impl Future<Output = ()> + Send) -> impl Send { a.serve(b, c) }
    async fn serve_incoming<I: Stream<Item = io::Result<IO>>, IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static>(
        a: &Participant, b: I, c: impl Future<Output = ()>,
    ) -> Result<(), ServeError> { Participant::serve_incoming(a, b, c).await }
    fn serve_incoming_is_send(a: &Participant, b: TcpListenerStream, c: impl Future<Output = ()> + Send) -> impl Send { a.serve_incoming(b, c) }
    let _ = |a: &Participant| tonic::transport::Server::builder().add_service(a.health_service());
}

fn participant_options() {
    fields!(ParticipantOptions {
        cluster: ClusterId,
        name: ParticipantId,
        address: String,
        coordinators: Vec<String>,
        data: PathBuf,
        in_flight: usize,
        request: Limits,
        redo_bytes: usize,
        waiters_per_branch: usize,
        unremembered: usize,
        read_only_remembered: usize,
        joined_for_at_most: Duration,
        inquiry_after: Duration,
        inquiry_batch: usize,
        inquiry_pause_max: Duration,
        retry_pause_max: Duration,
        vote_margin: Duration,
        acknowledge_within: Duration,
        forget_pause: Duration,
        shutdown_patience: Duration,
        sync_after: Duration,
        calls_at_once: bool,
        segment_bytes: u64,
        checkpoint_after: usize,
    });
    implements!(ParticipantOptions: Clone + Debug + AutoTraits);
    fn new(a: ClusterId, b: ParticipantId, c: impl Into<String>, d: impl IntoIterator<Item = impl Into<String>>, e: impl Into<PathBuf>)
        -> ParticipantOptions { ParticipantOptions::new(a, b, c, d, e) }
}

fn parts() {
    fields!(Parts {
        disk: Arc<dyn Disk>,
        table: Arc<dyn Table>,
        connector: Arc<dyn Connector>,
        clock: Arc<dyn Clock>,
        seed: u64,
        random: u32,
        writing: Writing,
    });
    implements!(Parts: Send + Sync + Unpin);
}

fn preparation() {
    variants!(Preparation { Yes { redo: Bytes }, ReadOnly, No { reason: String } });
    implements!(Preparation: Clone + Debug + Eq + AutoTraits);
}

fn re_exports() {
    let _: Bytes = any::<tonic::codegen::Bytes>();
    let _: ClusterId = any::<unanimo_core::ClusterId>();
    let _: ParticipantId = any::<unanimo_core::ParticipantId>();
    let _: TransactionId = any::<unanimo_core::TransactionId>();
    let _: Writing = any::<unanimo_journal::Writing>();
    let _: BadContext = any::<unanimo_proto::BadContext>();
    let _: Context = any::<unanimo_proto::Context>();
}

fn resource_error() {
    variants!(ResourceError { Unavailable { source: Box<dyn Error + Send + Sync> }, Failed { source: Box<dyn Error + Send + Sync> } });
    implements!(ResourceError: Error + Send + Sync + Unpin);
    fn unavailable(a: impl Into<Box<dyn Error + Send + Sync>>) -> ResourceError { ResourceError::unavailable(a) }
    fn failed(a: impl Into<Box<dyn Error + Send + Sync>>) -> ResourceError { ResourceError::failed(a) }
}

fn resource_manager<T: ResourceManager>() {
    implements!(T: Send + Sync + 'static);
    fn prepare<T: ResourceManager>(a: &T, b: TransactionId, c: Bytes) -> impl Future<Output = Result<Preparation, ResourceError>> + Send {
        T::prepare(a, b, c)
    }
    fn extend<T: ResourceManager>(a: &T, b: TransactionId, c: Bytes, d: Bytes)
        -> impl Future<Output = Result<Preparation, ResourceError>> + Send { T::extend(a, b, c, d) }
    fn commit<T: ResourceManager>(a: &T, b: TransactionId, c: Bytes) -> impl Future<Output = Result<Durable, ResourceError>> + Send {
        T::commit(a, b, c)
    }
    fn sync<T: ResourceManager>(a: &T) -> impl Future<Output = Result<(), ResourceError>> + Send { T::sync(a) }
    fn abort<T: ResourceManager>(a: &T, b: TransactionId, c: Option<Bytes>) -> impl Future<Output = Result<(), ResourceError>> + Send {
        T::abort(a, b, c)
    }
    fn restore<T: ResourceManager>(a: &T, b: TransactionId, c: Bytes) -> impl Future<Output = Result<(), ResourceError>> + Send {
        T::restore(a, b, c)
    }
    fn prepared<T: ResourceManager>(a: &T) -> impl Future<Output = Result<Vec<TransactionId>, ResourceError>> + Send { T::prepared(a) }

    struct Minimal;
    impl ResourceManager for Minimal {
        async fn prepare(&self, _: TransactionId, _: Bytes) -> Result<Preparation, ResourceError> { any() }
        async fn commit(&self, _: TransactionId, _: Bytes) -> Result<Durable, ResourceError> { any() }
        async fn abort(&self, _: TransactionId, _: Option<Bytes>) -> Result<(), ResourceError> { any() }
        async fn restore(&self, _: TransactionId, _: Bytes) -> Result<(), ResourceError> { any() }
    }
}

fn serve_error() {
    variants!(ServeError { Stopped(StopReason), Transport(tonic::transport::Error), .. });
    implements!(ServeError: Error + Send + Sync + Unpin);
    implements!(ServeError: From<tonic::transport::Error>);
}

fn start_error() {
    variants!(StartError {
        Data { path: PathBuf, source: io::Error },
        Journal(unanimo_journal::OpenError),
        Unrecorded(AppendError),
        Table(TableError),
        OtherParticipant { expected: ParticipantId, found: ParticipantId },
        OtherCluster { expected: ClusterId, found: ClusterId },
        Unreadable { sequence: Sequence, source: UnreadableRecord },
        Contradiction(Contradiction),
        StartsOutOfOrder { known: Generation, found: Generation },
        JournalBehind { table: Sequence, journal: Sequence },
        ResourceManagerBehind { transaction: TransactionId },
        ResourceManagerHoldsClosed { transaction: TransactionId },
        Client(ClientError),
        Stopped(StopReason),
        ..
    });
    implements!(StartError: Error + Send + Sync + Unpin);
    implements!(StartError: From<unanimo_journal::OpenError>);
    implements!(StartError: From<AppendError>);
    implements!(StartError: From<TableError>);
    implements!(StartError: From<Contradiction>);
    implements!(StartError: From<ClientError>);
}

fn statistics() {
    fields!(Statistics {
        in_flight: usize,
        in_doubt: usize,
        oldest_in_doubt: Option<Duration>,
        recovered_in_doubt: u64,
        voted_yes: u64,
        voted_read_only: u64,
        voted_no: u64,
        committed: u64,
        aborted: u64,
        inquiries: u64,
        inquiry_calls: u64,
        inquiries_refused: u64,
        joined: u64,
        joins_refused: u64,
        joins_expired: u64,
        bad_contexts: u64,
        duplicates: u64,
        violations: u64,
        expired: u64,
        watermarks_ignored: u64,
        overloads: u64,
        resource_manager_errors: u64,
        journal_damages: u64,
        registered: bool,
        in_doubt_times: InDoubtTimes,
    });
    implements!(Statistics: Clone + Debug + AutoTraits);
}

fn stop_reason() {
    variants!(StopReason {
        Shutdown,
        StorageFailed { source: Arc<dyn Error + Send + Sync> },
        ResourceManagerFailed { source: Arc<dyn Error + Send + Sync> },
        Broken,
        Outdated { message: String },
        Refused { message: String },
        ..
    });
    implements!(StopReason: Clone + Debug + Display + Send + Sync + Unpin);
}
