//! The branches of a participant in its database: the code that reservations and XA share.

pub(crate) mod branches;
pub(crate) mod database;
pub(crate) mod sweep;
pub(crate) mod table;
pub(crate) mod xa;
