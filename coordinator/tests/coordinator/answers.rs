//! What a transaction under a key answers, through the real client: results, refusals and failures, and the
//! attempts that lead to them (R12).

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use unanimo_client::{Client, Committed, Failure, KeyStatus, Outcome, Standing, SubmitError, Transaction};
use unanimo_core::{Cause, Decision, Operation, Output, Reason, TransactionId, Vote};
use unanimo_harness::eventually;
use unanimo_proto::{ErrorReason, reason_of, v1};

use crate::cluster::{
    ReceivedMessage, TIMEOUT, TestCluster, TestParticipant, new_transaction, submit_request, until_known,
};

/// A cluster with the participants `wallet` and `ledger`.
struct Payments {
    cluster: TestCluster,
    client: Client,
    wallet: TestParticipant,
    ledger: TestParticipant,
}

impl Payments {
    async fn start(nodes: usize) -> Self {
        let cluster = TestCluster::start(nodes).await;
        let addresses = (0..nodes).map(|index| cluster.address(index));
        Self {
            client: Client::connect(cluster.config(0).cluster, addresses).unwrap(),
            wallet: TestParticipant::start(&cluster, "wallet").await,
            ledger: TestParticipant::start(&cluster, "ledger").await,
            cluster,
        }
    }

    fn pay(&self, key: &str, cents: i64) -> Transaction {
        let transaction = self.client.transaction(key).timeout(TIMEOUT);
        transaction
            .call("wallet", "debit", cents)
            .call("ledger", "credit", cents)
    }

    async fn look_up(&self, key: &str) -> KeyStatus {
        self.client.look_up(key, TIMEOUT).await.unwrap()
    }

    /// An attempt at the wallet alone, as a client in another language sends it.
    fn attempt(&self, key: &str, after: Option<TransactionId>) -> v1::SubmitRequest {
        v1::SubmitRequest {
            idempotency_key: key.to_owned(),
            attempt: Some(v1::Attempt {
                after: after.map_or(String::new(), Into::into),
                ..Default::default()
            }),
            ..submit_request(new_transaction(), &[(&self.wallet, "x")])
        }
    }

    /// The transaction that answers a request.
    async fn send(&self, request: &v1::SubmitRequest) -> Result<TransactionId, tonic::Status> {
        let submit = async || self.cluster.coordinator(0).await.submit(request.clone()).await;
        Ok(until_known(submit)
            .await?
            .into_inner()
            .transaction
            .parse()
            .unwrap())
    }
}

fn votes(participant: &TestParticipant, vote: impl Into<Vote>) {
    let vote = Some(vote.into());
    participant.change(|behaviour| (behaviour.vote, behaviour.vote_again) = (vote.clone(), vote));
}

fn attempts_at(participant: &TestParticipant) -> usize {
    let prepares = participant
        .received()
        .into_iter()
        .filter_map(|message| match message {
            ReceivedMessage::Prepare { transaction, .. } => Some(transaction),
            ReceivedMessage::Commit { .. } | ReceivedMessage::Abort { .. } => None,
        });
    prepares.collect::<BTreeSet<_>>().len()
}

async fn committed(transaction: Transaction) -> Committed {
    match transaction.run().await.unwrap() {
        Outcome::Committed(done) => done,
        other => panic!("{other}"),
    }
}

async fn failed(transaction: Transaction) -> Failure {
    match transaction.run().await.unwrap() {
        Outcome::Failed(failure) => failure,
        other => panic!("{other}"),
    }
}

