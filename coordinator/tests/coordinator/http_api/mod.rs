//! HTTP and JSON on the nodes, as real `curl` sees it.

mod bad_input;
mod curl;
mod interactive;
mod large_requests;
mod manual;
mod openapi;
mod submit;
mod tls;

use unanimo_core::Vote;

use self::curl::Curl;
use crate::cluster::{ReceivedMessage, TestCluster, TestParticipant};

const TRANSACTIONS: &str = "/v1/transactions";

/// A cluster of one node, and a caller of it.
async fn single_node(configuration: &str) -> (TestCluster, Curl) {
    let cluster = TestCluster::start_with(1, configuration).await;
    let curl = Curl::new(&cluster.address(0));
    (cluster, curl)
}

async fn voter(cluster: &TestCluster, name: &str, vote: Vote) -> TestParticipant {
    let participant = TestParticipant::start(cluster, name).await;
    set_vote(&participant, Some(vote));
    participant
}

fn set_vote(participant: &TestParticipant, vote: Option<Vote>) {
    participant.change(|now| (now.vote, now.vote_again) = (vote.clone(), vote));
}

/// The operation of each transaction that a participant was asked to prepare, in the order of arrival.
fn prepared(participant: &TestParticipant) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for message in participant.received() {
        if let ReceivedMessage::Prepare {
            transaction,
            operation: Some(operation),
        } = message
            && !all.contains(&(transaction.clone(), operation.clone()))
        {
            all.push((transaction, operation));
        }
    }
    all
}
