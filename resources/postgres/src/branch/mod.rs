//! A branch's SQL transaction from the first operation to the vote, and the registry of this run's branches.
//!
//! The service's SQL runs on a pooled connection, in a transaction that the library has opened and has to
//! end. But that SQL may contain a `COMMIT`, change the session's role, or be cancelled halfway. So [`begin`]
//! opens the transaction with a [guard against commits](commit_guard), [`session`] runs the operations and
//! prepares the transaction, and [`reset`] undoes their changes to the session. A branch that votes No or
//! only reads ends in [`refusal`].

pub(crate) mod begin;
pub(crate) mod branches;
pub(crate) mod commit_guard;
pub(crate) mod lock_holders;
pub(crate) mod refusal;
pub(crate) mod reset;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod standby_barrier;
