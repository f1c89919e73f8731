//! One run of a participant on its database: its sessions, its branches from the first operation to the
//! decision, and its journal.

mod instance;
mod journal_client;
mod prepared_journal;
mod prepared_watch;
mod sessions;

pub(crate) use instance::Database;
pub(crate) use prepared_journal::PreparedJournal;
