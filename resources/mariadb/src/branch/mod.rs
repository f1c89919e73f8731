//! The branches of a participant in its database: what reservations and XA have in common.

pub(crate) mod branches;
pub(crate) mod closing;
pub(crate) mod database;
pub(crate) mod shared_journal;
pub(crate) mod sweep;
pub(crate) mod take_over;
