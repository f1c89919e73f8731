//! A service that joins a transaction in a single call.

use std::time::Duration;

use serde_json::json;

use crate::headers::{CALL, CONTEXT, Context, Report};
use crate::rig::Rig;
use crate::transaction::Decision::{Abort, Commit};
use crate::transaction::{Transaction, work};
use crate::{Result, http, random_id};

/// The time that remains for a ticket whose expiry a case awaits.
const SHORT: Duration = Duration::from_secs(3);

/// Adds a row with `n` = 1, and lets the service read it, so that a cache has it.
async fn seed(rig: &Rig) -> Result<String> {
    let id = random_id();
    rig.database.insert(&id).await?;
    rig.expect_row(&id, Some(1)).await?;
    Ok(id)
}

async fn work_locally(rig: &Rig, how: &str) -> Result<String> {
    let id = random_id();
    http::post(rig.service(), "/work", &[], &work(how, &id))
        .await?
        .json()?;
    rig.expect_row(&id, Some(1)).await?;
    Ok(id)
}

pub(super) async fn local(rig: &Rig) -> Result {
    work_locally(rig, "insert").await?;
    let sender = work_locally(rig, "send").await?;
    super::traps::expect_messages(rig, &sender, 1).await?;

    let id = random_id();
    let reply = http::post(rig.service(), "/work", &[], &work("fail", &id)).await?;
    ensure!(reply.status >= 400, "the reply to `fail` is {reply}");
    rig.audit(&[&id], None).await
}

pub(super) async fn pool(rig: &Rig) -> Result {
    for _ in 0..2 {
        let insert = || work_locally(rig, "insert");
        tokio::try_join!(insert(), insert(), insert(), insert())?;
    }
    Ok(())
}

pub(super) async fn commit(rig: &Rig) -> Result {
    let id = random_id();
    let mut transaction = Transaction::begin(rig).await?;
    let call = transaction.work("insert", &id).await?;
    call.expect_ticket()?;
    let mut tickets = rig.tickets().await?;
    tickets.retain(|ticket| ticket.starts_with(&transaction.context.transaction));
    let [ticket] = &tickets[..] else {
        return Err(format!(
            "the transaction's prepared tickets are {tickets:?} after the reply {}",
            call.reply
        )
        .into());
    };
    call.expect_report(&Report::Ticket {
        participant: rig.participant.clone(),
        ticket: ticket.clone(),
        call: "1".into(),
    })?;
    rig.expect_row(&id, None).await?;
    transaction.decide(Commit).await?;
    rig.audit(&[&id], Some(1)).await
}

pub(super) async fn abort(rig: &Rig) -> Result {
    let id = seed(rig).await?;
    for (decision, n) in [(Abort, 1), (Commit, 2)] {
        let mut transaction = Transaction::begin(rig).await?;
        transaction.work("add", &id).await?.expect_ticket()?;
        rig.expect_row(&id, Some(1)).await?;
        transaction.decide(decision).await?;
        rig.audit(&[&id], Some(n)).await?;
    }
    Ok(())
}

pub(super) async fn concurrent(rig: &Rig) -> Result {
    let run = async |decision| -> Result<String> {
        let id = random_id();
        let mut transaction = Transaction::begin(rig).await?;
        transaction.work("insert", &id).await?.expect_ticket()?;
        transaction.decide(decision).await?;
        Ok(id)
    };
    // A failure must not cancel the others, whose tickets would appear during the next case.
    let (a, b, c, d) = tokio::join!(run(Commit), run(Abort), run(Commit), run(Abort));
    rig.audit(&[&a?, &c?], Some(1)).await?;
    rig.audit(&[&b?, &d?], None).await
}

