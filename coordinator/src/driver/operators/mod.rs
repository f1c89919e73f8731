//! Operators' queries about transactions, and their commands for transactions, participants and certificates.

mod history;
mod known_transactions;
mod participant_removal;
mod resolve;
mod revocation;
mod transaction_commands;
mod transaction_pages;

pub(super) use history::Elections;
pub(crate) use known_transactions::{KnownMember, KnownTransaction, MemberProgress, TransactionState};
pub(crate) use resolve::ResolveError;
pub(crate) use transaction_commands::SettleError;
pub(crate) use transaction_pages::TransactionFilter;
