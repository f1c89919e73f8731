//! Decisions that wait for unreachable members: their cost is bounded, and other members do not wait (R14).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use unanimo_core::{Decision, TransactionId};
use unanimo_harness::eventually;

use crate::cluster::{
    Attempts, ReceivedMessage, TIMEOUT, TestCluster, TestParticipant, new_transaction, retry_if_slow,
    submit_request, submit_until_decided,
};

/// All received Commits.
fn commits(participant: &TestParticipant) -> Vec<String> {
    let commit = |message| match message {
        ReceivedMessage::Commit { transaction } => Some(transaction),
        ReceivedMessage::Prepare { .. } | ReceivedMessage::Abort { .. } => None,
    };
    participant.received().into_iter().filter_map(commit).collect()
}

/// Commits `count` transactions of these members, up to 64 concurrently.
async fn commit(cluster: &TestCluster, count: usize, members: &[&TestParticipant]) -> BTreeSet<String> {
    let begun = Arc::new(AtomicUsize::new(0));
    let branches: Vec<_> = members.iter().map(|member| (*member, "x")).collect();
    let template = submit_request(new_transaction(), &branches);
    let mut initiators = JoinSet::new();
    for _ in 0..64 {
        let (client, begun) = (cluster.coordinator(0).await, Arc::clone(&begun));
        let template = template.clone();
        initiators.spawn(async move {
            let mut committed = Vec::new();
            while begun.fetch_add(1, Ordering::SeqCst) < count {
                let mut request = template.clone();
                request.transaction = new_transaction().to_string();
                let reply = submit_until_decided(&client, request.clone()).await.unwrap();
                let outcome = unanimo_proto::Outcome::try_from(reply.outcome).unwrap().0;
                assert!(outcome.is_commit(), "{outcome}");
                committed.push(request.transaction);
            }
            committed
        });
    }
    initiators.join_all().await.into_iter().flatten().collect()
}

/// Waits until the participant has received a Commit of each transaction, not counting the first `skipped`
/// Commits. Fails if there is no progress for a minute.
async fn until_committed(participant: &TestParticipant, skipped: usize, transactions: &BTreeSet<String>) {
    let (mut known, mut deadline) = (0, Instant::now() + TIMEOUT);
    loop {
        let received: BTreeSet<String> = commits(participant).into_iter().skip(skipped).collect();
        if transactions.is_subset(&received) {
            return;
        }
        if received.len() > known {
            (known, deadline) = (received.len(), Instant::now() + TIMEOUT);
        }
        assert!(
            Instant::now() < deadline,
            "{known} Commits are delivered, of {}",
            transactions.len()
        );
        // Polls rarely, because each poll copies and sorts thousands of messages.
        sleep(Duration::from_millis(200)).await;
    }
}

/// Lets the participant acknowledge. Returns how many Commits it has received so far.
fn resume_acknowledging(participant: &TestParticipant) -> usize {
    let received = commits(participant).len();
    participant.change(|participant| participant.acknowledges = true);
    received
}

async fn until_all_acknowledged(cluster: &TestCluster) {
    eventually("all members have acknowledged", async || {
        cluster
            .poll_status(0)
            .await
            .filter(|status| status.completing == 0)
    })
    .await;
}

