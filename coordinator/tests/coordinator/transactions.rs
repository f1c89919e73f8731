//! How operators list, diagnose and end waiting transactions.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use unanimo_coordinator::{ClusterCondition, ClusterOperator, Operator, TransactionQuery};
use unanimo_core::{AbortReason, Decision, TransactionId, Vote};
use unanimo_harness::{eventually, wait_until};
use unanimo_proto::v1::branch_status::State;
use unanimo_proto::v1::inquiry_answer::Answer;
use unanimo_proto::v1::lock_holder::Holder;
use unanimo_proto::{ErrorReason, Outcome, v1};

use crate::cluster::{
    TestCluster, TestParticipant, new_transaction, no, submit_request, submit_until_decided,
};
use crate::cluster_status::serve_page;
use crate::inquiry::{inquire_one, inquiry};

fn operator(cluster: &TestCluster, index: usize) -> ClusterOperator {
    ClusterOperator::of(vec![cluster.address(index)])
}

/// The branch of a participant that executes its operation.
fn executing(waits_for: &[TransactionId]) -> v1::BranchStatus {
    let holders = waits_for.iter().map(|transaction| v1::LockHolder {
        holder: Some(Holder::Transaction(transaction.to_string())),
    });
    v1::BranchStatus {
        state: State::Executing.into(),
        since_ms: 7000,
        lock_holders: holders.collect(),
        last_error: String::new(),
    }
}

/// The transactions that this participant has not finished.
async fn open_at(operator: &ClusterOperator, participant: &str) -> Option<Vec<Value>> {
    let query = TransactionQuery {
        participant: Some(participant.to_owned()),
        older_than: Duration::ZERO,
        limit: 10,
    };
    let list = operator.transactions(&query).await.ok()?.json();
    Some(
        list.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect(),
    )
}

/// Waits until listing at most `limit` transactions yields this exit code.
async fn until_listed(operator: &ClusterOperator, limit: usize, exit_code: u8) {
    let query = TransactionQuery {
        participant: None,
        older_than: Duration::ZERO,
        limit,
    };
    eventually("the exit code", async || {
        let list = operator.transactions(&query).await.ok()?;
        (list.exit_code() == exit_code).then_some(())
    })
    .await;
}

/// Waits until `unanimo why` reports this cause for the transaction, and returns the explanation as JSON.
async fn until_cause(operator: &ClusterOperator, transaction: TransactionId, cause: &str) -> Value {
    eventually(cause, async || {
        let explanation = operator.why(transaction).await.ok()?;
        let object: Value = serde_json::from_str(&explanation.json()).unwrap();
        let text = explanation.text();
        assert!(text.contains(object["remedy"].as_str().unwrap()), "{text}");
        (object["cause"] == cause).then_some(object)
    })
    .await
}