pub(super) async fn bad_context(rig: &Rig) -> Result {
    let context = Transaction::begin(rig).await?.context;
    let intact = context.encode();
    let damaged = intact.replacen(
        &context.deadline.to_string(),
        &(context.deadline + 1).to_string(),
        1,
    );
    let expired = Context {
        remaining_ms: 0,
        ..context.clone()
    }
    .encode();
    let foreign = Context {
        cluster: "other".into(),
        ..context
    }
    .encode();
    let requests: [(&str, &[(&str, &str)]); 5] = [
        ("a wrong tag", &[(CONTEXT, &damaged), (CALL, "1")]),
        (
            "a context that is cut off",
            &[(CONTEXT, &intact[..20]), (CALL, "1")],
        ),
        ("an expired context", &[(CONTEXT, &expired), (CALL, "1")]),
        ("another cluster's context", &[(CONTEXT, &foreign), (CALL, "1")]),
        ("no number", &[(CONTEXT, &intact)]),
    ];
    for (fault, headers) in requests {
        let id = random_id();
        let reply = http::post(rig.service(), "/work", headers, &work("insert", &id)).await?;
        ensure!(
            reply.status == 400 && !reply.body.trim().is_empty(),
            "a call with {fault} gets {reply}"
        );
        rig.audit(&[&id], None).await?;
    }
    Ok(())
}

pub(super) async fn refusal(rig: &Rig) -> Result {
    let id = random_id();
    let mut transaction = Transaction::begin(rig).await?;
    transaction.work("refuse", &id).await?;
    let outcome = transaction.end(Commit).await?;
    outcome
        .expect_abort()?
        .expect("cause", "refused")?
        .expect("refusal", json!({"missing": 3}))?;
    rig.audit(&[&id], None).await
}

pub(super) async fn busy(rig: &Rig) -> Result {
    let id = seed(rig).await?;
    let (mut holder, mut waiter) = (Transaction::begin(rig).await?, Transaction::begin(rig).await?);
    holder.work("add", &id).await?.expect_ticket()?;
    waiter.work("add", &id).await?;
    waiter
        .end(Commit)
        .await?
        .expect_abort()?
        .expect("cause", "busy")?;
    holder.decide(Commit).await?;
    rig.audit(&[&id], Some(2)).await
}

pub(super) async fn same_row(rig: &Rig) -> Result {
    let id = seed(rig).await?;
    let mut transaction = Transaction::begin(rig).await?;
    transaction.work("add", &id).await?.expect_ticket()?;
    transaction.work("add", &id).await?;
    transaction
        .end(Commit)
        .await?
        .expect_abort()?
        .expect("cause", "failed")?;
    rig.audit(&[&id], Some(1)).await
}

pub(super) async fn repeated(rig: &Rig) -> Result {
    let id = seed(rig).await?;
    let body = work("add", &id);
    let mut transaction = Transaction::begin(rig).await?;
    transaction.call("/work", &[], &body).await?.expect_ticket()?;
    transaction.call_unlisted("1", "/work", &[], &body).await?;
    transaction.decide(Commit).await?;
    rig.audit(&[&id], Some(2)).await?;

    transaction.shorten(SHORT);
    transaction.call_unlisted("1", "/work", &[], &body).await?;
    rig.audit(&[&id], Some(2)).await
}

pub(super) async fn unnamed(rig: &Rig) -> Result {
    let (named, unnamed) = (random_id(), random_id());
    let mut transaction = Transaction::begin(rig).await?;
    transaction
        .call_unlisted("1", "/work", &[], &work("insert", &unnamed))
        .await?
        .expect_ticket()?;
    transaction.work("insert", &named).await?.expect_ticket()?;
    transaction.decide(Commit).await?;
    rig.audit(&[&named], Some(1)).await?;
    rig.expect_row(&unnamed, None).await
}

pub(super) async fn deadline(rig: &Rig) -> Result {
    let id = random_id();
    let mut transaction = Transaction::begin(rig).await?;
    transaction.shorten(SHORT);
    transaction.work("insert", &id).await?.expect_ticket()?;
    rig.settle().await?;
    transaction.end(Commit).await?.expect_abort()?;
    rig.audit(&[&id], None).await
}
