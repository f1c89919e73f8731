//! The library's statements for a batch of reservations, and how a session runs and commits them.
//!
//! Each statement serves the whole batch, and is prepared once for each session. Lists are arrays in a
//! subquery, which hides their length from the planner: it would otherwise plan each short list anew.

use std::fmt::Display;
use std::ops::Deref;
use std::sync::LazyLock;

use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use unanimo_sql::BoxError;
use unanimo_sql::postgres::driver::{Cause, Driver};

use crate::branch::session::{Session, explain_commit_error, explain_error};
use crate::branch::standby_barrier;
use crate::connections::failure::Failure;
use crate::connections::statements::{Echo, Statement};
use crate::hold_table;
use crate::marks::{ENABLE_WARNINGS, FORCE_SYNCHRONOUS_COMMIT, OPEN_TRANSACTION_ID};
use crate::reservation_table::TABLE;
use crate::server::{Server, TIMEOUT};

const DONE: Echo = Echo("done");

/// Takes the advisory locks of branches, with the keys `$1`. Returns a row if another process holds one.
pub(super) static LOCK_BRANCHES: Statement = Statement {
    name: "unanimo_lock_branches",
    types: "bigint[]",
    sql: LazyLock::new(|| {
        "select 1 from unnest((select $1::bigint[])) key where not pg_try_advisory_xact_lock(key)".to_owned()
    }),
};

/// Adds reservations. Fails if the service has ended the SQL transaction.
///
/// Parameters: the participant, its run, and lists of transactions, hashes of requests and operations. The
/// last two are hexadecimal.
pub(super) static INSERT: Statement = Statement {
    name: "unanimo_reserve",
    types: "text, text, uuid[], text[], text[]",
    sql: LazyLock::new(|| {
        format!(
            "insert into {TABLE} select $1::text, case when (select {OPEN_TRANSACTION_ID}) is not null then id end, $2::text, now(), \
             nullif(request, ''), decode(operation, 'hex') \
             from unnest((select $3::uuid[]), (select $4::text[]), (select $5::text[])) added (id, request, operation)"
        )
    }),
};

/// Updates the rows of the participant `$1` for the transactions `$2`, in this order. Fails if the service
/// has ended the SQL transaction.
///
/// An upsert finds a row without a predicate lock. At the serializable level an `update` would lock the index
/// page that all recent ids share, and unrelated transactions would abort each other. A missing row is
/// inserted with an empty `reserved_by`, and the caller has to roll it back.
fn update_rows(assignment: &str) -> String {
    format!(
        "insert into {TABLE} as stored select $1::text, case when (select {OPEN_TRANSACTION_ID}) is not null then id end, '', now(), null, '' \
         from unnest((select $2::uuid[])) id on conflict (participant, transaction) do update set {assignment}"
    )
}

/// Sets the hashes `$3` of requests that were unknown to [`INSERT`].
pub(super) static SET_REQUESTS: Statement = Statement {
    name: "unanimo_set_requests",
    types: "text, uuid[], text[]",
    sql: LazyLock::new(|| {
        update_rows("request = ($3::text[])[array_position($2::uuid[], stored.transaction)]")
    }),
};

/// Locks reservations, and waits for uncommitted ones. Reads the server's id of this SQL transaction, and a
/// list of the rows: each has its transaction, and unless it is a mark a colon and its operation. The caller
/// has to roll back if a row is missing.
pub(super) static LOCK: Statement = Statement {
    name: "unanimo_lock_reservations",
    types: "text, uuid[]",
    sql: LazyLock::new(|| {
        format!(
            "with locked as ({} returning transaction, reserved_by, operation) \
             select pg_current_xact_id(), string_agg(concat_ws(':', transaction, encode(operation, 'hex')), ' ' order by transaction) \
             from locked where reserved_by <> ''",
            update_rows("reserved = stored.reserved")
        )
    }),
};

/// Turns reservations into marks, after [`LOCK`].
pub(super) static MARK: Statement = Statement {
    name: "unanimo_confirm",
    types: "text, uuid[]",
    sql: LazyLock::new(|| update_rows("operation = null")),
};

/// Precedes [`DELETE`]. The marks are a guard against a service that has ended the SQL transaction. They also
/// locate the rows: a scan would take predicate locks.
pub(super) static LOCATE: Statement = Statement {
    name: "unanimo_locate",
    types: "text, uuid[]",
    sql: LazyLock::new(|| {
        format!(
            "with marked as ({} returning ctid) select set_config('unanimo.rows', array_agg(ctid)::text, true) from marked",
            update_rows("operation = null")
        )
    }),
};

/// Deletes the located reservations of the participant `$1`.
pub(super) static DELETE: Statement = Statement {
    name: "unanimo_cancel",
    types: "text",
    sql: LazyLock::new(|| {
        format!(
            "delete from {TABLE} where ctid = any(current_setting('unanimo.rows')::tid[]) and participant || '' = $1::text"
        )
    }),
};

