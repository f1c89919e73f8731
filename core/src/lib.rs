//! The two-phase commit protocol of Unanimo as pure state machines, for coordinators and participants.
//!
//! This crate does no IO. Inputs and the time are arguments, effects are return values, and the driver (the
//! coordinator or participant crate) executes the effects **in order**: a forced write completes before the
//! next effect starts. The state machines are deterministic, so tests can replay every run and explore every
//! interleaving.
//!
//! * [`Transaction`] is one transaction at the coordinator: it collects votes, proposes a decision, and
//!   delivers it until every member has acknowledged. `Preparing → Deciding → Completing → Ended`.
//! * [`table`] is the replicated decision table, a write-once register for each transaction: the first
//!   decision applied wins, and every later proposal gets the stored decision as its result (R1).
//! * [`coordinator`] has the node-wide rules of a coordinator: requests, idempotency keys, inquiries, cluster
//!   time.
//! * [`Branch`] is the part of a transaction at one participant: `Unknown → Preparing → Promising → Prepared
//!   → Committing → Recording → Finished`, or through `Aborting`. An interactive transaction starts with
//!   `Joining → Joined` and continues with `Preparing`.
//! * [`participant`] has the participant-wide policies, which span branches.
//! * [`access`] has the roles of callers, and the policy that defines which role may make which call.
//! * [`Record`] is a record of a participant's journal; [`participant::Recovery`] rebuilds branches from
//!   records.
//! * [`BatchBackoff`] suspends batching on contended rows, for database adapters.
//!
//! The rules R1-R14 that comments cite are explained in `docs/internals/protocol.md`. The protocol is
//! two-phase commit with presumed abort (Mohan, Lindsay and Obermarck, *Transaction Management in the R\*
//! Distributed Database Management System*, 1986), with the decision in a replicated register as in Gray and
//! Lamport, *Consensus on Transaction Commit*, 2006.
//!
//! Out of scope: the drivers implement timers and retries, and the resource managers isolate transactions
//! from each other.

pub mod access;
mod batch_backoff;
mod branch;
mod call_end;
pub mod coordinator;
mod decision;
mod hold;
#[doc(hidden)]
pub mod mutants;
pub mod participant;
mod promise;
mod record;
pub mod registration;
pub mod succession;
pub mod table;
mod text;
mod transaction;
mod values;
mod vote;

pub use batch_backoff::BatchBackoff;
pub use branch::{
    Branch, BranchEffect, BranchEffects, BranchInput, Finish, JoinAnswer, JoinRequest, Phase as BranchPhase,
    PrepareRequest, Resolution, SharedPromise, Work,
};
pub use call_end::{CallEnd, EarlierCall, LastRefusal, Reach};
pub use decision::{AbortReason, BUSY, Decision, IgnoreReason, Violation};
pub use hold::{Hold, holds_of};
pub use promise::{PromiseReports, PromiseState};
pub use record::{Contradiction, Prepared, Record, RegistrationPosition};
pub use text::abbreviation::abbreviate;
pub use text::address::{Address, AddressError};
pub use text::error_chain::{causes, error_chain, panic_text, with_causes};
pub use text::path::{UnexpandedPath, check_expanded};
pub use text::pem::normalize_pem;
pub use text::secret::trim_secret;
pub use text::terminal::{in_one_line, is_interpreted, printable};
pub use transaction::{Transaction, TransactionEffect, TransactionInput, TransactionPhase};
pub use values::hash::RequestHash;
pub use values::id::{
    ClientId, ClusterId, Generation, HoldId, IdError, OperatorId, ParticipantId, Position, TransactionId,
};
pub use values::key::{IdempotencyKey, KeyError};
pub use values::members::Members;
pub use values::operation::Operation;
pub use values::receipt::{CallNumber, CallNumberError, OperationId, Receipt, Receipts};
pub use values::request::{Limits, Request, RequestError};
pub use values::time::Timestamp;
pub use vote::{Tally, Verdict, Vote};
