//! The participant library, which services embed to take part in Unanimo transactions.
//!
//! A transaction changes several services, or none. Each service first promises that it can commit its part,
//! the *branch*, and keeps that promise through crashes until the coordinators tell it their decision. The
//! service implements one trait, [`ResourceManager`]: prepare, commit, abort, restore. This crate adds the
//! gRPC endpoints, the journal, recovery, and inquiries about decisions.
//!
//! A service on PostgreSQL, MariaDB or MySQL need not implement the trait: it takes its resource manager from
//! `unanimo-postgres`, `unanimo-postgres-sqlx` or `unanimo-mariadb`. A service with any other store writes
//! its own, as below, and checks it with `unanimo-testkit`.
//!
//! ```
//! use std::sync::{Arc, atomic::{AtomicI64, Ordering}};
//! use unanimo_participant::{
//!     Bytes, Durable, Participant, ParticipantOptions, Preparation, ResourceError, ResourceManager, TransactionId,
//! };
//!
//! /// A counter that never falls below zero. A real service persists the counter and the applied transactions.
//! #[derive(Clone)]
//! struct Stock { free: Arc<AtomicI64>, left: Arc<AtomicI64> }
//!
//! impl ResourceManager for Stock {
//!     async fn prepare(&self, _: TransactionId, operation: Bytes) -> Result<Preparation, ResourceError> {
//!         let [wanted] = operation[..] else {
//!             return Ok(Preparation::No { reason: "one byte is expected".to_owned() });
//!         };
//!         let wanted = i64::from(wanted);
//!         if self.free.fetch_sub(wanted, Ordering::SeqCst) >= wanted {
//!             return Ok(Preparation::Yes { redo: operation });
//!         }
//!         self.free.fetch_add(wanted, Ordering::SeqCst);
//!         Ok(Preparation::No { reason: "out of stock".to_owned() })
//!     }
//!     async fn commit(&self, _: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
//!         // A real service skips a transaction that it has applied, because this call may be repeated after a crash.
//!         self.left.fetch_sub(i64::from(redo[0]), Ordering::SeqCst);
//!         Ok(Durable::Already)
//!     }
//!     async fn abort(&self, _: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
//!         self.free.fetch_add(redo.map_or(0, |redo| i64::from(redo[0])), Ordering::SeqCst);
//!         Ok(())
//!     }
//!     async fn restore(&self, _: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
//!         self.free.fetch_sub(i64::from(redo[0]), Ordering::SeqCst);
//!         Ok(())
//!     }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let data = tempfile::tempdir()?;
//! # let data = data.path();
//! # let stop = async {};
//! let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
//! let address = listener.local_addr()?.to_string();
//! let coordinators = ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"];
//! // For a cluster with TLS, add `.with_credentials(Credentials::open("certificates/stock")?)`.
//! let options = ParticipantOptions::new("demo".parse()?, "stock".parse()?, address, coordinators, data);
//! let stock = Stock { free: Arc::new(100.into()), left: Arc::new(100.into()) };
//! let participant = Participant::start(options, stock).await?;
//! participant.serve(listener, stop).await?; // `stop` is any future, such as one that waits for Ctrl-C.
//! # Ok(()) }
//! ```
//!
//! # Interactive transactions
//!
//! A service whose own gRPC methods belong to transactions adds a [`JoinLayer`]. A method that is called
//! within a transaction finds its [`Enlistment`] in the request, and passes its operation through that
//! enlistment to the same [`ResourceManager`].
//!
//! ```
//! # use unanimo_participant::{Bytes, Enlistment};
//! # use tonic::{Request, Response, Status};
//! async fn take_seat(request: Request<String>) -> Result<Response<()>, Status> {
//!     let enlistment = Enlistment::of(&request)?.clone();
//!     // Held from here on, until the transaction's commit or abort, or until its deadline.
//!     enlistment.join(Bytes::from(request.into_inner())).await?;
//!     Ok(Response::new(()))
//! }
//! ```
//!
//! Nothing is durable before the vote: a restart loses the work, and the deadline aborts it.
//!
//! The same layer serves HTTP. With the feature `axum` a handler takes the [`Enlistment`] as an argument, and
//! returns [`JoinError`]. It calls other services within the transaction through [`Enlistment::channel`], or
//! with the feature `reqwest` through `Enlistment::send`.
//!
//! # Terms
//!
//! - The *holds* of a branch are whatever its resource manager has locked or set apart for it, so that its
//!   commit cannot fail. (The `Holds` of the database adapters are a feature of their own: goods that are set
//!   apart before there is a transaction.)
//! - The *redo* is the bytes that `prepare` returns with its Yes. The participant stores them, and passes
//!   them to `commit`, `abort` and `restore`.
//! - A *promise* is a durable Yes. Its branch is *in doubt* until it learns the decision.
//! - The *journal* is where promises are durable: files in a data folder, or, for a participant [without a
//!   folder](ParticipantOptions::without_folder), tables in the service's database that several processes
//!   share.
//! - A *mark* is a row that a resource manager commits together with a branch's effects. After a crash it
//!   proves that the commit has happened.
//! - A [`Binding`] ties a data folder to its database, so that a start on another database is refused.
//!
//! R1 to R14 are the rules of the protocol, in `docs/internals/protocol.md`.
//!
//! # Guarantees
//!
//! - **A Yes is durable** (R3). It is sent only after its record is on disk. After a restart its holds are
//!   restored before [`Participant::start`] returns, and only the decision releases them.
//! - **Effects happen once.** `commit` is retried until it succeeds, and repeated after a crash between its
//!   return and its record, so it has to be idempotent. It is acknowledged only after that record is on disk.
//! - **Every message may be duplicated, delayed or reordered** (R9), and a duplicate gets the original
//!   answer. A message that contradicts the state of its branch is refused, changes nothing, and counts as a
//!   violation.
//! - **No heuristic decisions.** A branch in doubt begins to ask the coordinators after 300 ms, and keeps
//!   asking until it has the decision (R5).
//! - **Fail stop** after a failed write (R10), and after a failed assertion in any task: the participant
//!   refuses all further messages, and [`Participant::stopped`] has the reason.
//! - **Old copies are detected** (R11). Starts are counted, and no branch is prepared before the cluster has
//!   confirmed that the journal is complete.
//! - **Everything is bounded** (R14): see [`ParticipantOptions`].
//!
//! # Metrics
//!
//! A service that installs a recorder of the [`metrics`](https://docs.rs/metrics) crate before it starts the
//! participant gets times in doubt, votes, refusals and more; `docs/reference/participant-metrics.md` lists
//! them. [`Participant::statistics`] has the most important ones without a recorder.
//!
//! # How it works
//!
//! The state machine of a branch is [`unanimo_core::Branch`]; this crate gives it inputs, and executes its
//! effects in order. A branch in flight is in memory and in the journal. A finished one moves to the branch
//! table, in batches, once its record is durable; replay restores the entries that the table loses in a
//! crash. A bookmark in the table lets a start skip the part of the journal that the table covers;
//! `docs/reference/participant.md` shows why that loses no prepared branch.
//!
//! Coordinators send the watermark below which transactions are closed (R7). In the background the
//! participant makes it durable, drops finished branches below it from the branch table, and releases the
//! beginning of the journal up to the first record of a promise in doubt or of a branch that is not closed.
//! An operation of a closed transaction is refused as expired; an Abort, and a Commit of a forgotten branch,
//! are acknowledged without effect.
//!
//! # Limits
//!
//! A promise in doubt is never copied forward, so the journal keeps every record since the oldest such
//! promise. If a custom resource manager's data is older than the journal, the participant can detect that
//! only from the transactions that it lists as prepared.