fn refusal_of<T: std::fmt::Debug>(answer: Result<T, SubmitError>) -> (ErrorReason, String) {
    match answer {
        Err(SubmitError::Refused { reason, message }) => (reason, message),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn results_and_refusals_are_the_same_after_every_node_has_restarted() {
    let mut payments = Payments::start(3).await;
    votes(&payments.wallet, Vote::yes(json!({"balance": 400})));
    let done = committed(payments.pay("paid", 600)).await;
    assert_eq!(done.result::<Value>("wallet").unwrap(), json!({"balance": 400}));
    let missing = done.result::<Value>("ledger").unwrap_err();
    assert!(
        missing.to_string().starts_with("ledger gave no value"),
        "{missing}"
    );
    let prepare = ReceivedMessage::prepare(done.transaction, Some(r#"{"debit":600}"#));
    assert!(payments.wallet.received().contains(&prepare));

    let long = json!({"lacks": 200, "advice": "x".repeat(10_000)});
    votes(&payments.wallet, Vote::refuse(&long));
    let refused = payments.pay("refused", 600).run().await.unwrap();
    let Outcome::Refused(refusal) = &refused else {
        panic!("{refused}")
    };
    assert_eq!(refusal.reason::<Value>().unwrap(), long);
    assert_eq!(refusal.participant.as_ref(), Some(payments.wallet.name()));

    votes(&payments.wallet, Vote::yes("another result"));
    let attempts = attempts_at(&payments.wallet);
    for index in 0..3 {
        payments.cluster.stop_node(index).await;
        payments.cluster.start_node(index);
        let again = committed(payments.pay("paid", 600)).await;
        assert_eq!(
            (again.transaction, &again.results),
            (done.transaction, &done.results)
        );
        assert_eq!(payments.pay("refused", 600).run().await.unwrap(), refused);
    }
    assert_eq!(payments.look_up("refused").await, KeyStatus::Decided(refused));
    assert_eq!(attempts_at(&payments.wallet), attempts);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_service_is_tried_again_by_the_same_call() {
    let payments = Payments::start(1).await;
    votes(&payments.wallet, Vote::busy("the row is locked"));
    let paying = tokio::spawn(committed(payments.pay("k", 1)));
    eventually("a third attempt", async || {
        (attempts_at(&payments.wallet) >= 3).then_some(())
    })
    .await;
    votes(&payments.wallet, Vote::yes(7));
    let done = paying.await.unwrap();
    assert_eq!(done.result::<i64>("wallet").unwrap(), 7);
    let commits = payments.ledger.received().into_iter();
    let mut commits = commits.filter(|message| matches!(message, ReceivedMessage::Commit { .. }));
    assert!(commits.all(|commit| commit == ReceivedMessage::commit(done.transaction)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_stays_busy_or_silent_ends_the_call_with_a_definite_failure() {
    let payments = Payments::start(1).await;
    votes(&payments.wallet, Vote::busy("the row is locked"));
    // Only a stall leaves the outcome unknown, or changes the cause.
    let fails_for = async |cause: Cause| {
        eventually("a definite failure", async || {
            let key = new_transaction().to_string();
            let outcome = payments.pay(&key, 1).timeout(Duration::from_secs(1)).run().await;
            matches!(outcome, Ok(Outcome::Failed(failure)) if failure.cause == cause).then_some(())
        })
        .await;
    };
    fails_for(Cause::Busy).await;
    payments.wallet.change(|behaviour| behaviour.vote = None);
    fails_for(Cause::Deadline).await;
}

/// The wallet would refuse the next attempt, because the money is still reserved for the previous one.
#[tokio::test(flavor = "multi_thread")]
async fn no_attempt_starts_until_the_members_have_released_the_previous_one() {
    let payments = Payments::start(1).await;
    payments.wallet.change(|behaviour| behaviour.acknowledges = false);
    votes(&payments.ledger, Reason::failed("a defect"));
    let first = failed(payments.pay("k", 1)).await.transaction;

    votes(&payments.wallet, Vote::refuse("insufficient funds"));
    votes(&payments.ledger, Vote::Yes);
    let given_up = v1::SubmitRequest {
        voting_timeout_ms: 100,
        ..payments.attempt("k", Some(first))
    };
    assert_eq!(payments.send(&given_up).await.unwrap(), first);

    votes(&payments.wallet, Vote::Yes);
    payments.wallet.change(|behaviour| behaviour.acknowledges = true);
    let is_released = async || {
        let next = payments.send(&given_up).await.unwrap();
        assert_eq!(next, first, "a late copy has got the key");
        let outcome = payments.pay("k", 1).run().await.unwrap();
        matches!(outcome, Outcome::Committed(_)).then_some(())
    };
    eventually("a commit", is_released).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_with_a_short_timeout_follows_an_earlier_failure() {
    let payments = Payments::start(1).await;
    votes(&payments.wallet, Reason::failed("a defect"));
    failed(payments.pay("k", 1)).await;
    votes(&payments.wallet, Vote::Yes);
    eventually("a commit", async || {
        let outcome = payments
            .pay("k", 1)
            .timeout(Duration::from_millis(99))
            .run()
            .await;
        matches!(outcome, Ok(Outcome::Committed(_))).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_is_left_to_a_later_call_which_may_differ() {
    let payments = Payments::start(1).await;
    assert_eq!(payments.look_up("k").await, KeyStatus::Unused);
    votes(
        &payments.wallet,
        Reason::failed("column \"cents\" does not exist"),
    );
    let first = failed(payments.pay("k", 1)).await;
    assert_eq!((first.cause, first.standing), (Cause::Failed, Standing::Open));
    assert!(
        first.message.contains("wallet") && first.message.contains("\"cents\""),
        "{first}"
    );
    assert_eq!(
        payments.look_up("k").await,
        KeyStatus::Decided(Outcome::Failed(first.clone()))
    );
    assert_ne!(failed(payments.pay("k", 1)).await.transaction, first.transaction);

    votes(&payments.wallet, Vote::Yes);
    let done = committed(payments.pay("k", 2)).await;
    let (reason, message) = refusal_of(payments.pay("k", 1).run().await);
    assert_eq!(reason, ErrorReason::RequestMismatch);
    assert!(message.contains("look_up"), "{message}");
    let KeyStatus::Decided(Outcome::Committed(found)) = payments.look_up("k").await else {
        panic!("the lookup misses the commit")
    };
    assert_eq!(found.transaction, done.transaction);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_copy_of_a_request_starts_no_attempt() {
    let payments = Payments::start(1).await;
    votes(&payments.wallet, Vote::busy("later"));
    let first = payments.attempt("k", None);
    let one = payments.send(&first).await.unwrap();
    assert_eq!(payments.send(&payments.attempt("k", None)).await.unwrap(), one);
    let second = payments.attempt("k", Some(one));
    let two = payments.send(&second).await.unwrap();
    assert_eq!(two.to_string(), second.transaction);

    votes(&payments.wallet, Vote::Yes);
    for late in [first, second, payments.attempt("k", Some(one))] {
        assert_eq!(payments.send(&late).await.unwrap(), two);
    }
    let three = payments.send(&payments.attempt("k", Some(two))).await.unwrap();
    assert_eq!(
        payments.send(&payments.attempt("k", Some(three))).await.unwrap(),
        three
    );
    assert_eq!(attempts_at(&payments.wallet), 3);

    let without_key = payments.send(&payments.attempt("", None)).await.unwrap_err();
    assert_eq!(reason_of(&without_key), Some(ErrorReason::Malformed));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_calls_under_one_key_commit_one_attempt() {
    let payments = Payments::start(3).await;
    votes(&payments.wallet, Vote::busy("later"));
    let calls: Vec<_> = (0..8)
        .map(|_| tokio::spawn(committed(payments.pay("k", 1))))
        .collect();
    eventually("several attempts", async || {
        (attempts_at(&payments.wallet) >= 5).then_some(())
    })
    .await;
    votes(&payments.wallet, Vote::Yes);
    let mut commits = BTreeSet::new();
    for call in calls {
        commits.insert(call.await.unwrap().transaction.to_string());
    }
    for message in payments.ledger.received() {
        if let ReceivedMessage::Commit { transaction } = message {
            commits.insert(transaction);
        }
    }
    assert_eq!(commits.len(), 1, "{commits:?}");
}

/// A caller of `submit_with_key` goes on under a new key after an abort.
#[tokio::test(flavor = "multi_thread")]
async fn an_abort_that_a_single_attempt_has_reported_stays_final() {
    let payments = Payments::start(1).await;
    let once = async |key: &str| {
        let branches = vec![(payments.wallet.name().clone(), Operation::new("x"))];
        payments
            .client
            .submit_with_key(&key.parse().unwrap(), branches, TIMEOUT)
            .await
    };
    let retried = |key| {
        payments
            .client
            .transaction(key)
            .branch("wallet", Operation::new("x"))
    };
    votes(&payments.wallet, Reason::failed("a defect"));
    let (single, decision) = once("single").await.unwrap();
    assert!(!decision.is_commit());
    failed(retried("retried")).await;

    votes(&payments.wallet, Vote::Yes);
    let failure = failed(retried("single")).await;
    assert_eq!((failure.transaction, failure.standing), (single, Standing::Final));
    assert_eq!(refusal_of(once("retried").await).0, ErrorReason::RequestMismatch);
    let done = committed(retried("retried")).await;
    assert_eq!(
        once("retried").await.unwrap(),
        (done.transaction, Decision::Commit)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn results_over_the_limit_abort_the_transaction_and_name_the_largest() {
    let payments = Payments::start(1).await;
    let of_size = |bytes| Vote::YesWith(Output::new(vec![b'7'; bytes]));
    votes(&payments.wallet, of_size(Output::MAX_BYTES - 10));
    votes(&payments.ledger, of_size(11));
    let failure = failed(payments.pay("k", 1)).await;
    assert_eq!(failure.cause, Cause::Failed);
    let expected = "wallet voted No: the results have 16385 bytes";
    assert!(failure.message.starts_with(expected), "{failure}");
    payments
        .wallet
        .until_received(&ReceivedMessage::abort(failure.transaction))
        .await;

    votes(&payments.ledger, of_size(10));
    let results = committed(payments.pay("k", 1)).await.results;
    assert_eq!(
        results[payments.wallet.name()].as_bytes().len(),
        Output::MAX_BYTES - 10
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistake_in_a_transaction_is_named_and_binds_no_key() {
    let payments = Payments::start(1).await;
    let with = |participant| payments.pay("k", 1).call(participant, "credit", 1);
    for (transaction, expected, text) in [
        (with("legder"), ErrorReason::UnknownParticipant, "legder"),
        (with("Ledger One"), ErrorReason::Malformed, "Ledger One"),
        (with("ledger"), ErrorReason::Malformed, "named twice"),
        (payments.pay("", 1), ErrorReason::Malformed, "key"),
        (
            payments.client.transaction("k"),
            ErrorReason::Malformed,
            "no branches",
        ),
    ] {
        let (reason, message) = refusal_of(transaction.run().await);
        assert!(
            reason == expected && message.contains(text),
            "{reason:?}: {message}"
        );
    }
    assert_eq!(payments.look_up("k").await, KeyStatus::Unused);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_reaches_the_process_that_understands_it() {
    let payments = Payments::start(1).await;
    let mut processes = Vec::new();
    for _ in 0..4 {
        let process = TestParticipant::start_unregistered("stock").await;
        votes(&process, Reason::not_understood("unknown operation \"take\""));
        processes.push(process);
    }
    let addresses: Vec<_> = processes.iter().map(TestParticipant::address).collect();
    processes[0]
        .register_processes(&payments.cluster, 1, &addresses)
        .await;
    let take = |key: u32| {
        payments
            .client
            .transaction(key.to_string())
            .call("stock", "take", 1)
    };
    let failure = failed(take(0)).await;
    assert_eq!(failure.cause, Cause::NotUnderstood);
    let prepare = ReceivedMessage::prepare(failure.transaction, Some(r#"{"take":1}"#));
    assert!(
        processes
            .iter()
            .all(|process| process.received().contains(&prepare))
    );

    let upgraded = processes.pop().unwrap();
    votes(&upgraded, Vote::Yes);
    for key in 0..20 {
        let commit = ReceivedMessage::commit(committed(take(key)).await.transaction);
        upgraded.until_received(&commit).await;
        assert!(
            processes
                .iter()
                .all(|process| !process.received().contains(&commit))
        );
    }
}
