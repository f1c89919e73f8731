//! The test service as an initiator.

use serde_json::{Value, json};

use crate::headers::Context;
use crate::rig::{Answer, Downstream, Rig};
use crate::transaction::{Outcome, TIMEOUT_MS, work};
use crate::{Result, http, random_id};

async fn post(rig: &Rig, path: &str, mut body: Value) -> Result<Outcome> {
    body["timeout_ms"] = json!(TIMEOUT_MS);
    Ok(Outcome(
        http::post(rig.service(), path, &[], &body).await?.json()?,
    ))
}

async fn initiate(rig: &Rig, body: Value) -> Result<Outcome> {
    post(rig, "/initiate", body).await
}

pub(super) async fn commit(rig: &Rig) -> Result {
    let (first, second, downstream) = (random_id(), random_id(), Downstream::start().await?);
    let untouched = downstream.call(Answer::Untouched);
    let calls = [
        &untouched,
        &rig.work_call("insert", &first),
        &rig.work_call("insert", &second),
        &untouched,
    ];
    initiate(rig, json!({"calls": calls})).await?.expect_commit()?;
    let requests = downstream.take_requests();
    let numbers: Vec<_> = requests.iter().map(|request| &request.call).collect();
    ensure!(
        numbers == ["1", "4"],
        "the first and the fourth call have the numbers {numbers:?}"
    );
    for request in &requests {
        let is_timely =
            (TIMEOUT_MS / 2..=TIMEOUT_MS).contains(&Context::parse(&request.context)?.remaining_ms);
        ensure!(
            is_timely,
            "under a timeout of {TIMEOUT_MS} ms a call has the context {}",
            request.context
        );
    }
    rig.audit(&[&first, &second], Some(1)).await
}

pub(super) async fn own_work(rig: &Rig) -> Result {
    for (how, outcome, n) in [
        ("insert", "committed", Some(1)),
        ("fail", "aborted", None),
        ("commit", "aborted", None),
    ] {
        let (called, own) = (random_id(), random_id());
        let body = json!({"calls": [rig.work_call("insert", &called)], "work": work(how, &own)});
        initiate(rig, body)
            .await?
            .expect("outcome", outcome)
            .map_err(|error| format!("with the work `{how}`, {error}"))?;
        rig.audit(&[&called, &own], n).await?;
    }
    Ok(())
}

pub(super) async fn key(rig: &Rig) -> Result {
    let (key, first, second) = (random_id(), random_id(), random_id());
    for id in [&first, &second] {
        let body = json!({"key": key, "calls": [rig.work_call("insert", id)], "result": {"order": id}});
        initiate(rig, body)
            .await?
            .expect_commit()?
            .expect("result", json!({"order": first}))?;
    }
    rig.audit(&[&first], Some(1)).await?;
    rig.expect_row(&second, None).await
}

pub(super) async fn retry(rig: &Rig) -> Result {
    let (id, downstream) = (random_id(), Downstream::start().await?);
    rig.database.insert(&id).await?;
    let calls = [rig.work_call("add", &id), downstream.call(Answer::BusyOnce)];
    initiate(rig, json!({"key": random_id(), "calls": calls}))
        .await?
        .expect_commit()?;
    rig.audit(&[&id], Some(2)).await
}

pub(super) async fn refuse(rig: &Rig) -> Result {
    let (id, refusal) = (random_id(), json!({"sold_out": "lamp; 100%, für Ann"}));
    let repeated = json!({"key": random_id(), "calls": [rig.work_call("insert", &id)]});
    let mut refusing = repeated.clone();
    refusing["refuse"] = refusal.clone();
    for body in [refusing, repeated] {
        initiate(rig, body)
            .await?
            .expect_abort()?
            .expect("cause", "refused")?
            .expect("refusal", refusal.clone())?;
        rig.audit(&[&id], None).await?;
    }
    Ok(())
}

pub(super) async fn refusal(rig: &Rig) -> Result {
    let (first, second) = (random_id(), random_id());
    let calls = [rig.work_call("insert", &first), rig.work_call("refuse", &second)];
    let outcome = initiate(rig, json!({"key": random_id(), "calls": calls})).await?;
    outcome
        .expect_abort()?
        .expect("cause", "refused")?
        .expect("refusal", json!({"missing": 3}))?;
    rig.audit(&[&first, &second], None).await
}

pub(super) async fn throw(rig: &Rig) -> Result {
    let (called, own) = (random_id(), random_id());
    let body =
        json!({"calls": [rig.work_call("insert", &called)], "work": work("insert", &own), "throw": true});
    initiate(rig, body).await?.expect_abort()?;
    rig.audit(&[&called, &own], None).await
}

pub(super) async fn ignored_errors(rig: &Rig) -> Result {
    let (failed, downstream) = (random_id(), Downstream::start().await?);
    let faults = [
        (rig.work_call("fail-after", &failed), "failed"),
        (downstream.call(Answer::Nothing), "work_lost"),
        (downstream.call(Answer::Bare), "failed"),
    ];
    for (fault, cause) in faults {
        let id = random_id();
        let outcome = initiate(rig, json!({"calls": [fault, rig.work_call("insert", &id)]})).await?;
        let check = outcome
            .expect_abort()
            .and_then(|outcome| outcome.expect("cause", cause));
        check.map_err(|error| format!("after a call of {}, {error}", fault["url"]))?;
        rig.audit(&[&id, &failed], None).await?;
    }
    Ok(())
}

/// Returns branches for which an agent votes Yes.
fn accepted(rig: &Rig) -> Value {
    json!({&rig.other_participant: {"claim": []}})
}

fn not_understood(rig: &Rig) -> Value {
    json!({&rig.other_participant: {"nonsense": 1}})
}

pub(super) async fn branches(rig: &Rig) -> Result {
    let (committed, aborted) = (random_id(), random_id());
    let body = |id, branches| json!({"calls": [rig.work_call("insert", id)], "branches": branches});
    initiate(rig, body(&committed, accepted(rig)))
        .await?
        .expect_commit()?;
    initiate(rig, body(&aborted, not_understood(rig)))
        .await?
        .expect_abort()?
        .expect("cause", "not_understood")?;
    rig.audit(&[&committed], Some(1)).await?;
    rig.expect_row(&aborted, None).await
}

pub(super) async fn submit(rig: &Rig) -> Result {
    let submit =
        async |key: &str, branches| post(rig, "/submit", json!({"key": key, "branches": branches})).await;
    let key = random_id();
    for _ in 0..2 {
        submit(&key, accepted(rig)).await?.expect_commit()?;
    }
    let lookup = http::get(rig.node(), &format!("/v1/transactions?key={key}"))
        .await?
        .json()?;
    ensure!(
        lookup["outcome"] == "committed",
        "the node knows the key as {lookup}"
    );
    submit(&random_id(), not_understood(rig))
        .await?
        .expect_abort()?
        .expect("cause", "not_understood")?;
    submit(&random_id(), json!({"nobody": {}}))
        .await?
        .expect("outcome", "error")?;
    Ok(())
}