mod background;
mod backoff;
mod blocking;
mod branch;
mod coordinator_client;
#[doc(hidden)]
pub mod database;
mod error;
mod heartbeats;
mod journal;
mod lifecycle;
mod metrics;
mod operation;
mod options;
mod participant;
mod peers;
mod resource_error;
mod resource_manager;
mod server;
#[doc(hidden)]
pub mod shared_journal;
mod spawn;
mod statistics;
mod storage;
mod write_probe;

pub use bytes::Bytes;
pub use error::{JoinError, ReadyError, ServeError, StartError, StopReason};
pub use operation::{OperationError, parse_operation, refusal_reason};
pub use options::{ParticipantOptions, Parts};
pub use participant::Participant;
pub use resource_error::ResourceError;
pub use resource_manager::{
    Binding, BindingTable, Durable, LockHolder, NotSetAside, Preparation, ResourceManager, SettleError,
    Settlement, StuckBranch, StuckCall, unless_deadlocked,
};
pub use server::{Endpoint, Enlistment, JoinLayer, JoinService};
pub use spawn::ServerHandle;
pub use statistics::{InDoubtTimes, Statistics};
pub use unanimo_client::SendError;
pub use unanimo_core::{Cause, ClusterId, Output, ParticipantId, Reason, TransactionId};
pub use unanimo_journal::DiskExecutor;
pub use unanimo_proto::{BadContext, Context};
pub use unanimo_transport::{Credentials, CredentialsError, Peer};
