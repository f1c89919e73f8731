//! The two-phase commit protocol of Unanimo as pure state machines, for coordinators and participants.
//!
//! This crate is internal: applications get the types that they need from `unanimo-client`, and services from
//! `unanimo-participant`. It is also the place to start reading, because every rule of the protocol is here,
//! once.
//!
//! # The protocol
//!
//! An application, the *initiator*, wants changes at several services to take effect together or not at all.
//! Each service embeds a *participant*, and keeps its data and locks in a *resource manager*, such as a
//! database. The participants of one transaction are its *members*, and the part at each is a *branch*.
//!
//! The initiator hands the transaction to the *coordinator*, which asks each member to prepare. A member that
//! is able to commit takes its locks, writes a *promise* to its journal, and votes Yes. It is now *in doubt*:
//! it can neither commit nor abort until it learns the *decision*. The coordinator decides Commit if no
//! member has refused or failed to vote in time, and Abort otherwise. It records the decision, and only then
//! delivers it.
//!
//! In classic two-phase commit, members stay in doubt for as long as the coordinator is down. Here the
//! coordinator is a Raft cluster. One node, the *leader*, runs the transactions, and records each decision in
//! a replicated table in which the first decision wins. If the leader dies, its successor delivers the
//! decisions that it finds there, and asks the members of the undecided transactions for their votes again.
//!
//! This is presumed abort (Mohan, Lindsay and Obermarck, *Transaction Management in the R\* Distributed
//! Database Management System*, 1986), with the decision in a replicated register as in Gray and Lamport,
//! *Consensus on Transaction Commit*, 2006.
//!
//! # The rules
//!
//! Comments cite these rules by number. The page of the module in the last column explains each one, and
//! `docs/internals/protocol.md` has the messages and the arguments.
//!
//! | | Rule | Module |
//! |---|---|---|
//! | R1 | One decision: the first one that the table applies is final. | [`table`] |
//! | R2 | Write-ahead decision: nobody hears of an outcome before it is recorded. | [`transaction`] |
//! | R3 | A Yes is a promise: it is durable, and only the decision releases it. | [`branch`] |
//! | R4 | No is remembered: an aborted branch refuses a late Prepare. | [`branch`] |
//! | R5 | Presumed abort is recorded first: a missing record proves nothing. | [`coordinator`] |
//! | R6 | Takeover adopts: a new leader asks for the votes again. | [`coordinator`] |
//! | R7 | Retention: an outcome is forgotten only under an id that is closed. | [`table`], [`participant`] |
//! | R8 | No correctness from clocks: they affect only timing. | [`coordinator`] |
//! | R9 | Every message may be late, lost, repeated or reordered. | [`branch`], [`transaction`] |
//! | R10 | Fail stop: a process exits after a failed write. | [`participant`] |
//! | R11 | Identity checks and fencing: an old copy of data is refused. | [`registration`], [`succession`] |
//! | R12 | Idempotent initiators: a repeated request has the same outcome. | [`coordinator`], [`attempt`] |
//! | R13 | Definite answers: an error says whether the outcome is unknown. | [`CallEnd`] |
//! | R14 | Bounded everything: beyond a limit, callers are refused. | [`coordinator`], [`Limits`] |
//!
//! # State machines and drivers
//!
//! This crate does no IO, reads no clock and draws no random numbers. A state machine takes an input and the
//! time, and returns effects. Its *driver*, in `unanimo-coordinator` or `unanimo-participant`, executes them
//! **in order**: a forced write completes before the next effect starts. The tests and simulations drive the
//! same machines, so they can replay every run and explore every interleaving.
//!
//! Here the example is the driver of a transaction with one member:
//!
//! ```
//! use unanimo_core::table::{Command, CommandResult, DecisionTable};
//! use unanimo_core::{Decision, Limits, Operation, ParticipantId, Request, Timestamp, TransactionId, Vote};
//! use unanimo_core::{Transaction, TransactionEffect as Effect, TransactionInput as Input};
//!
//! let (now, deadline) = (Timestamp::from_unix_ms(1_000), Timestamp::from_unix_ms(6_000));
//! let participant: ParticipantId = "bank".parse()?;
//! let branches = vec![(participant.clone(), Operation::new("debit 5.00"))];
//! let request = Request::new(branches, Limits::default())?;
//!
//! // The transaction begins by asking for the votes.
//! let (mut transaction, effects) = Transaction::submitted(TransactionId::new(now, 1), &request, deadline);
//! assert!(matches!(effects[..], [Effect::Prepare { .. }]));
//!
//! // After the last Yes it proposes a decision, and tells nobody yet (R2).
//! let yes = Input::Voted { participant, vote: Vote::Yes, witness: None, promise: None };
//! let effects = transaction.step(yes, now);
//! let [Effect::Decide(proposal)] = &effects[..] else { panic!("{effects:?}") };
//!
//! // The table records the first decision for each id (R1). That one is answered and delivered.
//! let result = DecisionTable::new().apply(&Command::Decide(proposal.clone()));
//! let CommandResult::Decided(record) = result else { panic!("{result:?}") };
//! let effects = transaction.step(Input::DecisionRecorded(record), now);
//! assert!(effects.contains(&Effect::Answer(Decision::Commit)));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Read [`transaction`] and [`table`] first, then [`branch`]. [`coordinator`] and [`participant`] have the
//! rules that span transactions, and [`access`] says which caller may make which call. [`admission`] and
//! [`deadlock`] keep transactions out of each other's way, and [`ticket`] lets other languages join. The rest
//! is the values in messages and records. Those that need no protocol come from `unanimo-values`.
//!
//! Timers, retries and storage are left to the drivers, and the isolation of transactions from each other to
//! the resource managers.

