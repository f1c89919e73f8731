//! Finds the transactions and sessions that block an operation, for operators.

use tokio_postgres::SimpleQueryRow;
use unanimo_participant::{LockHolder, ResourceError, TransactionId};
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::quoting::literal;

use super::branches::Branches;
use crate::names::Names;
use crate::server::Server;

/// The columns of `pg_locks` that identify a lock.
const LOCK: [&str; 9] = [
    "locktype",
    "database",
    "relation",
    "page",
    "tuple",
    "transactionid",
    "classid",
    "objid",
    "objsubid",
];

/// The holders of the locks for which the running call of a branch waits. Empty if the call runs in another
/// process.
pub(crate) async fn lock_holders<D: Driver>(
    server: &Server,
    branches: &Branches<D>,
    transaction: TransactionId,
) -> Result<Vec<LockHolder>, ResourceError> {
    let Some(application) = branches.active_connection(transaction) else {
        return Ok(Vec::new());
    };
    let rows = server.rows(&holders_for(&application)).await?;
    Ok(rows
        .iter()
        .map(|row| to_holder(&server.names, branches, row))
        .collect())
}

fn to_holder<D: Driver>(names: &Names, branches: &Branches<D>, row: &SimpleQueryRow) -> LockHolder {
    let text = |index| column(Some(row), index);
    let (name, process, state) = (text(0), text(1), text(2));
    let transaction = match process {
        "" => names.transaction_of(name),
        _ => branches.find_by_connection(name),
    };
    match (transaction, process) {
        (Some(transaction), _) => LockHolder::Transaction(transaction),
        (None, "") => LockHolder::Other(format!("the prepared transaction {name:?} of the database")),
        (None, _) => LockHolder::Other(describe_session(process, name, state)),
    }
}

/// Describes a session that belongs to no branch of this process. The state is empty if the database user may
/// not see it.
fn describe_session(process: &str, name: &str, state: &str) -> String {
    let details = [name, state].into_iter().filter(|text| !text.is_empty());
    let details = details.collect::<Vec<_>>().join(", ");
    match details.as_str() {
        "" => format!("process {process} of the database server"),
        details => format!("process {process} of the database server ({details})"),
    }
}

/// Selects a row for each blocking prepared transaction, with its global identifier, and for each blocking
/// session, with its name, process id and state.
///
/// `pg_blocking_pids` reports a prepared transaction as 0, and its rows in `pg_locks` have no process id. The
/// query therefore identifies the blocker through `virtualtransaction`: the same virtual transaction also
/// holds a lock on its own transaction id, which `pg_prepared_xacts` lists.
fn holders_for(application: &str) -> String {
    let columns = |table: &str| LOCK.map(|column| format!("{table}.{column}")).join(", ");
    let (held, wanted) = (columns("held"), columns("wanted"));
    let waiting = format!("waiting.application_name = {}", literal(application));
    format!(
        "select gid, '', '' from pg_stat_activity waiting \
         join pg_locks wanted on wanted.pid = waiting.pid and not wanted.granted \
         join pg_locks held on held.pid is null and ({held}) is not distinct from ({wanted}) \
         join pg_locks own on own.pid is null and own.locktype = 'transactionid' \
         and own.virtualtransaction = held.virtualtransaction \
         join pg_prepared_xacts on transaction = own.transactionid \
         where {waiting} and 0 = any(pg_blocking_pids(waiting.pid)) \
         union all select holder.application_name, holder.pid::text, holder.state from pg_stat_activity waiting \
         join pg_stat_activity holder on holder.pid = any(pg_blocking_pids(waiting.pid)) where {waiting}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_description_omits_unknown_fields() {
        for (name, state, details) in [
            ("psql", "idle in transaction", " (psql, idle in transaction)"),
            ("psql", "", " (psql)"),
            ("", "", ""),
        ] {
            let description = describe_session("7", name, state);
            assert_eq!(description, format!("process 7 of the database server{details}"));
        }
    }
}
