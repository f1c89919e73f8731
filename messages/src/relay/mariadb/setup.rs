//! Checks the settings of a MariaDB server for a relay. A refusal names the remedy.

use unanimo_sql::BoxError;

use super::connection::MariaDbOutbox;

/// Returns a row if other servers may write to the same outbox, as in Galera. Each server would have its own
/// locks and positions.
const FIND_CO_WRITERS: &str = "show global variables where variable_name = 'wsrep_on' and value = 'ON' \
     or variable_name = 'group_replication_single_primary_mode' and value = 'OFF'";

/// Reads whether the server is read-only, and whether the binary log prevents deletions.
const CHECK: &str =
    "select concat(@@read_only) not in ('0', 'OFF'), @@log_bin and @@binlog_format = 'STATEMENT'";

/// Returns an error if, on this server, the relay could miss messages, could send those of a commit that a
/// crash undoes, or would send them repeatedly because it cannot delete them.
pub(super) async fn check_server(outbox: &mut MariaDbOutbox) -> Result<(), BoxError> {
    let (is_read_only, logs_statements): (bool, bool) = outbox.value(CHECK).await?;
    let co_writers: Vec<mysql_async::Row> = outbox.rows(FIND_CO_WRITERS).await?;
    let problems = [
        (
            matches!(outbox.server_version(), (10, ..6, _) | (..8, ..) | (8, ..4, _)),
            "the server is too old for the relay: use MariaDB 10.6 or later, or MySQL 8.4 or later",
        ),
        (
            !co_writers.is_empty(),
            "the server belongs to a cluster with several writers (Galera, or group replication with several primaries), so the relay \
             could miss messages: use a server with a single primary",
        ),
        (
            is_read_only,
            "read_only is on: the server is a replica, where no message can be deleted. Connect to the primary",
        ),
        (
            logs_statements,
            "binlog_format is STATEMENT, so the relay cannot delete messages. Run `set global binlog_format = mixed`, and set it in \
             the server's configuration",
        ),
    ];
    if let Some((_, problem)) = problems.into_iter().find(|(exists, _)| *exists) {
        return Err(problem.into());
    }
    outbox.check_durability().await
}
