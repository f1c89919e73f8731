//! Makes the server refuse a `COMMIT` by the service, and roll back instead.
//!
//! The guard is a holdable cursor whose query fails: the server runs that query before it commits. Statements
//! after the refusal, or after a `ROLLBACK`, cannot write either, because [sessions are
//! read-only](super::settings) outside of the library's transactions.

pub(crate) use unanimo_sql::loan::postgres::SET_GUARD as SET;

use unanimo_sql::BoxError;

/// Precedes the library's own commit. Unlike a `close` by name, it succeeds if the service has run `close
/// all` itself.
pub(crate) const RELEASE: &str = "close all";

pub(super) const REFUSED: &str = "the service tried to commit its SQL transaction, so the server rolled it back: remove the COMMIT, or use \
                                  a savepoint";

/// Whether the guard has caused this error. Looks at the text, because the service may have converted the
/// server's error to a string.
pub(super) fn has_refused(error: &BoxError) -> bool {
    unanimo_core::error_chain(&**error).contains("unanimo.commit_is_forbidden")
}
