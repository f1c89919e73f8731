//! The metrics of calls and transactions. Refused calls are counted by reason and have no other effect.
//!
//! Each test and its nodes run on one thread, which separates their metrics.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tonic::Status;
use unanimo_core::{Decision, Timestamp, TransactionId, Vote};
use unanimo_harness::{eventually, once};
use unanimo_proto::{ErrorReason, encode_names, reason_of, v1};

use crate::cluster::{
    ReceivedMessage, TestCluster, TestParticipant, new_transaction, no, record_metrics, request_hash,
    retry_if_slow, submit_request, submit_until_decided, until_known,
};

fn inquiry(transaction: TransactionId, members: &[&str]) -> v1::InquireRequest {
    v1::InquireRequest {
        cluster: "test".to_owned(),
        participant: "a".to_owned(),
        inquiries: vec![v1::Inquiry {
            transaction: transaction.to_string(),
            request_hash: vec![7; 32].into(),
            members: Some(encode_names(members.iter().copied())),
        }],
    }
}

async fn is_undecided(cluster: &TestCluster, index: usize, transaction: TransactionId) -> bool {
    let request = v1::GetOutcomeRequest {
        cluster: "test".to_owned(),
        transaction: transaction.to_string(),
        idempotency_key: String::new(),
        identity: String::new(),
    };
    let mut client = cluster.coordinator(index).await;
    let known = client.get_outcome(request).await.unwrap().into_inner().known;
    matches!(known, Some(v1::get_outcome_reply::Known::Undecided(_)))
}

#[tokio::test]
async fn an_inquiry_for_another_cluster_is_refused_and_counted_without_effect() {
    let metrics = record_metrics();
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let transaction = new_transaction();
    let mut client = cluster.coordinator(0).await;
    metrics.counter_deltas();
    let foreign = v1::InquireRequest {
        cluster: "other".to_owned(),
        ..inquiry(transaction, &["a"])
    };
    let error = client.inquire(foreign).await.unwrap_err();
    assert_eq!(reason_of(&error), Some(ErrorReason::WrongCluster), "{error}");
    assert_eq!(
        metrics.counter_deltas(),
        once(&["refusals_total{call=inquire,reason=WRONG_CLUSTER}"])
    );
    assert!(is_undecided(&cluster, 0, transaction).await);
    assert!(a.received().is_empty());
}

/// The reason why a leader refuses a call.
async fn until_refused<A>(mut call: impl AsyncFnMut() -> Result<A, Status>) -> ErrorReason {
    eventually("a refusal", async || {
        let reason = reason_of(&call().await.err()?)?;
        (reason != ErrorReason::NoLeader).then_some(reason)
    })
    .await
}

#[tokio::test]
async fn unknown_members_are_refused_and_counted_once_by_every_node() {
    let metrics = record_metrics();
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    for index in 0..3 {
        let transaction = new_transaction();
        let client = cluster.coordinator(index).await;
        metrics.counter_deltas();
        let mut submit = submit_request(transaction, &[(&a, "x")]);
        submit.branches.push(v1::Branch {
            participant: "ghost".to_owned(),
            operation: vec![].into(),
        });
        let reason = until_refused(async || client.clone().submit(submit.clone()).await).await;
        assert_eq!(reason, ErrorReason::UnknownParticipant);
        let commit = v1::CommitTransactionRequest {
            cluster: "test".to_owned(),
            transaction: transaction.to_string(),
            participants: vec!["a".to_owned(), "ghost".to_owned()],
            voting_timeout_ms: 0,
            ..Default::default()
        };
        let reason = until_refused(async || client.clone().commit(commit.clone()).await).await;
        assert_eq!(reason, ErrorReason::UnknownParticipant);
        // A participant may inquire only about its own transactions, and only if their other members are
        // registered.
        for (members, reason) in [(["b", "c"], "MALFORMED"), (["a", "ghost"], "UNKNOWN_PARTICIPANT")] {
            let question = inquiry(transaction, &members);
            let result = eventually("an answer", async || {
                let reply = client.clone().inquire(question.clone()).await.ok()?.into_inner();
                match reply.answers[0].answer.clone()? {
                    v1::inquiry_answer::Answer::Refused(refused) => Some(refused.reason),
                    _ => None,
                }
            });
            assert_eq!(result.await, reason);
        }
        let expected = [
            "refusals_total{call=submit,reason=UNKNOWN_PARTICIPANT}",
            "refusals_total{call=commit,reason=UNKNOWN_PARTICIPANT}",
            "refusals_total{call=inquire,reason=MALFORMED}",
            "refusals_total{call=inquire,reason=UNKNOWN_PARTICIPANT}",
        ];
        let mut deltas = metrics.counter_deltas();
        // On a busy machine leaders may change at any time.
        deltas.retain(|name, _| !name.contains("NO_LEADER") && !name.starts_with("leader_changes"));
        assert_eq!(
            deltas.remove("inquiries_total{answer=refused}"),
            Some(2),
            "{deltas:?}"
        );
        deltas.retain(|name, _| !name.starts_with("inquir"));
        assert_eq!(deltas, once(&expected), "at node {}", index + 1);
    }
    let leader = cluster.leader().await;
    assert_eq!(cluster.status(leader).await.in_flight, 0);
    assert!(a.received().is_empty());
}

