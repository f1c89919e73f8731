//! Detects a connection whose replies lag by one statement.
//!
//! sqlx does not count the reply to a `COPY` whose `finish` is dropped, and hands it to the next statement. A commit would then seem to
//! succeed before the server has answered it.

use super::driver::BoxError;

/// A text that the server returns with statements of this library, which shows that the reply is theirs.
#[derive(Clone, Copy)]
pub(crate) struct Echo(pub(crate) &'static str);

impl Echo {
    /// The statements, with the query for the text as their last one. It precedes a final `commit`: the server defers a cancellation during
    /// a commit to the next statement, whose error would then pass for a failed commit.
    pub(crate) fn add_to(self, statements: &str) -> String {
        match statements.strip_suffix("; commit") {
            Some(uncommitted) => format!("{uncommitted}; select '{}'; commit", self.0),
            None => format!("{statements}; select '{}'", self.0),
        }
    }

    /// Fails unless the last row of a reply is the text.
    pub(crate) fn check(self, reply: &[String]) -> Result<(), BoxError> {
        match reply == [self.0] {
            true => Ok(()),
            false => Err("the driver returned the reply to an earlier statement: the service has left a COPY unfinished".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_statement_follows_a_commit() {
        assert_eq!(
            Echo("a").add_to("select 1; commit"),
            "select 1; select 'a'; commit"
        );
        assert_eq!(Echo("a").add_to("rollback"), "rollback; select 'a'");
    }
}
