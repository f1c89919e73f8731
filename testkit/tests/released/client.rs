//! The released items of `unanimo-client`.

use std::error::Error;
use std::fmt::Debug;
use std::time::Duration;

use tonic::codegen::http;
use tower::{Layer, Service};
use unanimo_client::{
    AbortReason, CallError, Client, ClientError, ClientOptions, ClusterId, CommitError, Decision, Doom, IdempotencyKey,
    InteractiveTransaction, KeyError, Members, Operation, ParticipantId, SubmitError, TransactionChannel, TransactionId, TransactionLayer,
};
use unanimo_proto::transport::{BadAddress, Connector};
use unanimo_proto::{ErrorReason, Inquiry, InquiryAnswer, Registering};

use crate::{AutoTraits, any};

fn call_error() {
    variants!(CallError { Refused { reason: ErrorReason, message: String }, NoAnswer { waited: Duration, last_error: String } });
    implements!(CallError: Error + AutoTraits);
}

fn client() {
    implements!(Client: Clone + Send + Sync + Unpin);
    fn connect(a: ClusterId, b: impl IntoIterator<Item = impl Into<String>>) -> Result<Client, ClientError> { Client::connect(a, b) }
    let _: fn(ClientOptions, &dyn Connector) -> Result<Client, ClientError> = Client::new;
    let _: fn(&Client) -> &ClusterId = Client::cluster;
    let _: fn(&Client) -> TransactionId = Client::new_transaction;
    fn submit(a: &Client, b: TransactionId, c: Vec<(ParticipantId, Operation)>, d: Duration)
        -> impl Future<Output = Result<Decision, SubmitError>> + Send { Client::submit(a, b, c, d) }
    fn submit_with_key(a: &Client, b: &IdempotencyKey, c: Vec<(ParticipantId, Operation)>, d: Duration)
        -> impl Future<Output = Result<(TransactionId, Decision), SubmitError>> + Send { Client::submit_with_key(a, b, c, d) }
    fn begin(a: &Client, b: Duration) -> impl Future<Output = Result<InteractiveTransaction, CallError>> + Send { Client::begin(a, b) }
    fn commit(a: &Client, b: TransactionId, c: &Members, d: Duration) -> impl Future<Output = Result<Decision, CommitError>> + Send {
        Client::commit(a, b, c, d)
    }
    fn abort(a: &Client, b: TransactionId, c: &Members, d: Duration) -> impl Future<Output = Result<Decision, CallError>> + Send {
        Client::abort(a, b, c, d)
    }
    fn outcome(a: &Client, b: TransactionId, c: Duration) -> impl Future<Output = Result<Option<Decision>, CallError>> + Send {
        Client::outcome(a, b, c)
    }
    fn inquire(a: &Client, b: &ParticipantId, c: Vec<Inquiry>, d: Duration)
        -> impl Future<Output = Result<Vec<(TransactionId, InquiryAnswer)>, CallError>> + Send { Client::inquire(a, b, c, d) }
    fn register(a: &Client, b: &Registering, c: Duration) -> impl Future<Output = Result<(), CallError>> + Send {
        Client::register(a, b, c)
    }
}

fn client_error() {
    variants!(ClientError { NoCoordinators, BadAddress(BadAddress) });
    implements!(ClientError: Error + Send + Sync + Unpin);
    implements!(ClientError: From<BadAddress>);
}

fn client_options() {
    fields!(ClientOptions {
        cluster: ClusterId,
        coordinators: Vec<String>,
        attempt_timeout: Duration,
        first_pause: Duration,
        longest_pause: Duration,
        voting_timeout: Option<Duration>,
    });
    implements!(ClientOptions: Clone + Debug + AutoTraits);
    fn new(a: ClusterId, b: impl IntoIterator<Item = impl Into<String>>) -> ClientOptions { ClientOptions::new(a, b) }
}

fn commit_error() {
    variants!(CommitError {
        NoBranches { transaction: TransactionId },
        CallsUnderWay { transaction: TransactionId, calls: usize },
        Doomed { transaction: TransactionId, doom: Doom },
        Refused { reason: ErrorReason, message: String },
        Expired { transaction: TransactionId, message: String },
        Unknown { transaction: TransactionId, participants: Members, waited: Duration, last_error: String },
    });
    implements!(CommitError: Error + AutoTraits);
    let _: fn(&CommitError) -> bool = CommitError::is_definite;
}

fn doom() {
    variants!(Doom {
        Refused { participant: ParticipantId },
        Unanswered { last_error: String },
        Unreported { problem: String },
        Restarted { participant: ParticipantId },
        ..
    });
    implements!(Doom: Clone + Eq + Error + AutoTraits);
}

fn interactive_transaction() {
    implements!(InteractiveTransaction: Send + Sync + Unpin);
    let _: fn(&InteractiveTransaction) -> TransactionId = InteractiveTransaction::transaction;
    fn channel<S>(a: &InteractiveTransaction, b: S) -> TransactionChannel<S> { InteractiveTransaction::channel::<S>(a, b) }
    let _: fn(&InteractiveTransaction) -> TransactionLayer = InteractiveTransaction::layer;
    let _: fn(&InteractiveTransaction) -> Members = InteractiveTransaction::participants;
    let _: fn(&InteractiveTransaction) -> Option<Doom> = InteractiveTransaction::doom;
    fn commit(a: InteractiveTransaction, b: Duration) -> impl Future<Output = Result<Decision, CommitError>> + Send {
        InteractiveTransaction::commit(a, b)
    }
    fn abort(a: InteractiveTransaction, b: Duration) -> impl Future<Output = Result<Decision, CallError>> + Send {
        InteractiveTransaction::abort(a, b)
    }
}

fn re_exports() {
    let _: AbortReason = any::<unanimo_core::AbortReason>();
    let _: ClusterId = any::<unanimo_core::ClusterId>();
    let _: Decision = any::<unanimo_core::Decision>();
    let _: IdempotencyKey = any::<unanimo_core::IdempotencyKey>();
    let _: KeyError = any::<unanimo_core::KeyError>();
    let _: Members = any::<unanimo_core::Members>();
    let _: Operation = any::<unanimo_core::Operation>();
    let _: ParticipantId = any::<unanimo_core::ParticipantId>();
    let _: TransactionId = any::<unanimo_core::TransactionId>();
}

fn submit_error() {
    variants!(SubmitError {
        Refused { reason: ErrorReason, message: String },
        Expired { transaction: TransactionId, message: String },
        Unknown { transaction: TransactionId, waited: Duration, last_error: String },
        KeyUnknown { key: IdempotencyKey, waited: Duration, last_error: String },
    });
    implements!(SubmitError: Error + AutoTraits);
    let _: fn(&SubmitError) -> bool = SubmitError::is_definite;
}

fn transaction_channel() {
    implements!(TransactionChannel<()>: Clone + AutoTraits);
    fn service<S, B, R>(a: TransactionChannel<S>)
        -> impl Service<http::Request<B>, Response = http::Response<R>, Error = S::Error, Future: Send + Unpin + 'static>
    where
        S: Service<http::Request<B>, Response = http::Response<R>>,
        R: Default + Send + 'static,
        S::Future: Send + 'static,
        S::Error: Error + Send + 'static,
    { a }
}

fn transaction_layer() {
    implements!(TransactionLayer: Clone + AutoTraits);
    fn layer<S>(a: TransactionLayer) -> impl Layer<S, Service = TransactionChannel<S>> { a }
}
