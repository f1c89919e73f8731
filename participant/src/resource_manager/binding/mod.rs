//! Binds a data folder to its service's database.
//!
//! The cluster checks only the journal in the folder (R11), but the effects are in the database. With a wrong
//! connection string the participant would commit into another database, and with a second folder it would
//! roll back promises that this folder lacks. So both sides store the folder's id and a version, and the
//! participant stops if they disagree. `docs/internals/decisions/0026-bindings.md` has the reasons.

mod file;
mod guard;
mod table;

pub(crate) use file::BindingFile;
pub(crate) use guard::BindingGuard;
pub use table::{Binding, BindingTable};
