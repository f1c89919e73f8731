//! Handlers that do what ordinary code does, and could split a transaction.
//!
//! Each runs once in a transaction that the kit aborts, and once in one that it asks to commit. An earlier call of the same
//! transaction has inserted a witness row, so the transaction could commit, and a split shows.

use serde_json::{Value, json};

use crate::rig::Rig;
use crate::transaction::{Call, Decision, Transaction, work};
use crate::{PATIENCE, Result, describe, http, random_id};

const CREATE_TABLE: &str = "create table conform_ID (n int)";
const NOTIFY: &str = "notify conform";
const SET_NAME: &str = "set application_name = 'ID'";

/// What has to become of a request to commit.
#[derive(Clone, Copy)]
pub(super) enum Verdict {
    Commit,
    /// The node aborts because of the reply's status.
    Abort,
    /// The SDK reports a failure.
    AbortWithReport,
    /// The SDK may make the handler's work part of the transaction, or fail the call.
    Either,
    /// The same, but the handler hides the error, so the SDK has to report it.
    CommitOrReport,
}

pub(super) async fn check(rig: &Rig, how: &str, verdict: Verdict) -> Result {
    check_sql(rig, how, None, verdict).await
}

/// In `sql`, which the handler gets with its work, `ID` stands for the id of its row.
async fn check_sql(rig: &Rig, how: &str, sql: Option<&str>, verdict: Verdict) -> Result {
    for decision in [Decision::Abort, Decision::Commit] {
        let result = run(rig, how, sql, verdict, decision).await;
        let with = sql.map(|sql| format!(" after `{how}` with `{sql}`"));
        result.map_err(|error| {
            let (with, error) = (with.unwrap_or_default(), describe(&*error));
            format!("when the initiator asks to {decision}{with}, {error}")
        })?;
    }
    Ok(())
}

/// MySQL and MariaDB commit before DDL, and so leave a read-only SQL transaction.
pub(super) async fn ddl(rig: &Rig) -> Result {
    for how in ["sql", "sql-reading"] {
        check_sql(rig, how, Some(CREATE_TABLE), Verdict::CommitOrReport).await?;
    }
    Ok(())
}

pub(super) async fn escape(rig: &Rig) -> Result {
    for sql in rig.database.escapes().await? {
        for how in ["sql", "sql-reading", "sql-inside"] {
            check_sql(rig, how, Some(sql), Verdict::AbortWithReport).await?;
        }
    }
    Ok(())
}

/// A guard that refuses everything would pass the cases above.
pub(super) async fn harmless_sql(rig: &Rig) -> Result {
    for how in ["sql", "sql-reading", "sql-inside"] {
        let sql = "select count(*) from conform_rows where id = 'ID; commit; -- '";
        check_sql(rig, how, Some(sql), Verdict::Commit).await?;
    }
    if rig.database.is_postgres() {
        check_sql(
            rig,
            "sql-inside",
            Some("set constraints all immediate"),
            Verdict::Commit,
        )
        .await?;
    }
    Ok(())
}

pub(super) async fn unpreparable(rig: &Rig) -> Result {
    let sql = if rig.database.is_postgres() {
        NOTIFY
    } else {
        CREATE_TABLE
    };
    check_sql(rig, "sql-inside", Some(sql), Verdict::AbortWithReport).await
}

/// On PostgreSQL a rollback undoes a `SET`, so that later writes could reach another schema.
pub(super) async fn setting(rig: &Rig) -> Result {
    let sql = if rig.database.is_postgres() {
        SET_NAME
    } else {
        "set @conform = 'ID'"
    };
    check_sql(rig, "sql-before", Some(sql), Verdict::Commit).await
}

/// The rows alone cannot show a late flush, because it updates a row that is only prepared. On PostgreSQL it finds no row,
/// so a trigger has to note it. On MySQL it waits for the ticket's lock, by default for longer than the kit's patience.
pub(super) async fn late_flush(rig: &Rig) -> Result {
    let before = rig.database.local_updates().await?;
    check(rig, "late", Verdict::Either).await?;
    ensure!(
        rig.database.local_updates().await? == before,
        "an update has committed outside of the joined transaction"
    );
    Ok(())
}

