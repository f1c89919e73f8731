//! Two banks, and transfers between them that happen at both or at neither.
//!
//! This is the code that a service team and an application write when they use Unanimo. Read it in this
//! order:
//!
//! 1. [`transfer`] is the application. It submits a debit and a credit as one transaction.
//! 2. [`bank`] is a participant: a [`ResourceManager`](unanimo_participant::ResourceManager) over its own
//!    accounts.
//! 3. [`holds`] is how a bank keeps its promise between its vote and the decision.
//! 4. [`audit`] checks afterwards that each transfer happened exactly once or not at all.
//! 5. [`audit_locks`] is an extra: a transaction that reads both banks while transfers run.
//!    [`bank_with_audits`] adds it to a bank, as a resource manager that wraps another one.
//!
//! The crate starts no process and injects no fault. `cargo run -p bank-transfer` does both with this code;
//! that program is in `testing/bank-rig`.
//!
//! # A bank's process
//!
//! ```no_run
//! use reference_bank::bank::Bank;
//! use reference_bank::{BankName, opening_balances};
//! use unanimo_participant::{Participant, ParticipantOptions};
//!
//! # async fn serve() -> Result<(), Box<dyn std::error::Error>> {
//! let bank = Bank::open(BankName::North, "north/accounts".as_ref())?;
//! if bank.totals()?.accounts == 0 {
//!     bank.load(&Vec::from_iter(opening_balances(BankName::North))).await?;
//! }
//!
//! let (name, address) = (bank.name().participant(), "127.0.0.1:7501");
//! let listener = tokio::net::TcpListener::bind(address).await?;
//! let options = ParticipantOptions::new("demo".parse()?, name, address, ["127.0.0.1:7401"], "north/journal");
//! // Returns once the bank has restored the holds of all transactions that it prepared before a crash.
//! let participant = Participant::start(options, bank).await?;
//! participant.serve(listener, std::future::pending()).await?;
//! # Ok(())
//! # }
//! ```

pub mod audit;
pub mod audit_locks;
pub mod bank;
pub mod bank_with_audits;
pub mod durability;
pub mod holds;
pub mod transfer;

mod account;
mod books;
mod operation;

pub use account::{ACCOUNTS_PER_BANK, AccountError, AccountId, BankName, Cents, opening_balances};
pub use books::{BankError, Books, MAX_PAGE, Totals};
pub use operation::{BankRequest, MalformedOperation, Operation, Redo};

/// The messages and the service of `proto/bank.proto`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod wire {
    tonic::include_proto!("bank.v1");

    /// The encoded descriptor of the file, for gRPC reflection.
    pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/bank.descriptors.bin"));
}