pub mod access;
pub mod admission;
pub mod attempt;
pub mod branch;
mod call_end;
pub mod coordinator;
pub mod deadlock;
mod decision;
mod hold;
#[doc(hidden)]
pub mod mutants;
pub mod participant;
mod promise;
mod reason;
mod record;
pub mod registration;
pub mod succession;
pub mod table;
pub mod ticket;
pub mod transaction;
mod values;
mod vote;

pub use branch::{
    Branch, BranchEffect, BranchEffects, BranchInput, Finish, JoinAnswer, JoinRequest, Phase as BranchPhase,
    PrepareRequest, Resolution, SharedPromise, Work,
};
pub use call_end::{CallEnd, EarlierCall, LastRefusal, Reach};
pub use decision::{AbortReason, Decision, IgnoreReason, Violation};
pub use hold::{Hold, holds_of};
pub use promise::{PromiseReports, PromiseState};
pub use reason::{Cause, Reason};
pub use record::{Contradiction, Prepared, Record, RegistrationPosition};
pub use transaction::{Transaction, TransactionEffect, TransactionInput, TransactionPhase};
pub use unanimo_values::{
    Address, AddressError, BatchBackoff, ClientId, ClusterId, Generation, HoldId, IdError, IdempotencyKey,
    KeyError, OperatorId, ParticipantId, Position, Timestamp, TransactionId, URL_ESCAPES, UnexpandedPath,
    UnfitSetting, abbreviate, causes, check_expanded, check_setting, error_chain, has_late_at_sign,
    in_one_line, is_interpreted, is_pem, key_in_header, may_have_secret, normalize_pem, panic_text,
    printable, trim_secret, unless_secret, with_causes,
};
pub use values::hash::RequestHash;
pub use values::members::Members;
pub use values::output::{Output, Results};
pub use values::receipt::{CallNumber, CallNumberError, OperationId, Receipt, Receipts};
pub use values::request::{Limits, Operation, Operations, Request, RequestError};
pub use vote::{Tally, Verdict, Vote};
