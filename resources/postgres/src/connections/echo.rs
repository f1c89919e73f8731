//! Detects a connection whose replies lag by one statement.
//!
//! sqlx does not count the reply to a `COPY` whose `finish` is dropped, and hands it to the next statement. A
//! commit would then seem to succeed before the server has answered it.

use unanimo_sql::BoxError;

/// A sentinel text that this library selects along with its own statements, to verify that a reply belongs to
/// them.
#[derive(Clone, Copy)]
pub(crate) struct Echo(pub(crate) &'static str);

impl Echo {
    /// The query that selects the sentinel. No other query may follow it.
    pub(crate) fn query(self) -> String {
        format!("select '{}'", self.0)
    }

    /// Fails unless the last row of a reply is the sentinel.
    pub(crate) fn check(self, reply: &[String]) -> Result<(), BoxError> {
        match reply == [self.0] {
            true => Ok(()),
            false => Err("the driver returned the reply to an earlier statement: the service has left a COPY unfinished".into()),
        }
    }
}
