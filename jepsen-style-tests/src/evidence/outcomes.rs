//! The outcomes of transactions, from each node's local state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tonic::transport::Channel;
use tonic::{Request, Status};
use unanimo_core::Decision;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::v1::{GetOutcomeReply, GetOutcomeRequest, get_outcome_reply::Known};
use unanimo_proto::{ErrorReason, Outcome, reason_of};

use crate::cluster::{CLUSTER, Caller, Cluster, Member};
use crate::history::{Answer, Tx};

/// Concurrent queries to each node.
const CONCURRENT: usize = 32;
/// The time for each node to answer all queries, and then for lagging followers to catch up with the leader's
/// log.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Marks a forwarded call. A node answers such a call itself, instead of forwarding it to the leader.
const FORWARDED: &str = "unanimo-forwarded";
/// The metadata entry that names the original client of a forwarded call by the URI in its certificate.
const CALLER: (&str, &str) = ("unanimo-caller", "spiffe://jepsen/client/clients");

/// Queries every node for its local outcomes, without forwarding to the leader. Returns the outcomes, and the
/// errors of nodes that could not be queried.
///
/// Followers learn decisions slightly later than the leader, so a decision that only some nodes have is
/// polled until the timeout.
pub(super) async fn of_nodes(
    cluster: &Cluster,
    asked: &BTreeSet<Tx>,
) -> (BTreeMap<u64, BTreeMap<Tx, Answer>>, Vec<String>) {
    let (mut known, mut missing) = (BTreeMap::new(), Vec::new());
    for (node, _) in cluster.addresses().nodes() {
        match of_node(cluster, node, asked, Instant::now() + TIMEOUT).await {
            Ok(answers) => drop(known.insert(node, answers)),
            Err(error) => missing.push(format!("{}: {error}", Member::Coordinator(node))),
        }
    }
    let open = |known: &BTreeMap<u64, BTreeMap<Tx, Answer>>| {
        let decided = |tx: &&Tx| known.values().any(|answers| answers[tx] != Answer::Undecided);
        let decided: BTreeSet<Tx> = asked.iter().filter(decided).copied().collect();
        let lacks = |answers: &BTreeMap<Tx, Answer>| {
            let lacking = decided.iter().filter(|tx| answers[tx] == Answer::Undecided);
            lacking.copied().collect::<BTreeSet<Tx>>()
        };
        let nodes = known.iter().map(|(node, answers)| (*node, lacks(answers)));
        nodes.filter(|(_, lacks)| !lacks.is_empty()).collect::<Vec<_>>()
    };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let open = open(&known);
        if open.is_empty() || Instant::now() >= deadline {
            return (known, missing);
        }
        for (node, lacks) in open {
            // If the query fails, the node's earlier `Undecided` answers stand.
            if let Ok(answers) = of_node(cluster, node, &lacks, deadline).await {
                known.entry(node).or_default().extend(answers);
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The outcomes of one node. If any query is still unanswered at the deadline, fails and skips the remaining
/// queries.
async fn of_node(
    cluster: &Cluster,
    node: u64,
    asked: &BTreeSet<Tx>,
    deadline: Instant,
) -> Result<BTreeMap<Tx, Answer>, String> {
    let channel = cluster.channel(&Caller::Node, Member::Coordinator(node));
    let node = CoordinatorClient::new(channel.map_err(|error| error.to_string())?);
    let ask = |tx: Tx| {
        let node = node.clone();
        async move {
            loop {
                match local_outcome(node.clone(), tx, deadline).await {
                    Ok(answer) => return Ok((tx, answer.unwrap_or(Answer::Undecided))),
                    Err(error) if Instant::now() >= deadline => {
                        return Err(format!("outcome query for {tx} failed: {error}"));
                    }
                    Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        }
    };
    stream::iter(asked.iter().copied().map(ask))
        .buffer_unordered(CONCURRENT)
        .try_collect()
        .await
}

/// The node's own outcome of one transaction; None without a decision.
async fn local_outcome(
    mut node: CoordinatorClient<Channel>,
    tx: Tx,
    deadline: Instant,
) -> Result<Option<Answer>, Status> {
    let mut request = Request::new(GetOutcomeRequest {
        cluster: CLUSTER.to_owned(),
        transaction: tx.0.to_string(),
        idempotency_key: String::new(),
        identity: String::new(),
    });
    request.set_timeout(deadline.saturating_duration_since(Instant::now()));
    let marked = tonic::metadata::MetadataValue::from_static("0");
    request.metadata_mut().insert(FORWARDED, marked);
    let (key, client) = CALLER;
    request
        .metadata_mut()
        .insert(key, tonic::metadata::MetadataValue::from_static(client));
    match node.get_outcome(request).await {
        Ok(reply) => read(reply.into_inner()),
        Err(refusal) => match reason_of(&refusal) {
            Some(ErrorReason::NoLeader) => Ok(None),
            Some(ErrorReason::Expired) => Ok(Some(Answer::Expired)),
            _ => Err(refusal),
        },
    }
}

fn read(reply: GetOutcomeReply) -> Result<Option<Answer>, Status> {
    match reply.known {
        Some(Known::Outcome(outcome)) => {
            let outcome =
                Outcome::try_from(Some(outcome)).map_err(|error| Status::internal(error.to_string()))?;
            Ok(Some(match outcome.0 {
                Decision::Commit => Answer::Committed,
                Decision::Abort(reason) => Answer::Aborted(reason.to_string()),
            }))
        }
        Some(Known::Undecided(_)) => Ok(None),
        None => Err(Status::internal("the reply has no outcome")),
    }
}
