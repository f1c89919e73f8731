//! How clients and operators learn which certificates are revoked. Nodes have the list in their table, and
//! participants get it with each registration.
//!
//! No single node can be trusted with the answer, because the revoked node is one of them, and may conceal
//! its revocation. So a caller asks all nodes that it knows, waits for a majority, and refuses every
//! certificate that any of them lists. A revoked node that lists the honest ones gains nothing by it: the
//! caller then refuses all nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;
use unanimo_core::access::SerialNumber;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::v1::{GetRevocationsReply, GetRevocationsRequest};

use crate::Connector;

/// How often a caller that is in use should [`learn`] the list.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Timeout of one node's answer, including the handshake.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks these nodes for the revoked certificates, and makes the connector refuse them. Returns the addresses
/// of the cluster's nodes, as far as the answers name them. Does nothing in plain text.
///
/// Each question has a connection of its own, so that a connection that the caller opens afterwards is
/// checked against the new list.
pub async fn learn(connector: &dyn Connector, nodes: &[String]) -> BTreeSet<String> {
    let Some(credentials) = connector.credentials() else {
        return BTreeSet::new();
    };
    let mut asked: FuturesUnordered<_> = nodes.iter().map(|node| ask(connector, node)).collect();
    let (mut revoked, mut members) = (BTreeSet::new(), BTreeSet::new());
    let mut missing_answers = nodes.len() / 2 + 1;
    while missing_answers > 0
        && let Some(answer) = asked.next().await
    {
        let Some(answer) = answer else { continue };
        revoked.extend(
            answer
                .revoked
                .iter()
                .filter_map(|serial| serial.parse::<SerialNumber>().ok()),
        );
        members.extend(answer.nodes);
        missing_answers -= 1;
    }
    // Only a majority ends a revocation, because a node that is cut off may not have heard of it.
    if missing_answers > 0 {
        revoked.extend(credentials.revoked());
    }
    credentials.revoke(revoked);
    members
}

/// None if the node does not answer.
async fn ask(connector: &dyn Connector, node: &str) -> Option<GetRevocationsReply> {
    let mut client = CoordinatorClient::new(connector.channel(node).ok()?);
    let answer = timeout(ANSWER_TIMEOUT, client.get_revocations(GetRevocationsRequest {})).await;
    Some(answer.ok()?.ok()?.into_inner())
}