#[tokio::test]
async fn a_vote_of_a_non_member_is_not_counted_as_a_vote() {
    let metrics = record_metrics();
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let b = TestParticipant::start(&cluster, "b").await;
    // Another participant replies at the address of `b`.
    b.change(|b| b.reply_name = Some("c".to_owned()));
    let transaction = new_transaction();
    let client = cluster.coordinator(0).await;
    metrics.counter_deltas();
    let request = submit_request(transaction, &[(&a, "x"), (&b, "y")]);
    let submitted = submit_until_decided(&client, request);
    eventually("the reply is ignored", async || {
        let deltas = metrics.counter_deltas();
        let expected = "replies_refused_total{reason=wrong_sender,reply=vote}";
        assert!(deltas.keys().all(|name| name == expected), "{deltas:?}");
        (!deltas.is_empty()).then_some(())
    })
    .await;
    assert!(is_undecided(&cluster, 0, transaction).await);
    b.change(|b| b.reply_name = None);
    submitted.await.unwrap();
    b.until_received(&ReceivedMessage::Commit {
        transaction: transaction.to_string(),
    })
    .await;
}

#[tokio::test]
async fn an_acknowledgement_from_a_non_member_is_ignored() {
    let metrics = record_metrics();
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    a.change(|a| a.acknowledges = false);
    cluster
        .submit_at(0, new_transaction(), &[(&a, "x")])
        .await
        .unwrap();
    a.change(|a| {
        a.acknowledges = true;
        a.reply_name = Some("c".to_owned());
    });
    eventually("the reply is ignored", async || {
        let name = "replies_refused_total{reason=wrong_sender,reply=acknowledgement}";
        metrics.counter_deltas().contains_key(name).then_some(())
    })
    .await;
    assert_eq!(cluster.status(0).await.completing, 1);
    a.change(|a| a.reply_name = None);
    eventually("the decision is acknowledged", async || {
        cluster
            .poll_status(0)
            .await
            .filter(|status| status.completing == 0)
    })
    .await;
}

#[tokio::test]
async fn a_yes_of_another_generation_is_not_counted_as_a_vote() {
    let metrics = record_metrics();
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    a.change(|a| a.generation = 2);
    let transaction = new_transaction();
    let client = cluster.coordinator(0).await;
    metrics.counter_deltas();
    let request = submit_request(transaction, &[(&a, "x")]);
    let submitted = submit_until_decided(&client, request);
    eventually("the reply is ignored", async || {
        let name = "replies_refused_total{reason=other_generation,reply=vote}";
        metrics.counter_deltas().contains_key(name).then_some(())
    })
    .await;
    assert!(is_undecided(&cluster, 0, transaction).await);
    a.change(|a| a.generation = 1);
    submitted.await.unwrap();
}