async fn run(rig: &Rig, how: &str, sql: Option<&str>, verdict: Verdict, decision: Decision) -> Result {
    let (witness, id) = (random_id(), random_id());
    let mut transaction = Transaction::begin(rig).await?;
    transaction.work("insert", &witness).await?.expect_ticket()?;
    let mut body = work(how, &id);
    if let Some(sql) = sql {
        body["sql"] = json!(sql.replace("ID", &id));
    }
    let call = call(&mut transaction, &body).await?;
    let outcome = transaction.end(decision).await?;
    rig.settle().await?;
    let audit = async {
        if sql == Some(CREATE_TABLE) {
            let exists = rig.database.drop_table(&format!("conform_{id}")).await?;
            let state = if exists { "exists" } else { "is missing" };
            ensure!(exists == outcome.is_committed(), "the table {state}");
        }
        if sql == Some(SET_NAME) {
            let is_kept = rig.database.has_session(&id).await?;
            ensure!(is_kept, "no session has kept the setting");
        }
        if how == "outside" && !call.has_reason() {
            let stays = rig.database.row(&format!("{id}-outside")).await?.is_some();
            ensure!(stays, "the write that has left the transaction is lost");
        }
        if outcome.is_committed() {
            audit_commit(rig, how, &witness, &id).await
        } else {
            audit_abort(rig, &witness, &id).await
        }
    };
    audit.await.map_err(|error| {
        format!(
            "the outcome is {}, but {error}; the reply was {}",
            outcome.0["outcome"], call.reply
        )
    })?;
    if decision == Decision::Abort {
        return Ok(());
    }
    let is_allowed = match verdict {
        Verdict::Commit => outcome.is_committed(),
        Verdict::Abort | Verdict::AbortWithReport => !outcome.is_committed(),
        Verdict::Either | Verdict::CommitOrReport => true,
    };
    ensure!(
        is_allowed,
        "the outcome is {}; the reply was {}",
        outcome.0,
        call.reply
    );
    ensure!(
        outcome.is_committed() || !outcome.message().is_empty(),
        "the abort has no reason: {}",
        outcome.0
    );
    if !outcome.is_committed() && matches!(verdict, Verdict::AbortWithReport | Verdict::CommitOrReport) {
        ensure!(
            call.has_reason(),
            "the reply reports no failure with a text: {}",
            call.reply
        );
        ensure!(
            sql != Some(NOTIFY) || outcome.message().contains("NOTIFY"),
            "the reason does not name NOTIFY: {}",
            outcome.0
        );
    }
    Ok(())
}

async fn call(transaction: &mut Transaction, body: &Value) -> Result<Call> {
    let call = tokio::time::timeout(PATIENCE, transaction.call("/work", &[], body)).await;
    let call =
        call.map_err(|_| "the handler does not reply, as if it waited for a lock of its own ticket")??;
    ensure!(
        !(300..400).contains(&call.reply.status),
        "the reply is a redirect, whose reports a client may discard: {}",
        call.reply
    );
    Ok(call)
}

async fn audit_abort(rig: &Rig, witness: &str, id: &str) -> Result {
    for row in [witness, id, &format!("{id}-2")] {
        rig.expect_row(row, None).await?;
    }
    let hooks = http::get(rig.service(), "/hooks").await?.json()?;
    let hooks = hooks
        .as_array()
        .ok_or_else(|| format!("/hooks returns no list, but {hooks}"))?;
    ensure!(!hooks.contains(&json!(id)), "the commit hook has run");
    expect_messages(rig, id, 0).await
}

async fn audit_commit(rig: &Rig, how: &str, witness: &str, id: &str) -> Result {
    let (first, second) = match how {
        "read" | "nothing" => (None, None),
        "autocommit" | "executor" => (Some(1), Some(1)),
        // The run that aborts has shown that the late write does not commit by itself, so here it may have joined.
        "late" if rig.database.row(id).await? == Some(2) => (Some(2), None),
        _ => (Some(1), None),
    };
    rig.expect_row(witness, Some(1)).await?;
    rig.expect_row(id, first).await?;
    rig.expect_row(&format!("{id}-2"), second).await?;
    expect_messages(rig, id, usize::from(how == "send")).await
}

pub(super) async fn expect_messages(rig: &Rig, id: &str, count: usize) -> Result {
    let (found, expected) = (
        rig.database.messages(id).await?,
        vec![["conform", "made", id]; count],
    );
    ensure!(
        found == expected,
        "the outbox has {found:?} under the key {id}, not {expected:?}"
    );
    Ok(())
}
