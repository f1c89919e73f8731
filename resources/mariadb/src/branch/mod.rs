//! The branches of a participant in its database: the code that reservations and XA share.

pub(crate) mod branches;
pub(crate) mod closing;
pub(crate) mod database;
mod kill;