/// Deletes records in the shared journal. After that another process may promise the transactions again.
pub(super) static DELETE_RECORDS: Statement = Statement {
    name: "unanimo_delete_records",
    types: "text, uuid[]",
    sql: LazyLock::new(|| {
        "delete from unanimo_promises where ctid = any(array(select (select ctid from unanimo_promises \
         where participant = $1::text and transaction = id) from unnest((select $2::uuid[])) id))"
            .to_owned()
    }),
};

/// Makes the commit durable, and returns the echo `$1`. Disables the statement timeout, because it must not
/// interrupt a commit that waits for a synchronous standby.
pub(super) static FINISH: Statement = Statement {
    name: "unanimo_finish",
    types: "text",
    sql: LazyLock::new(|| {
        format!(
            "select $1::text where set_config('statement_timeout', '0', true) is not null \
             and {FORCE_SYNCHRONOUS_COMMIT} is not null and {ENABLE_WARNINGS}"
        )
    }),
};

/// An array as a parameter.
pub(super) fn array(items: impl IntoIterator<Item = impl Display>) -> String {
    let quote = |item: String| format!("\"{}\"", item.replace('\\', "\\\\").replace('"', "\\\""));
    let items: Vec<String> = items.into_iter().map(|item| quote(item.to_string())).collect();
    format!("{{{}}}", items.join(","))
}

/// Prepares the statements that the session lacks. Precedes the service's method, which may change the
/// session's role or `search_path`.
pub(super) async fn prepare<D: Driver, S: Deref<Target = String> + Sync>(
    session: &mut Session<D>,
    statements: &[&Statement<S>],
) -> Result<(), Failure> {
    for statement in statements {
        let prepared = timeout(TIMEOUT, statement.prepare::<D>(session.lease())).await;
        let prepared = prepared.map_err(|_| no_answer())?;
        prepared.map_err(|error| session.explain(error, explain_error::<D>))?;
    }
    Ok(())
}

/// Runs statements of this library, and returns the last row.
pub(super) async fn run<D: Driver>(
    session: &mut Session<D>,
    statements: &str,
) -> Result<Vec<String>, Failure> {
    execute(session, statements, explain_error::<D>).await
}

/// Runs statements, and commits durably. Fails if the replies of the connection lag. The session needs
/// [`FINISH`].
pub(super) async fn commit<D: Driver>(
    server: &Server,
    session: &mut Session<D>,
    statements: &str,
) -> Result<(), Failure> {
    let probe = standby_barrier::probe::<D>();
    let finish = FINISH.call(session.lease(), &[DONE.0]);
    let statements = with_commit(statements, &finish, probe);
    session.note_commit();
    let mut reply = execute(session, &statements, explain_commit_error::<D>).await?;
    let probed = probe.and_then(|_| reply.pop());
    DONE.check(&reply).map_err(Failure::Unavailable)?;
    standby_barrier::wait(server, probed).await
}

/// The echo precedes the commit: the server defers a cancellation during a commit to the next statement,
/// whose error would then be mistaken for a failed commit.
fn with_commit(statements: &str, finish: &str, probe: Option<&str>) -> String {
    let probe = probe.map_or_else(String::new, |probe| format!("{}, {probe}; ", DONE.query()));
    format!("{statements}; {finish}; {probe}commit")
}

/// Runs statements without a result. Fails if the replies of the connection lag. The session needs
/// [`FINISH`].
pub(super) async fn run_with_echo<D: Driver>(
    session: &mut Session<D>,
    statements: &str,
) -> Result<(), Failure> {
    let finish = FINISH.call(session.lease(), &[DONE.0]);
    let reply = run(session, &format!("{statements}; {finish}")).await?;
    DONE.check(&reply).map_err(Failure::Unavailable)
}

async fn execute<D: Driver>(
    session: &mut Session<D>,
    statements: &str,
    explain: fn(BoxError) -> Failure,
) -> Result<Vec<String>, Failure> {
    let running = D::run(session.connection(), statements);
    let answered = timeout(TIMEOUT, running).await.map_err(|_| no_answer())?;
    answered.map_err(|error| match D::cause(&*error) {
        Some(Cause::Server {
            code,
            table: Some(TABLE | hold_table::TABLE),
            ..
        }) if code == SqlState::NOT_NULL_VIOLATION.code() => Failure::Ended,
        Some(Cause::Server {
            code,
            table: Some(TABLE),
            ..
        }) if code == SqlState::UNIQUE_VIOLATION.code() => {
            Failure::defect("the transaction has reserved before")
        }
        _ => session.explain(error, explain),
    })
}

fn no_answer() -> Failure {
    Failure::Unavailable(format!("the server did not answer within {TIMEOUT:?}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_statement_follows_a_commit() {
        assert!(with_commit("select 1", "finish", None).ends_with("; finish; commit"));
        assert!(with_commit("select 1", "finish", Some("2")).ends_with("; select 'done', 2; commit"));
    }
}
