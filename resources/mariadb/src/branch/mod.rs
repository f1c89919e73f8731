//! The branches of a participant in its database.
//!
//! A promise is either a reservation, which is a committed row of the [`table`] of branches, or a prepared
//! [`xa`] branch. [`database`] has what both kinds share: the pools, the takeover from earlier runs, and the
//! marks that prove commits. [`branches`] remembers what this run has promised, and [`sweep`] periodically
//! compares that with the server.

pub(crate) mod branches;
pub(crate) mod database;
mod lock_holders;
pub(crate) mod sweep;
pub(crate) mod table;
pub(crate) mod xa;
