//! The branches of a participant in its database: their SQL transactions from the first operation to the decision.

pub(crate) mod begin;
pub(crate) mod branches;
pub(crate) mod database;
pub(crate) mod expected_data;
pub(crate) mod lock_holders;
pub(crate) mod operation;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod shared_journal;
