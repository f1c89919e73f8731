//! Finds the transactions and sessions that block an operation, for operators and to find deadlocks.

use tokio_postgres::SimpleQueryRow;
use unanimo_core::deadlock::Tag;
use unanimo_participant::database::WaitsByTransaction;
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

/// The holders of the locks for which the running calls of this process wait.
pub(crate) async fn lock_waits<D: Driver>(
    server: &Server,
    branches: &Branches<D>,
) -> Result<WaitsByTransaction, ResourceError> {
    let mut waits = WaitsByTransaction::new();
    for row in server.rows(&holders_for(&server.names.application())).await? {
        if let Some(waiter) = branches.find_by_connection(column(Some(&row), 0)) {
            let holder = to_holder(&server.names, branches, waiter, &row);
            let holders = waits.entry(waiter).or_default();
            if !holders.contains(&holder) {
                holders.push(holder);
            }
        }
    }
    Ok(waits)
}

fn to_holder<D: Driver>(
    names: &Names,
    branches: &Branches<D>,
    waiter: TransactionId,
    row: &SimpleQueryRow,
) -> LockHolder {
    let text = |index| column(Some(row), index);
    let (name, process, state, key) = (text(1), text(2), text(3), text(4));
    if process.is_empty() {
        // An operation that is repeated may meet its own promise, which is no deadlock.
        let is_own = names.parse(name).is_some_and(|(holder, _)| holder == waiter);
        return match names.transaction_of(name).filter(|_| !is_own) {
            Some(holder) => LockHolder::Transaction(holder),
            None => LockHolder::Other(format!("the prepared transaction {name:?} of the database")),
        };
    }
    if let Some(holder) = branches.find_by_connection(name) {
        return LockHolder::Transaction(holder);
    }
    let description = describe_session(process, name, state);
    let key = key.parse().ok().map(i64::cast_unsigned);
    match key.and_then(|key| names.lower_half_at(name, key)) {
        Some(half) => LockHolder::Elsewhere {
            tag: Tag(half),
            description,
        },
        None => LockHolder::Other(description),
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

/// Selects the name of each waiting connection of a process, with the global identifier of a prepared
/// transaction that blocks it, or with the name, process id and state of a session that does. A session has a
/// row for each of its advisory locks, one of which identifies its branch.
///
/// `pg_blocking_pids` reports a prepared transaction as 0, and its rows in `pg_locks` have no process id. The
/// query therefore identifies the blocker through `virtualtransaction`: the same virtual transaction also
/// holds a lock on its own transaction id, which `pg_prepared_xacts` lists.
fn holders_for(process: &str) -> String {
    let columns = |table: &str| LOCK.map(|column| format!("{table}.{column}")).join(", ");
    let (held, wanted) = (columns("held"), columns("wanted"));
    format!(
        "with locks as materialized (select * from pg_locks), \
         sessions as materialized (select pid, application_name, state from pg_stat_get_activity(null)), \
         wanted as materialized (select locks.*, application_name waiter, pg_blocking_pids(pid) blockers \
         from locks join sessions using (pid) where not granted and starts_with(application_name, {})) \
         select waiter, gid, '', '', '' from wanted \
         join locks held on held.pid is null and ({held}) is not distinct from ({wanted}) \
         join locks own on own.pid is null and own.locktype = 'transactionid' \
         and own.virtualtransaction = held.virtualtransaction \
         join pg_prepared_xact() on transaction = own.transactionid where 0 = any(blockers) \
         union all select waiter, holder.application_name, holder.pid::text, holder.state, \
         (keys.classid::bigint << 32 | keys.objid::bigint)::text from wanted \
         join sessions holder on holder.pid = any(blockers) \
         left join locks keys on keys.pid = holder.pid and keys.locktype = 'advisory' and keys.objsubid = 1 and keys.granted",
        literal(process)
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