/// Retries a scenario until it reports no duplicate delivery to a reachable member. A stall of the disk may
/// lose an acknowledgement, and then the coordinator redelivers the decision.
async fn without_redeliveries(mut scenario: impl AsyncFnMut() -> usize) {
    let mut attempts = Attempts::start();
    loop {
        let repeated = scenario().await;
        if repeated == 0 {
            return;
        }
        attempts.repeat(&format!("a reachable member got {repeated} decisions twice"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_member_gets_few_calls_and_its_backlog_drains_quickly() {
    // The periodic sweep alone would exceed this limit, because it redelivers only a part of the decisions
    // every two seconds.
    let limit = Duration::from_secs(20);
    without_redeliveries(async || retry_if_slow(limit, deliver_after_an_outage).await).await;
}

/// Returns how long a member needs to receive all decisions after its outage, and how many decisions the
/// other member received twice.
async fn deliver_after_an_outage() -> (Duration, usize) {
    // Exceeds the coordinator's in-memory queue for one member.
    const COMMITS: usize = 3000;
    let cluster = TestCluster::start_with(1, "").await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.acknowledges = false);
    let gone = Instant::now();
    let mut transactions = commit(&cluster, 1, &[&a, &b]).await;
    transactions.extend(commit(&cluster, COMMITS, &[&a, &b]).await);
    until_committed(&a, 0, &transactions).await;
    let (calls, seconds) = (commits(&b).len(), gone.elapsed().as_secs_f64());
    // A few probes at the beginning, then two a second. Each initiator may have one more call in flight
    // before the first one fails.
    let max_calls = 6.0 + 64.0 + 3.0 * seconds;
    assert!((calls as f64) < max_calls, "{calls} calls in {seconds} s");
    let back = Instant::now();
    until_committed(&b, resume_acknowledging(&b), &transactions).await;
    let took = back.elapsed();
    until_all_acknowledged(&cluster).await;
    (took, commits(&a).len() - transactions.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_stays_unreachable_delays_no_other() {
    // The limit is below the number of decisions that wait for the unreachable member.
    let cluster = TestCluster::start_with(1, "[limits]\ncompleting = 1200\n").await;
    let (gone, away) = (
        TestParticipant::start(&cluster, "gone").await,
        TestParticipant::start(&cluster, "away").await,
    );
    gone.change(|gone| gone.acknowledges = false);
    away.change(|away| away.acknowledges = false);
    let first = commit(&cluster, 1400, &[&gone]).await;
    let second = commit(&cluster, 400, &[&away]).await;
    until_committed(&away, resume_acknowledging(&away), &second).await;
    until_committed(&gone, resume_acknowledging(&gone), &first).await;
    until_all_acknowledged(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn decisions_for_an_unreachable_member_do_not_delay_others_after_a_restart() {
    let mut cluster = TestCluster::start_with(1, "[limits]\ncompleting = 8\n").await;
    let (gone, back) = (
        TestParticipant::start(&cluster, "gone").await,
        TestParticipant::start(&cluster, "back").await,
    );
    gone.change(|gone| gone.acknowledges = false);
    back.change(|back| back.acknowledges = false);
    commit(&cluster, 8, &[&gone]).await;
    let transactions = commit(&cluster, 4, &[&back]).await;
    cluster.stop_node(0).await;
    let received = resume_acknowledging(&back);
    cluster.start_node(0);
    until_committed(&back, received, &transactions).await;
}

/// R14: a decision beyond `limits.completing` waits in the table, and is later redelivered only to the member
/// that was unreachable.
#[tokio::test(flavor = "multi_thread")]
async fn an_unreachable_member_causes_no_redelivery_to_others() {
    without_redeliveries(deliver_beyond_the_limit).await;
}

/// Returns how many decisions the reachable member received twice.
async fn deliver_beyond_the_limit() -> usize {
    let cluster = TestCluster::start_with(1, "[limits]\ncompleting = 1\n").await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.acknowledges = false);
    let all: Vec<TransactionId> = (0..4).map(|_| new_transaction()).collect();
    for transaction in &all {
        let result = cluster.submit_at(0, *transaction, &[(&a, ""), (&b, "")]).await;
        assert_eq!(result.unwrap(), Decision::Commit);
        a.until_received(&ReceivedMessage::commit(*transaction)).await;
    }
    b.until_received(&ReceivedMessage::commit(all[0])).await;
    eventually("decisions beyond the limit wait in the table", async || {
        cluster
            .poll_status(0)
            .await
            .filter(|status| status.completing <= 1)
    })
    .await;
    b.change(|b| b.acknowledges = true);
    for transaction in &all {
        b.until_received(&ReceivedMessage::commit(*transaction)).await;
    }
    until_all_acknowledged(&cluster).await;
    commits(&a).len() - all.len()
}
