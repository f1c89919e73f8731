//! Statements for PostgreSQL and MariaDB.

use std::sync::OnceLock;

use crate::sql::Dialect;

/// A PostgreSQL expression that replaces `synchronous_commit = off` until the end of the transaction. The
/// consumer acknowledges a message after the commit, so a crash must not undo that commit.
pub const FORCE_SYNCHRONOUS_COMMIT: &str = "set_config('synchronous_commit', \
     coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true)";

/// A statement for both servers.
pub struct Statement {
    postgres: &'static str,
    /// The text for MariaDB, with numbered placeholders.
    mariadb_source: &'static str,
    mariadb: OnceLock<String>,
    /// The text for PostgreSQL, if the statement is [durable](Self::durable).
    durable: Option<OnceLock<String>>,
}

impl Statement {
    /// The placeholders have to be `$1`, `$2` … in this order, each once, because MariaDB's placeholders are
    /// positional (`?`).
    pub const fn new(postgres: &'static str) -> Self {
        Self::per_dialect(postgres, postgres)
    }

    /// As [`new`](Self::new), with a text for each server. PostgreSQL's may repeat a placeholder.
    pub const fn per_dialect(postgres: &'static str, mariadb: &'static str) -> Self {
        Self {
            postgres,
            mariadb_source: mariadb,
            mariadb: OnceLock::new(),
            durable: None,
        }
    }

    /// As [`new`](Self::new), for an insert or an update. If it changes a row, its transaction uses
    /// [`FORCE_SYNCHRONOUS_COMMIT`].
    pub const fn durable(postgres: &'static str) -> Self {
        Self {
            postgres,
            mariadb_source: postgres,
            mariadb: OnceLock::new(),
            durable: Some(OnceLock::new()),
        }
    }

    /// The statement for a server.
    pub fn text(&'static self, dialect: Dialect) -> &'static str {
        match (dialect, &self.durable) {
            (Dialect::Postgres, None) => self.postgres,
            (Dialect::Postgres, Some(text)) => text
                .get_or_init(|| format!("{} returning {FORCE_SYNCHRONOUS_COMMIT}", self.postgres))
                .as_str(),
            (Dialect::MariaDb, _) => self.mariadb.get_or_init(|| for_mariadb(self.mariadb_source)),
        }
    }
}

/// Translates the placeholders, the lock mode that MariaDB lacks, and the empty string, which its `sql_mode`
/// may turn into null.
fn for_mariadb(statement: &str) -> String {
    let statement = statement.replace(" for no key update", " for update");
    let statement = statement.replace(" ''", " _utf8mb4 x''");
    let mut parts = statement.split('$');
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| part.trim_start_matches(|digit: char| digit.is_ascii_digit()));
    [first].into_iter().chain(rest).collect::<Vec<_>>().join("?")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_become_question_marks_for_mariadb() {
        static STATEMENT: Statement = Statement::new("select a from t where b = $1 and c < $12 limit $3");
        let mariadb = "select a from t where b = ? and c < ? limit ?";
        assert_eq!(STATEMENT.text(Dialect::MariaDb), mariadb);
        assert!(STATEMENT.text(Dialect::Postgres).ends_with("limit $3"));
    }
}