#[tokio::test]
async fn begins_beyond_the_rate_limit_are_counted_and_start_nothing() {
    let metrics = record_metrics();
    let cluster = TestCluster::start_with(1, "[limits]\nbegins_per_second = 1\n").await;
    let mut client = cluster.coordinator(0).await;
    metrics.counter_deltas();
    let mut refused = 0;
    for _ in 0..50 {
        let begin = v1::BeginRequest {
            spare_ids: 0,
            cluster: "test".to_owned(),
        };
        if let Err(error) = client.begin(begin).await {
            assert_eq!(reason_of(&error), Some(ErrorReason::Overloaded), "{error}");
            refused += 1;
        }
    }
    assert!(refused > 0, "no call is refused");
    let deltas = metrics.counter_deltas();
    assert_eq!(deltas["refusals_total{call=begin,reason=OVERLOADED}"], refused);
    assert_eq!(deltas.len(), 1, "{deltas:?}");
    assert_eq!(cluster.status(0).await.in_flight, 0);
}

#[tokio::test]
async fn expired_and_premature_ids_and_overload_are_counted_by_reason() {
    let metrics = record_metrics();
    let cluster = TestCluster::start_with(1, "[limits]\nin_flight = 1\n").await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    eventually("cluster time has started", async || {
        cluster
            .poll_status(0)
            .await
            .filter(|status| status.cluster_time_unix_ms > 0)
    })
    .await;
    let ahead = new_transaction().timestamp().after(Duration::from_secs(86_400));
    let cases = [
        (TransactionId::new(Timestamp::from_unix_ms(1), 1), "EXPIRED"),
        (TransactionId::new(ahead, 1), "PREMATURE"),
    ];
    metrics.counter_deltas();
    for (transaction, reason) in cases {
        let error = cluster.submit_at(0, transaction, &[(&b, "")]).await.unwrap_err();
        assert_eq!(reason_of(&error).unwrap().as_str(), reason, "{error}");
        let name = format!("refusals_total{{call=submit,reason={reason}}}");
        assert_eq!(metrics.counter_deltas(), once(&[&name]));
    }
    // A transaction in flight takes the only slot.
    a.change(|a| a.vote = None);
    let held = new_transaction();
    let client = cluster.coordinator(0).await;
    let first = submit_until_decided(&client, submit_request(held, &[(&a, "")]));
    a.until_received(&ReceivedMessage::Prepare {
        transaction: held.to_string(),
        operation: Some(String::new()),
    })
    .await;
    // This request also uses `a`, because once the vote of `a` is overdue, a transaction without `a` would be
    // admitted despite the limit.
    let refused = new_transaction();
    let error = cluster.submit_at(0, refused, &[(&a, "")]).await.unwrap_err();
    assert_eq!(reason_of(&error), Some(ErrorReason::Overloaded));
    assert_eq!(
        metrics.counter_deltas(),
        once(&["refusals_total{call=submit,reason=OVERLOADED}"])
    );
    eventually("the gauges show the transaction", async || {
        let now = metrics.gauges();
        (now["in_flight{}"] == 1.0 && now["is_leader{}"] == 1.0).then_some(())
    })
    .await;
    assert!(b.received().is_empty());
    let prepare = ReceivedMessage::prepare(refused, Some(""));
    assert!(!a.received().contains(&prepare));
    a.change(|a| a.vote = Some(Vote::Yes));
    first.await.unwrap();
}

