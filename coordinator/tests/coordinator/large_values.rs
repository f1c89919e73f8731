//! Bursts of the largest results and typed refusals, which exceed a message, a log entry and a batch of the
//! table.

use futures::future::join_all;
use unanimo_core::participant::MAX_INQUIRIES;
use unanimo_core::{AbortReason, Decision, Output, Reason, TransactionId, Vote};
use unanimo_harness::wait_until;
use unanimo_proto::v1::inquiry_answer::Answer;
use unanimo_proto::{Outcome, v1};

use crate::cluster::{TestCluster, TestParticipant, new_transaction, submit_request, submit_until_decided};
use crate::inquiry::{inquire, inquiry};

const BURST: usize = 256;

fn largest_value() -> Output {
    Output::new(vec![7; Output::MAX_BYTES])
}

/// Starts enough participants that the leader admits a whole burst.
async fn start_voters(cluster: &TestCluster) -> Vec<TestParticipant> {
    let names: Vec<_> = (0..16).map(|number| format!("a{number}")).collect();
    join_all(names.iter().map(|name| TestParticipant::start(cluster, name))).await
}

/// The voters and outcomes of a burst of transactions, for which the voters cast all votes at the same moment.
async fn burst<'a>(
    cluster: &TestCluster,
    (voters, b): (&'a [TestParticipant], &TestParticipant),
    vote: Vote,
) -> Vec<((TransactionId, &'a TestParticipant), v1::Outcome)> {
    voters.iter().for_each(|a| a.change(|now| now.vote = None));
    let client = cluster.coordinator(cluster.leader().await).await;
    let transactions: Vec<_> = voters
        .iter()
        .cycle()
        .take(BURST)
        .map(|a| (new_transaction(), a))
        .collect();
    let submit = |&(id, a): &_| submit_until_decided(&client, submit_request(id, &[(a, "x"), (b, "y")]));
    let replies: Vec<_> = transactions.iter().map(submit).collect();
    wait_until("all Prepares", async || {
        voters.iter().all(|a| a.received().len() >= BURST / voters.len())
    })
    .await;
    voters
        .iter()
        .for_each(|a| a.change(|now| now.vote = Some(vote.clone())));
    let replies = join_all(replies).await.into_iter();
    let outcomes = replies.map(|reply| reply.unwrap().outcome.unwrap());
    transactions.into_iter().zip(outcomes).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_the_largest_results_is_committed_and_acknowledged_on_all_nodes() {
    let cluster = TestCluster::start_with_rare_elections().await;
    let voters = start_voters(&cluster).await;
    let b = TestParticipant::start(&cluster, "b").await;
    for ((_, a), outcome) in burst(&cluster, (&voters, &b), Vote::YesWith(largest_value())).await {
        assert_eq!(outcome.results().unwrap().get(a.name()), Some(&largest_value()));
    }
    let leader = cluster.leader().await;
    let mut admin = cluster.admin(leader).await;
    wait_until("all acknowledgements", async || {
        let request = v1::GetTransactionsRequest {
            cluster: "test".to_owned(),
            ..Default::default()
        };
        let unfinished = admin.get_transactions(request).await;
        unfinished.is_ok_and(|reply| reply.into_inner().transactions.is_empty())
    })
    .await;
    let applied = cluster.status(leader).await.applied_index;
    for index in 0..3 {
        wait_until("a node that has applied everything", async || {
            cluster.status(index).await.applied_index >= applied
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_call_of_inquiries_about_the_largest_refusals_is_answered() {
    let cluster = TestCluster::start(1).await;
    let voters = start_voters(&cluster).await;
    let b = TestParticipant::start(&cluster, "b").await;
    let refusal = Reason::refused_with("no", largest_value());
    let outcomes = burst(&cluster, (&voters, &b), refusal.clone().into()).await;
    for ((_, a), outcome) in &outcomes {
        let refused = Decision::Abort(AbortReason::VotedNo {
            participant: a.name().clone(),
            reason: refusal.clone(),
        });
        assert_eq!(Outcome::try_from(Some(outcome.clone())).unwrap().0, refused);
    }
    let asked = outcomes.iter().cycle().take(MAX_INQUIRIES);
    let inquiries: Vec<_> = asked
        .map(|&((id, a), _)| inquiry(id, &[(a, "x"), (&b, "y")]))
        .collect();
    let answers = inquire(&cluster, 0, "b", &inquiries).await;
    let aborted = answers
        .iter()
        .filter(|(_, answer)| matches!(answer, Answer::Aborted(_)));
    assert_eq!(aborted.count(), MAX_INQUIRIES);
}
