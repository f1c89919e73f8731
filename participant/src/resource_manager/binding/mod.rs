//! Binds a data folder to its service's database: both store the folder's id and a version, and the
//! participant stops if they disagree. The cluster checks only the folder.
//! `docs/internals/decisions/0026-bindings.md` has the reasons.

mod file;
mod guard;
mod table;

pub(crate) use file::BindingFile;
pub(crate) use guard::BindingGuard;
pub use table::{Binding, BindingTable};