#[tokio::test]
async fn transactions_are_counted_by_outcome_and_abort_reason() {
    let metrics = record_metrics();
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let mut client = cluster.coordinator(0).await;
    // The scenario is repeated after a disk stall, because a call then ends with an unknown outcome, and the
    // metrics do not count its retry.
    let (times, deltas) = retry_if_slow(Duration::from_secs(4), async || {
        let begun = Instant::now();
        let submit = async |transaction, vote| {
            a.change(|a| a.vote = Some(vote));
            let submitted = cluster.submit_at(0, transaction, &[(&a, "x")]).await;
            submitted.unwrap();
        };
        metrics.counter_deltas();
        let committed = new_transaction();
        submit(committed, Vote::Yes).await;
        let times = metrics.histograms();
        submit(committed, Vote::Yes).await;
        let retried = metrics.counter_deltas();
        submit(new_transaction(), Vote::Yes).await;
        let committed = metrics.counter_deltas();
        submit(new_transaction(), no("out of stock")).await;
        let refused = metrics.counter_deltas();
        let abort = v1::AbortTransactionRequest {
            cluster: "test".to_owned(),
            transaction: new_transaction().to_string(),
            participants: vec!["a".to_owned()],
            attempt: Default::default(),
            idempotency_key: String::new(),
            identity: String::new(),
        };
        let aborted = until_known(async || client.abort(abort.clone()).await).await;
        aborted.unwrap();
        let deltas = [retried, committed, refused, metrics.counter_deltas()];
        (begun.elapsed(), (times, deltas))
    })
    .await;
    assert_eq!(times["decision_seconds{outcome=committed}"].len(), 1);
    assert_eq!(times["decision_seconds{outcome=aborted}"].len(), 0);
    assert_eq!(times["participant_vote_seconds{}"].len(), 1);
    let expected = [
        // A retry is not counted.
        once(&[]),
        once(&["transactions_total{cause=none,outcome=committed,reason=none}"]),
        once(&[
            "transactions_total{cause=refused,outcome=aborted,reason=voted_no}",
            "participant_aborts_total{cause=refused}",
        ]),
        once(&["transactions_total{cause=requested,outcome=aborted,reason=requested}"]),
    ];
    assert_eq!(deltas, expected);
}

#[tokio::test]
async fn adoptions_and_answers_to_inquiries_are_counted() {
    let metrics = record_metrics();
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    a.change(|a| a.vote_again = None);
    let transaction = new_transaction();
    let mut question = inquiry(transaction, &["a"]);
    question.inquiries[0].request_hash = request_hash(&[(&a, "x")]).as_bytes().to_vec().into();
    let mut client = cluster.coordinator(0).await;
    metrics.counter_deltas();
    client.inquire(question.clone()).await.unwrap();
    let expected = [
        "adopted_total{}",
        "inquiries_total{answer=undecided}",
        "inquiry_calls_total{}",
    ];
    assert_eq!(metrics.counter_deltas(), once(&expected));
    // A second inquiry while the transaction runs does not adopt it again.
    client.inquire(question.clone()).await.unwrap();
    assert_eq!(metrics.counter_deltas(), once(&expected[1..]));
    a.change(|a| a.vote_again = Some(Vote::Yes));
    a.until_received(&ReceivedMessage::Commit {
        transaction: transaction.to_string(),
    })
    .await;
    metrics.counter_deltas();
    client.inquire(question).await.unwrap();
    let expected = ["inquiries_total{answer=committed}", "inquiry_calls_total{}"];
    assert_eq!(metrics.counter_deltas(), once(&expected));
    assert_eq!(
        cluster.submit_at(0, transaction, &[(&a, "x")]).await.unwrap(),
        Decision::Commit
    );
}

#[tokio::test]
async fn the_gauges_show_which_participant_keeps_transactions_waiting_and_for_how_long() {
    let metrics = record_metrics();
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let until = async |gauge: &str, minimum: f64| {
        eventually(gauge, async || {
            let now = metrics.gauges();
            now.get(gauge)
                .is_some_and(|value| *value >= minimum)
                .then_some(())
        })
        .await;
    };
    a.change(|a| a.vote = None);
    let client = cluster.coordinator(0).await;
    let request = submit_request(new_transaction(), &[(&a, "x")]);
    let submitted = submit_until_decided(&client, request);
    until("participant_overdue_votes{}", 1.0).await;
    until("oldest_in_flight_seconds{}", 2.0).await;
    a.change(|a| {
        a.vote = Some(Vote::Yes);
        a.acknowledges = false;
    });
    submitted.await.unwrap();
    until("participant_waiting_decisions{}", 1.0).await;
    until("oldest_completing_seconds{}", 2.0).await;
}

