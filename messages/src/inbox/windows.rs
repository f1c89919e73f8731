//! The deduplication window: how long marks are kept, and what happens to a message that is older.
//!
//! The consumers of a database share the tables of marks. So each consumer records its window in the
//! database, and the tables keep all marks for the longest one.
//!
//! If the time in a message's id is older than the kept marks, a missing mark does not show that the message
//! is new. A consumer makes such a *late* message a dead letter, and runs its handler only if an operator
//! retries it. Without a consumer the inbox refuses the message.

use std::sync::LazyLock;
use std::time::SystemTime;

use unanimo_sql::check::{ACCEPT, is_accepted};
use unanimo_sql::{BoxError, Connection, Dialect, Statement, Value};

use super::mark::{Mark, day, day_in_id};
use super::{Inbox, findings};

const POSTGRES_KEEP: &str = "insert into unanimo_inbox_windows (consumer, days, last_day) values ($1, $2, $3) \
                             on conflict (consumer, days) do update set last_day = excluded.last_day";

const MARIADB_KEEP: &str = "insert into unanimo_inbox_windows (consumer, days, last_day) values (?, ?, ?) \
                            on duplicate key update last_day = values(last_day)";

/// Reads the longest window. Ignores consumers that last ran (`last_day`) more than their window ago, because
/// all their marks have expired. The two extra days are for clocks that differ by a day, and for the current
/// day, which is incomplete.
static SELECT_MAX_WINDOW: Statement =
    Statement::new("select max(days) from unanimo_inbox_windows where last_day + days + 2 >= $1");

/// Records that a consumer needs its marks for this many days from today on.
pub(super) async fn keep(
    connection: &mut impl Connection,
    consumer: &str,
    days: i64,
    today: i64,
) -> Result<(), BoxError> {
    let keep = match connection.dialect() {
        Dialect::Postgres => POSTGRES_KEEP,
        Dialect::MariaDb => MARIADB_KEEP,
    };
    let values = [Value::Text(consumer), Value::Integer(days), Value::Integer(today)];
    connection.execute(keep, &values).await?;
    Ok(())
}

/// The longest window of all consumers.
pub(super) async fn longest(connection: &mut impl Connection, today: i64) -> Result<i64, BoxError> {
    let longest = SELECT_MAX_WINDOW.text(connection.dialect());
    let found = connection.query(longest, &[Value::Integer(today)]).await?;
    Ok(found.first().map_or(0, |row| row.integer(0)))
}

/// The name with which [`ACCEPT`] lets late messages count as new.
const LATE_MESSAGES: &str = "late_messages";

static IS_ACCEPTED: LazyLock<bool> = LazyLock::new(|| is_accepted(LATE_MESSAGES));

impl Inbox {
    /// Whether the time in a message's id is so old that the mark of an earlier delivery may be deleted. The
    /// margin allows for a server whose clock is a day ahead.
    pub(crate) fn is_late(&self, id: &str) -> bool {
        let first_kept = day(SystemTime::now()) - self.window - 1;
        day_in_id(id).is_some_and(|day| day < first_kept)
    }

    /// Whether a message with this id needs an operator if it has no mark.
    pub(crate) fn needs_operator(&self, id: &str) -> bool {
        self.is_late(id) && !*IS_ACCEPTED
    }

    /// Fails for a late message that no consumer has let through. For a mark in an operation, its initiator
    /// has decided.
    pub(super) fn refuse_late(&self, mark: &Mark) -> Result<(), BoxError> {
        match mark.local_id().is_some_and(|id| self.needs_operator(id)) && !findings::is_in_handler() {
            true => Err(late_error(
                "Use the inbox in the task of a Consumer's handler, where an operator decides",
            )
            .into()),
            false => Ok(()),
        }
    }
}

/// The error for a late message without a mark. `remedy` is a sentence about this one message.
pub(crate) fn late_error(remedy: &str) -> String {
    format!(
        "the message's id is older than the inbox's window, so it is unknown whether the message was handled. {remedy}. To handle all \
         such messages as new, add {LATE_MESSAGES} to the environment variable {ACCEPT}"
    )
}
