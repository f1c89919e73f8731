//! Runs transactions across services, so that all of them commit or none does.
//!
//! This is the crate for the application that starts a transaction. The services embed `unanimo-participant`,
//! and a cluster of `unanimo` nodes coordinates them. A [`Client`] finds the cluster's leader, and retries
//! through timeouts and elections until it has the outcome.
//!
//! # A whole program
//!
//! The program moves money between two banks. Each operation is opaque to Unanimo: only its service reads it.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use unanimo_client::{Client, Decision, Operation};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let nodes = ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"];
//!     let client = Client::connect("demo".parse()?, nodes)?;
//!
//!     let transaction = client.new_transaction();
//!     let branches = vec![
//!         ("bank-north".parse()?, Operation::new("debit 5.00 from north-000123")),
//!         ("bank-south".parse()?, Operation::new("credit 5.00 to south-000456")),
//!     ];
//!     match client.submit(transaction, branches, Duration::from_secs(30)).await {
//!         Ok(Decision::Commit) => println!("committed at both banks"),
//!         Ok(Decision::Abort(reason)) => println!("aborted at both banks: {reason}"),
//!         // The id is new, so no earlier call can have started the transaction.
//!         Err(refused) if refused.is_definite() => println!("no effect: {refused}"),
//!         // Keep the id, and submit the same branches again, or ask `client.outcome`.
//!         Err(unknown) => println!("{transaction} may have committed: {unknown}"),
//!     }
//!     Ok(())
//! }
//! ```
//!
//! [`Client::connect`] uses plain text, and accepts only loopback addresses. Between machines, enable the
//! feature `tls`, and give [`Client::connect_with`] the application's [`Credentials`]. Create one client for
//! the process, and clone it: clones share their connections.
//!
//! # What a result means
//!
//! A [`Decision`] is final. A commit is returned once the services have applied it, so that the application
//! can read what it has committed. A service that is away delays that by a second at most, and
//! [`Client::submit_for_answer`] names it.
//!
//! An error is not an abort. If the answer is lost, the transaction may have committed all the same. So each
//! error says whether it [is definite](SubmitError::is_definite), which means that this call had no effect.
//! After any other error the outcome is unknown, and the same work must not be submitted under a new id.
//!
//! # Retries
//!
//! A retry under the same transaction id, with the same branches, has the same outcome and no second effect.
//! Store the id before the first call if the process must learn the outcome after a crash. An application
//! that has a natural key, such as an order number, can use that instead of an id:
//!
//! ```no_run
//! # async fn example(client: unanimo_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//! # use std::time::Duration;
//! # use unanimo_client::Operation;
//! let key = "order-4711".parse()?;
//! let branches = vec![("stock".parse()?, Operation::new("take 2 of article 17"))];
//! let (transaction, decision) = client.submit_with_key(&key, branches, Duration::from_secs(30)).await?;
//! println!("{transaction}: {decision}");
//! # Ok(()) }
//! ```
//!
//! The cluster remembers ids and keys for its retention window. After that, a call with the id ends with
//! [`SubmitError::Expired`], and the key is free for a new transaction.
//!
//! # Interactive transactions
//!
//! If one call depends on the reply to another, the application [begins](Client::begin) a transaction, calls
//! the services itself, and then commits. It wraps its channels, so that each call carries the transaction.
//! Each service needs the `JoinLayer` of `unanimo-participant` on its server.
//!
//! ```no_run
//! # async fn example(client: unanimo_client::Client, channel: tonic::transport::Channel) -> Result<(), Box<dyn std::error::Error>> {
//! # use std::time::Duration;
//! # use unanimo_client::Decision;
//! let transaction = client.begin(Duration::from_secs(10)).await?;
//! let seats = transaction.channel(channel);
//! // Call the service through a generated client, such as `SeatsClient::new(seats)`.
//! match transaction.commit(Duration::from_secs(30)).await? {
//!     Decision::Commit => println!("committed at every service that was called"),
//!     Decision::Abort(reason) => println!("aborted at every service: {reason}"),
//! }
//! # let _ = seats;
//! # Ok(()) }
//! ```
//!
//! [`Transaction::interact`] runs such calls under an idempotency key, and tries again while that may help.
//! `examples/booking` in the repository is a whole application of this kind.
//!
//! # Features
//!
//! - `tls` compiles ring's cryptography. Without it, a program that uses TLS installs a rustls provider.
//! - `reqwest` adds `InteractiveTransaction::send`, for requests of reqwest 0.13.
//! - `otlp` records a span for each submit and commit with OpenTelemetry's global tracer provider.

mod attempts;
mod client;
mod error;
mod interactive;
mod messages;
mod new_ids;
mod node;
mod nodes;
mod outcome;
mod participant_calls;
mod preference;
mod retry_failure;
mod revocations;
mod transaction;
mod warnings;

pub use client::{Client, ClientOptions};
pub use error::{CallError, ClientError, CommitError, SubmitError};
#[doc(hidden)]
pub use interactive::Calls;
pub use interactive::{InteractiveTransaction, ReplyBody, SendError, TransactionChannel, TransactionLayer};
pub use messages::Answer;
pub use outcome::{Committed, Failure, KeyStatus, Outcome, OutputError, Refused};
pub use transaction::Transaction;
pub use unanimo_core::attempt::Standing;
pub use unanimo_core::coordinator::AnswerWhen;
pub use unanimo_core::table::ClusterIdentity;
pub use unanimo_core::{
    AbortReason, Cause, ClusterId, Decision, HoldId, IdempotencyKey, KeyError, Members, Operation, Output,
    ParticipantId, Reason, Results, TransactionId, Vote,
};
pub use unanimo_proto::{Doom, ErrorReason};
pub use unanimo_transport::{Credentials, CredentialsError, PlainText, TcpConnector, TlsConnector};
