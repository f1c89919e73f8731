//! Keeps recovery from rolling back the promises of a service with the same names in another schema, such as
//! production beside staging.
//!
//! Global identifiers name no schema. But a prepared transaction has inserted its mark, so it holds a lock on
//! its own table of marks.

use std::collections::BTreeSet;

use unanimo_participant::ResourceError;
use unanimo_sql::postgres::connection::column;

use crate::marks;
use crate::server::{PreparedTransaction, Server};

/// Lists the participant's prepared transactions. Omits and reports those of other schemas. They do not fail
/// the start, because a misconfigured service could then block the restart of the correct one.
pub(crate) async fn list_own_prepared(server: &Server) -> Result<Vec<PreparedTransaction>, ResourceError> {
    let mut prepared = server.prepared().await?;
    if prepared.is_empty() {
        return Ok(prepared);
    }
    // Read after the list, so that it covers each listed transaction that is still prepared.
    let rows = server.rows(&select_foreign()).await?;
    let foreign: BTreeSet<&str> = rows.iter().map(|row| column(Some(row), 0)).collect();
    let gid = |one: &PreparedTransaction| server.names.prepared(one.transaction, one.incarnation);
    let omitted: Vec<_> = prepared
        .extract_if(.., |one| foreign.contains(&*gid(one)))
        .collect();
    if let Some(first) = omitted.first() {
        tracing::error!(participant = %server.names.participant, count = omitted.len(), first = gid(first),
            "recovery skips prepared transactions of this name that belong to another schema: correct the search_path, or give clusters \
             that share a database different names");
    }
    Ok(prepared)
}

/// Reads the global identifiers of the prepared transactions that have written to another table of marks. A
/// transaction's locks share their `virtualtransaction` with the exclusive lock on its id; a waiter requests
/// a shared one. The query includes the locks of sessions, because `PREPARE TRANSACTION` lists the
/// transaction before it waits for standbys and hands its locks over.
fn select_foreign() -> String {
    let table = marks::TABLE;
    format!(
        "select gid from pg_prepared_xacts where transaction in \
         (select unnest(array_agg(transactionid) filter (where mode = 'ExclusiveLock')) \
         from pg_locks group by virtualtransaction having bool_or(mode = 'RowExclusiveLock' \
         and relation in (select oid from pg_class where relname = '{table}' and oid <> to_regclass('{table}'))))"
    )
}