async fn until_audited(cluster: &TestCluster, command: &str) {
    eventually(command, async || {
        let node = Operator::of(&cluster.address(cluster.leader().await)).unwrap();
        let trail = node.audit_trail(false).await.ok()?;
        trail.contains(command).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_vote_is_reported_and_an_operator_may_abort() {
    let cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.vote = None);
    let (t, later) = (new_transaction(), new_transaction());
    let leader = cluster.leader().await;
    let client = cluster.coordinator(leader).await;
    let submitted = submit_until_decided(&client, submit_request(t, &[(&a, "x"), (&b, "y")]));
    // The operator finds the leader through any node.
    let operator = operator(&cluster, (leader + 1) % 3);
    let known = eventually("the vote of a", async || {
        let known = open_at(&operator, "b").await?.into_iter().next()?;
        (known["members"][0]["state"] == "voted_yes").then_some(known)
    })
    .await;
    assert_eq!(known["transaction"], t.to_string());
    assert_eq!(known["state"], "voting");
    assert_eq!(known["waits_for"], json!(["b"]));
    let slow = until_cause(&operator, t, "slow_participant").await;
    let text = slow["explanation"].as_str().unwrap();
    assert!(text.starts_with("b has not answered for "), "{text}");
    b.change(|b| b.branch = Some(executing(&[])));
    eventually("b's branch status in the explanation", async || {
        let slow = until_cause(&operator, t, "slow_participant").await;
        let text = slow["explanation"].as_str().unwrap();
        text.starts_with("b has been executing its operation for 7s")
            .then_some(())
    })
    .await;

    a.change(|a| (a.vote, a.branch) = (None, Some(executing(&[t]))));
    let waiting = submit_until_decided(&client, submit_request(later, &[(&a, "x")]));
    let blocked = until_cause(&operator, later, "lock_held").await;
    let remedy = blocked["remedy"].as_str().unwrap();
    assert!(remedy.contains(&t.to_string()), "{remedy}");
    b.change(|b| b.branch = Some(executing(&[later])));
    for transaction in [t, later] {
        let deadlock = until_cause(&operator, transaction, "deadlock").await;
        let remedy = deadlock["remedy"].as_str().unwrap();
        assert!(remedy.contains(&format!("`unanimo abort {later} ")), "{remedy}");
    }

    eventually("the abort", async || {
        operator.abort(t, "b is stuck".to_owned()).await.ok()
    })
    .await;
    let outcome = submitted.await.unwrap().outcome;
    let outcome = Outcome::try_from(outcome).unwrap().0;
    assert_eq!(outcome, Decision::Abort(AbortReason::Requested));
    until_audited(
        &cluster,
        &format!("AbortVoting transaction={t} reason=b is stuck"),
    )
    .await;

    a.change(|a| a.vote = Some(Vote::Yes));
    waiting.await.unwrap();
    let cases = [
        (later, "it is committed"),
        (new_transaction(), "neither decided nor active"),
    ];
    for (transaction, refusal) in cases {
        let refused = operator.abort(transaction, "too late".to_owned()).await;
        let refused = refused.unwrap_err().to_string();
        assert!(refused.contains(refusal), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn why_distinguishes_a_participant_that_is_down_from_one_with_errors() {
    let cluster = TestCluster::start(1).await;
    let down = TestParticipant::down(&cluster, "down").await;
    let failing = TestParticipant::start(&cluster, "failing").await;
    failing.change(|failing| failing.refuses = Some(ErrorReason::Overloaded));
    let operator = operator(&cluster, 0);
    let cases = [
        (&down, "participant_unavailable", "Connection refused"),
        (&failing, "participant_errors", "scripted refusal"),
    ];
    for (participant, cause, error) in cases {
        let t = new_transaction();
        let branches = [(participant, "x")];
        let asking = async {
            let explanation = until_cause(&operator, t, cause).await;
            let text = explanation["explanation"].as_str().unwrap();
            assert!(text.contains(error), "{text}");
            eventually("the abort", async || {
                operator.abort(t, "it stays away".to_owned()).await.ok()
            })
            .await;
        };
        let (decision, ()) = tokio::join!(cluster.submit_at(0, t, &branches), asking);
        assert!(!decision.unwrap().is_commit());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_branch_that_waits_for_an_operator_is_named_and_settled() {
    let cluster = TestCluster::start(1).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.sets_aside = true);
    let t = new_transaction();
    let decision = cluster.submit_at(0, t, &[(&a, "x"), (&b, "y")]).await;
    assert_eq!(decision.unwrap(), Decision::Commit);
    let operator = operator(&cluster, 0);
    eventually("the acknowledgement of a", async || {
        let stuck = until_cause(&operator, t, "branch_set_aside").await;
        (stuck["known"]["waits_for"] == json!(["b"])).then_some(())
    })
    .await;
    let settle = async |participant: &str| {
        let reason = "rows restored".to_owned();
        operator.settle(t, participant.to_owned(), reason).await
    };
    let refused = settle("c").await.unwrap_err().to_string();
    assert!(refused.contains("is not a member"), "{refused}");
    eventually("the end of the branch", async || settle("b").await.ok()).await;
    until_cause(&operator, t, "ended").await;
    assert_eq!(open_at(&operator, "b").await, Some(Vec::new()));
    until_audited(
        &cluster,
        &format!("SettleBranch transaction={t} participant=b reason=rows restored"),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_settles_an_undelivered_abort_but_not_a_commit() {
    let cluster = TestCluster::start(1).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let gone = TestParticipant::down(&cluster, "gone").await;
    let (operator, reason) = (operator(&cluster, 0), || "it is gone".to_owned());
    let aborted = new_transaction();
    let aborting = eventually("the abort", async || operator.abort(aborted, reason()).await.ok());
    let branches = [(&a, "x"), (&gone, "y")];
    let (decision, _) = tokio::join!(cluster.submit_at(0, aborted, &branches), aborting);
    assert!(!decision.unwrap().is_commit());
    let waits = until_cause(&operator, aborted, "participant_unavailable").await;
    let remedy = waits["remedy"].as_str().unwrap();
    let command = format!("`unanimo settle {aborted} --participant gone ");
    assert!(remedy.contains(&command), "{remedy}");
    eventually("the end of the delivery", async || {
        let settled = operator.settle(aborted, "gone".to_owned(), reason());
        settled.await.ok()
    })
    .await;
    until_cause(&operator, aborted, "ended").await;
    eventually("the end of the delivery task", async || {
        let status = cluster.poll_status(0).await?;
        (status.completing == 0).then_some(())
    })
    .await;

    a.change(|a| a.acknowledges = false);
    let committed = new_transaction();
    let decision = cluster.submit_at(0, committed, &[(&a, "x")]).await;
    assert_eq!(decision.unwrap(), Decision::Commit);
    let refused = operator.settle(committed, "a".to_owned(), reason()).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("ends the delivery of a commit"), "{refused}");
    let known = open_at(&operator, "a").await.unwrap();
    assert_eq!(known[0]["transaction"], committed.to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_that_overtakes_its_request_ends_the_voting_and_can_be_settled() {
    let mut cluster = TestCluster::start_with_rare_elections().await;
    let gone = TestParticipant::down(&cluster, "gone").await;
    let voting_timeout = Duration::from_secs(30);
    // Retried, because a stalled disk can cost the leader its term.
    let (operator, transaction) = eventually("an abort that overtakes its request", async || {
        let leader = cluster.leader().await;
        let (operator, mut client) = (operator(&cluster, leader), cluster.coordinator(leader).await);
        // Without its followers the leader cannot record the abort before the request has started.
        let followers = || (0..3).filter(move |node| *node != leader);
        for follower in followers() {
            cluster.stop_node(follower).await;
        }
        let (transaction, began) = (new_transaction(), Instant::now());
        let logged = cluster.status(leader).await.last_log_index;
        let (mut aborting, mut submitting) = (client.clone(), client.clone());
        let abort = v1::AbortTransactionRequest {
            cluster: "test".to_owned(),
            transaction: transaction.to_string(),
            ..Default::default()
        };
        let abort = tokio::spawn(async move { aborting.abort(abort).await });
        wait_until("the abort's proposal", async || {
            abort.is_finished() || cluster.status(leader).await.last_log_index > logged
        })
        .await;
        let submit = v1::SubmitRequest {
            voting_timeout_ms: voting_timeout.as_millis().try_into().unwrap(),
            ..submit_request(transaction, &[(&gone, "x")])
        };
        let submit = tokio::spawn(async move { submitting.submit(submit).await });
        wait_until("the request's start", async || {
            submit.is_finished() || cluster.status(leader).await.in_flight > 0
        })
        .await;
        followers().for_each(|follower| cluster.start_node(follower));
        abort.await.unwrap().ok()?;
        submit.await.unwrap().ok()?;
        let is_before_deadline = began.elapsed() < voting_timeout;
        // If the abort had arrived second, it would record the request's hash, and this different request
        // would be refused.
        let other = client.submit(submit_request(transaction, &[(&gone, "y")]));
        other.await.ok()?;
        is_before_deadline.then_some((operator, transaction))
    })
    .await;
    until_cause(&operator, transaction, "participant_unavailable").await;
    eventually("the end of the delivery", async || {
        let settled = operator.settle(transaction, "gone".to_owned(), "it is gone".to_owned());
        settled.await.ok()
    })
    .await;
    until_cause(&operator, transaction, "ended").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_names_only_the_members_that_have_not_acknowledged() {
    let cluster = TestCluster::start(1).await;
    let (a, away) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "away").await,
    );
    away.change(|away| away.acknowledges = false);
    let t = new_transaction();
    let decision = cluster.submit_at(0, t, &[(&a, "x"), (&away, "y")]).await;
    assert_eq!(decision.unwrap(), Decision::Commit);
    let operator = operator(&cluster, 0);
    eventually("the acknowledgement of a", async || {
        let known = open_at(&operator, "away").await?.into_iter().next()?;
        assert_eq!(known["transaction"], t.to_string());
        let is_open_at_a = !open_at(&operator, "a").await?.is_empty();
        (known["waits_for"] == json!(["away"]) && !is_open_at_a).then_some(())
    })
    .await;
    eventually("the acknowledgement in the list of decisions", async || {
        let decided = operator.decided_transactions(None, None, 10).await.ok()?.json();
        let decided: Value = serde_json::from_str(&decided).unwrap();
        (decided["waits_for"] == json!(["away"])).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_acknowledged_is_removed_while_another_is_unreachable() {
    let mut cluster = TestCluster::start(3).await;
    let (gone, away) = (
        TestParticipant::start(&cluster, "gone").await,
        TestParticipant::start(&cluster, "away").await,
    );
    away.change(|away| away.acknowledges = false);
    let (t, leader) = (new_transaction(), cluster.leader().await);
    let branches = [(&gone, "x"), (&away, "y")];
    let decision = cluster.submit_at(leader, t, &branches).await;
    assert_eq!(decision.unwrap(), Decision::Commit);
    let nodes = operator(&cluster, leader);
    let remove = async |participant: &str| {
        let leader = nodes.leader().await?;
        leader.remove_participant(participant.to_owned()).await
    };
    eventually("the refusal names the transaction", async || {
        let refused = remove("away").await.unwrap_err().to_string();
        refused.contains(&t.to_string()).then_some(())
    })
    .await;
    eventually("the removal", async || match remove("gone").await {
        Ok(()) => Some(()),
        // An earlier attempt, whose reply was lost, may have removed the participant.
        Err(error) => error.to_string().contains("is not registered").then_some(()),
    })
    .await;
    // The removed participant's acknowledgement must be recorded. Otherwise the next leader would redeliver
    // the decision to it, and the transaction would never end.
    let leader = cluster.leader().await;
    cluster.stop_node(leader).await;
    away.change(|away| away.acknowledges = true);
    let next = cluster.leader().await;
    until_cause(&operator(&cluster, next), t, "ended").await;
}

/// These commands require a reason, because the audit trail records it for later readers.
#[tokio::test]
async fn commands_that_decide_or_end_a_transaction_need_a_reason() {
    let cluster = TestCluster::start(1).await;
    let mut admin = cluster.admin(0).await;
    let refusals = [
        admin.abort_voting(v1::AbortVotingRequest::default()).await.err(),
        admin
            .settle_branch(v1::SettleBranchRequest::default())
            .await
            .err(),
        admin
            .resolve_transaction(v1::ResolveTransactionRequest::default())
            .await
            .err(),
    ];
    for refusal in refusals {
        let refusal = refusal.unwrap();
        assert!(refusal.message().contains("needs a reason"), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn participant_text_cannot_inject_terminal_escapes() {
    let cluster = TestCluster::start(1).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    a.change(|a| a.vote = Some(no("gone\n\u{1b}[2J")));
    b.change(|b| b.acknowledges = false);
    let (refused, open) = (new_transaction(), new_transaction());
    for (transaction, participant, commits) in [(refused, &a, false), (open, &b, true)] {
        let decision = cluster.submit_at(0, transaction, &[(participant, "x")]).await;
        assert_eq!(decision.unwrap().is_commit(), commits);
    }
    let (operator, reason) = (operator(&cluster, 0), || "tired".to_owned());
    let aborted = operator.abort(refused, reason()).await.unwrap();
    let explained = operator.why(refused).await.unwrap().text();
    assert!(
        explained.contains("\nreason       a voted No: gone  [2J\n"),
        "{explained}"
    );
    let settled = operator.settle(open, "b".to_owned(), reason()).await;
    let settled = settled.unwrap_err().to_string();
    for text in [aborted.trim_end(), settled.as_str()] {
        assert!(
            text.contains("[2J") && !text.contains(char::is_control),
            "{text:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn why_reports_the_leaders_state_through_a_follower() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    a.change(|a| a.sets_aside = true);
    let t = new_transaction();
    let decision = cluster.submit_at(0, t, &[(&a, "x")]).await;
    assert_eq!(decision.unwrap(), Decision::Commit);
    eventually("a leader other than the first node", async || {
        if cluster.leader().await != 0 {
            return Some(());
        }
        let first = Operator::of(&cluster.address(0)).unwrap();
        // The leader refuses while its successor's log is behind.
        drop(first.transfer_leader(2).await);
        None
    })
    .await;
    until_cause(&operator(&cluster, 0), t, "branch_set_aside").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_a_node_reports_its_local_state() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.acknowledges = false);
    let (t, undecided) = (new_transaction(), new_transaction());
    let branches = [(&a, "x"), (&b, "y")];
    let decision = cluster.submit_at(0, t, &branches).await;
    assert_eq!(decision.unwrap(), Decision::Commit);
    until_cause(&operator(&cluster, 0), t, "participant_unavailable").await;
    for (limit, exit_code) in [(10, 0), (0, 3)] {
        until_listed(&operator(&cluster, 0), limit, exit_code).await;
    }
    let left = cluster.leader().await;
    for index in (0..3).filter(|index| *index != left) {
        cluster.stop_node(index).await;
    }
    let operator = operator(&cluster, left);
    let status = eventually("the loss of the majority", async || {
        let status = operator.status().await.ok()?;
        (status.condition() == ClusterCondition::Unavailable).then_some(status)
    })
    .await;
    let object: Value = serde_json::from_str(&status.json()).unwrap();
    let nodes = object["nodes"].as_array().unwrap();
    let silent = nodes.iter().filter(|node| node["answers"] == false);
    assert_eq!((nodes.len(), silent.count()), (3, 2), "{object}");
    assert!(
        status.text().contains("1 of 3 voters answers,"),
        "{}",
        status.text()
    );

    // Without a leader, the list lacks the transactions that only a leader knows.
    let read_page = serve_page(vec![cluster.address(left)]).await;
    let data = eventually("the data of the page", async || read_page()).await;
    assert_eq!(data.get("stuck_count"), Some(&Value::Null), "{data}");

    let stuck = until_cause(&operator, t, "no_quorum").await;
    assert_eq!(stuck["known"]["decision"], "committed");
    // The node also lists transactions for which it has received an inquiry from a participant in doubt.
    let answer = inquire_one(&cluster, left, &a, inquiry(undecided, &branches)).await;
    assert!(matches!(answer, Answer::Undecided(_)), "{answer:?}");
    let known = open_at(&operator, "b").await.unwrap();
    let states: Vec<&Value> = known.iter().map(|known| &known["state"]).collect();
    assert_eq!(states, ["completing", "in_doubt"], "{known:?}");
    until_listed(&operator, 10, 3).await;
    let decided = operator.decided_transactions(None, None, 10).await;
    let decided = decided.unwrap().text();
    assert!(
        decided.contains(&t.to_string()) && decided.ends_with("no leader answers\n"),
        "{decided}"
    );
    let refused = operator.abort(undecided, "no quorum".to_owned()).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("the cluster has no leader"), "{refused}");
}
