//! Handlers that do what ordinary code does, and could split a transaction.
//!
//! Each runs once in a transaction that the kit aborts, and once in one that it asks to commit. An earlier call of the same
//! transaction has inserted a witness row, so the transaction could commit, and a split shows.

use serde_json::json;

use crate::rig::Rig;
use crate::transaction::{Decision, Transaction};
use crate::{PATIENCE, Result, describe, http, random_id};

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
}

pub(super) async fn check(rig: &Rig, how: &str, verdict: Verdict) -> Result {
    for decision in [Decision::Abort, Decision::Commit] {
        let result = run(rig, how, verdict, decision).await;
        result.map_err(|error| format!("when the initiator asks to {decision}, {}", describe(&*error)))?;
    }
    Ok(())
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

async fn run(rig: &Rig, how: &str, verdict: Verdict, decision: Decision) -> Result {
    let (witness, id) = (random_id(), random_id());
    let mut transaction = Transaction::begin(rig).await?;
    transaction.work("insert", &witness).await?.expect_ticket()?;
    let call = tokio::time::timeout(PATIENCE, transaction.work(how, &id)).await;
    let call =
        call.map_err(|_| "the handler does not reply, as if it waited for a lock of its own ticket")??;
    let outcome = transaction.end(decision).await?;
    rig.settle().await?;
    let audit = if outcome.is_committed() {
        audit_commit(rig, how, &witness, &id).await
    } else {
        audit_abort(rig, &witness, &id).await
    };
    audit.map_err(|error| {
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
        Verdict::Either => true,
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
    if let Verdict::AbortWithReport = verdict {
        ensure!(
            call.has_reason(),
            "the reply reports no failure with a text: {}",
            call.reply
        );
    }
    Ok(())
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