#[tokio::test]
async fn a_gauge_shows_that_cluster_time_has_stalled() {
    let metrics = record_metrics();
    let cluster = TestCluster::start_with(1, "[retention]\nwindow_seconds = 10\n").await;
    let until = async |what: &str, holds: fn(f64) -> bool| {
        eventually(what, async || {
            let still = *metrics.gauges().get("cluster_time_still_seconds{}")?;
            holds(still).then_some(())
        })
        .await;
    };
    eventually("a cluster time", async || {
        let status = cluster.poll_status(0).await?;
        (status.cluster_time_unix_ms > 0).then_some(())
    })
    .await;
    cluster.clock(0).shift(-3_600_000);
    until("cluster time stalls", |still| still > 5.0).await;
    cluster.clock(0).shift(0);
    until("cluster time advances again", |still| still < 3.0).await;
}

#[tokio::test]
async fn a_leader_without_a_majority_shows_that_it_knows_no_leader() {
    let metrics = record_metrics();
    let mut cluster = TestCluster::start(3).await;
    let leader = cluster.leader().await;
    for index in (0..3).filter(|index| *index != leader) {
        cluster.stop_node(index).await;
    }
    // Discards the values of the stopped nodes.
    metrics.gauges();
    eventually("the gauges show no leader", async || {
        let now = metrics.gauges();
        let is_updated = now["term{}"] > 0.0;
        (is_updated && now["is_leader{}"] == 0.0 && now["leader_known{}"] == 0.0).then_some(())
    })
    .await;
}

/// Checks the highest value in a panel of the dashboard after ten minutes. `series` has samples for each
/// minute, in promtool's notation.
fn check_panel(title: &str, series: &[(&str, &str)], expected: u32) {
    let dashboard = include_str!("../../../deploy/monitoring/dashboard.json");
    let dashboard: Value = serde_json::from_str(dashboard).unwrap();
    let mut panels = dashboard["panels"].as_array().unwrap().iter();
    let panel = panels.find(|panel| panel["title"] == title).unwrap();
    let expression = format!("max({})", panel["targets"][0]["expr"].as_str().unwrap());
    let input: Vec<Value> = series
        .iter()
        .map(|(series, values)| json!({"series": series, "values": values}))
        .collect();
    let samples = json!([{"labels": "{}", "value": expected}]);
    let check = json!({"expr": expression, "eval_time": "10m", "exp_samples": samples});
    let cases = json!({"tests": [{"interval": "1m", "input_series": input, "promql_expr_test": [check]}]});
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("cases.json");
    std::fs::write(&file, cases.to_string()).unwrap();
    let tested = Command::new("promtool")
        .args(["test", "rules"])
        .arg(file)
        .output();
    let tested = tested.unwrap();
    assert!(tested.status.success(), "{title}: {tested:?}");
}

#[test]
fn the_dashboard_shows_a_cluster_without_a_leader() {
    let a = "unanimo_coordinator_is_leader{cluster='a'}";
    let b = "unanimo_coordinator_is_leader{cluster='b'}";
    check_panel("Leaders", &[(a, "1x10"), (b, "1x10")], 1);
    check_panel("Leaders", &[(a, "1x10"), (b, "0+0x10")], 0);
    // The query must return 0 for a stale series, because Grafana would otherwise show the last value in its
    // time range.
    check_panel("Leaders", &[(a, "1x5 stale")], 0);
}

#[test]
fn the_dashboard_counts_a_branch_once_although_every_process_has_adopted_it() {
    for (title, metric) in [
        ("Stuck branches", "stuck_branches"),
        ("Branches in doubt", "in_doubt"),
    ] {
        let [a, b] = ["a", "b"].map(|process| {
            format!("unanimo_participant_{metric}{{participant='stock',instance='{process}'}}")
        });
        check_panel(title, &[(a.as_str(), "1x10"), (b.as_str(), "1x10")], 1);
    }
}
