//! A handler that calls further services, and ignores their errors.

use serde_json::{Value, json};

use crate::headers::{Context, PATH, Report};
use crate::rig::{Answer, Downstream, Rig};
use crate::transaction::Decision::{Abort, Commit};
use crate::transaction::{Transaction, work};
use crate::{Result, random_id};

/// Returns a request to make the calls, and then to insert a row.
fn relay(calls: &[Value], id: &str) -> Value {
    json!({"calls": calls, "work": work("insert", id)})
}

pub(super) async fn commit_and_abort(rig: &Rig) -> Result {
    for (decision, n) in [(Commit, Some(1)), (Abort, None)] {
        let (outer, middle, inner, sibling) = (random_id(), random_id(), random_id(), random_id());
        let deeper = json!({
            "url": format!("http://{}/relay", rig.service()),
            "body": relay(&[rig.work_call("insert", &inner)], &middle),
        });
        let body = relay(&[deeper, rig.work_call("insert", &sibling)], &outer);
        let mut transaction = Transaction::begin(rig).await?;
        transaction.call("/relay", &[], &body).await?.expect_ticket()?;
        transaction.decide(decision).await?;
        rig.audit(&[&outer, &middle, &inner, &sibling], n).await?;
    }
    Ok(())
}

pub(super) async fn headers(rig: &Rig) -> Result {
    let (id, downstream) = (random_id(), Downstream::start().await?);
    let mut transaction = Transaction::begin(rig).await?;
    transaction.work("insert", &id).await?.expect_ticket()?;
    // The lock timeout of the first nested call makes sure that time passes before the others.
    let slow = json!({"calls": [rig.work_call("insert", &id), downstream.call(Answer::Untouched)]});
    transaction.call_unlisted("7.3", "/relay", &[], &slow).await?;
    let body = json!({"calls": [downstream.call(Answer::Untouched), downstream.call(Answer::Untouched)]});
    let call = transaction
        .call("/relay", &[(PATH, "seats,hotel")], &body)
        .await?;

    let requests = downstream.take_requests();
    let seen: Vec<_> = requests
        .iter()
        .map(|request| (&*request.call, &*request.path))
        .collect();
    let expected = [("7.3.2", ""), ("2.1", "seats,hotel"), ("2.2", "seats,hotel")];
    ensure!(
        seen == expected,
        "the numbers and paths are {seen:?}, not {expected:?}"
    );
    let sent = &transaction.context;
    for (request, at_most) in
        requests
            .iter()
            .zip([sent.remaining_ms - 250, sent.remaining_ms, sent.remaining_ms])
    {
        let context = Context::parse(&request.context)?;
        let is_same = context.encode()
            == Context {
                remaining_ms: context.remaining_ms,
                ..sent.clone()
            }
            .encode();
        let is_timely = (sent.remaining_ms / 2..=at_most).contains(&context.remaining_ms);
        ensure!(
            is_same && is_timely,
            "{} is passed on as {} in call {}",
            sent.encode(),
            request.context,
            request.call
        );
    }
    for number in ["2.1", "2.2"] {
        call.expect_report(&Report::Untouched { call: number.into() })?;
        call.expect_report(&Report::Replied {
            status: 200,
            call: number.into(),
        })?;
    }
    transaction.decide(Commit).await?;
    rig.audit(&[&id], Some(1)).await
}

/// Checks that a nested call is reported with this status, and keeps the handler's own row from committing.
async fn expect_abort(rig: &Rig, nested: Value, status: u16) -> Result {
    let id = random_id();
    let mut transaction = Transaction::begin(rig).await?;
    let call = transaction.call("/relay", &[], &relay(&[nested], &id)).await?;
    call.expect_report(&Report::Replied {
        status,
        call: "1.1".into(),
    })?;
    transaction.end(Commit).await?.expect_abort()?;
    rig.audit(&[&id], None).await
}

pub(super) async fn ignored_error(rig: &Rig) -> Result {
    let inner = random_id();
    expect_abort(rig, rig.work_call("fail-after", &inner), 500).await?;
    rig.expect_row(&inner, None).await
}

pub(super) async fn lost_reply(rig: &Rig) -> Result {
    let downstream = Downstream::start().await?;
    expect_abort(rig, downstream.call(Answer::Nothing), 0).await
}

pub(super) async fn broken_reply(rig: &Rig) -> Result {
    let downstream = Downstream::start().await?;
    expect_abort(rig, downstream.call(Answer::Broken), 0).await
}

pub(super) async fn bare_reply(rig: &Rig) -> Result {
    let downstream = Downstream::start().await?;
    expect_abort(rig, downstream.call(Answer::Bare), 200).await
}

pub(super) async fn redirect(rig: &Rig) -> Result {
    let (id, downstream) = (random_id(), Downstream::start().await?);
    let mut transaction = Transaction::begin(rig).await?;
    transaction
        .call("/relay", &[], &relay(&[downstream.call(Answer::Redirect)], &id))
        .await?;
    let requests = downstream.take_requests();
    ensure!(requests.len() == 1, "the downstream service has got {requests:?}");
    transaction.end(Commit).await?.expect_abort()?;
    rig.audit(&[&id], None).await
}

pub(super) async fn depth(rig: &Rig) -> Result {
    let downstream = Downstream::start().await?;
    let transaction = Transaction::begin(rig).await?;

    let body = json!({"calls": [downstream.call(Answer::Untouched)]});
    transaction
        .call_unlisted(&["1"; 15].join("."), "/relay", &[], &body)
        .await?;
    ensure!(
        downstream.take_requests().len() == 1,
        "the call below a number of 15 parts is not sent"
    );
    let call = transaction
        .call_unlisted(&["1"; 16].join("."), "/relay", &[], &body)
        .await?;
    let requests = downstream.take_requests();
    ensure!(requests.is_empty(), "the downstream service has got {requests:?}");
    let is_lost = call
        .reports
        .iter()
        .any(|report| matches!(report, Report::Replied { status: 0, .. }));
    ensure!(
        is_lost || call.has_reason(),
        "the reply reports no failure: {}",
        call.reply
    );
    Ok(())
}

pub(super) async fn plain_client(rig: &Rig) -> Result {
    let (id, downstream) = (random_id(), Downstream::start().await?);
    let mut plain = downstream.call(Answer::Untouched);
    plain["plain"] = json!(true);
    let mut transaction = Transaction::begin(rig).await?;
    transaction
        .call("/relay", &[(PATH, "seats")], &relay(&[plain], &id))
        .await?;
    let requests = downstream.take_requests();
    let is_clean =
        matches!(&requests[..], [request] if [&request.context, &request.call, &request.path] == [""; 3]);
    ensure!(is_clean, "the downstream service has got {requests:?}");
    transaction.decide(Abort).await?;
    rig.audit(&[&id], None).await
}
