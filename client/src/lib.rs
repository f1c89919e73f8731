//! Client for initiators: submits transactions to a Unanimo cluster and retries until the answer is definite
//! (R13).
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use unanimo_client::{Client, Decision, Operation};
//!
//! let client = Client::connect("demo".parse()?, ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"])?;
//! let transaction = client.new_transaction();
//! let branches = vec![
//!     ("bank-north".parse()?, Operation::new("debit 5.00 from north-000123")),
//!     ("bank-south".parse()?, Operation::new("credit 5.00 to south-000456")),
//! ];
//! match client.submit(transaction, branches, Duration::from_secs(30)).await {
//!     Ok(Decision::Commit) => println!("committed at both banks"),
//!     Ok(Decision::Abort(reason)) => println!("aborted at both banks: {reason}"),
//!     // The id is new, so no earlier call can have started it.
//!     Err(refused) if refused.is_definite() => println!("no effect: {refused}"),
//!     // The outcome is unknown. Keep the id, and call `client.outcome(transaction, ..)` or submit again.
//!     Err(unknown) => println!("{unknown}"),
//! }
//! # Ok(()) }
//! ```
//!
//! If a call depends on the reply of another service, the application begins an interactive transaction,
//! calls the services itself, and then commits:
//!
//! ```no_run
//! # async fn example(client: unanimo_client::Client, channel: tonic::transport::Channel) -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//! use unanimo_client::Decision;
//!
//! let transaction = client.begin(Duration::from_secs(10)).await?;
//! let seats = transaction.channel(channel); // SeatsClient::new(transaction.channel(channel))
//! // … calls …
//! match transaction.commit(Duration::from_secs(30)).await? {
//!     Decision::Commit => println!("committed at every service that was called"),
//!     Decision::Abort(reason) => println!("aborted at every service: {reason}"),
//! }
//! # let _ = seats;
//! # Ok(()) }
//! ```
//!
//! A retry, whether by the client or by the application, is idempotent because it uses the same transaction
//! id (R12). Store the id before the first call if the process must learn the outcome after a crash. A caller
//! that cannot store an id, but has a natural key such as an order number, can use that as an idempotency
//! key: [`Client::submit_with_key`].

mod answer;
mod attempts;
mod checks;
mod client;
mod error;
mod interactive;
mod new_ids;
mod node;
mod nodes;
mod options;
mod preference;
mod retry_failure;
mod revocations;
mod warnings;

pub use answer::Answer;
pub use client::Client;
pub use error::{CallError, ClientError, CommitError, Doom, SubmitError};
pub use interactive::{InteractiveTransaction, TransactionChannel, TransactionLayer};
pub use options::ClientOptions;
pub use unanimo_core::coordinator::AnswerWhen;
pub use unanimo_core::table::ClusterIdentity;
pub use unanimo_core::{
    AbortReason, ClusterId, Decision, HoldId, IdempotencyKey, KeyError, Members, Operation, ParticipantId,
    TransactionId,
};
pub use unanimo_proto::ErrorReason;
pub use unanimo_transport::{Credentials, CredentialsError, PlainText, TcpConnector, TlsConnector};
