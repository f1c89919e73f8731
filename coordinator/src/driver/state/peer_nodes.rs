//! Calls to the other nodes: their wall clocks (R8), their status, and the audit trail of their leader.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;
use tonic::transport::Channel;
use unanimo_core::coordinator::WallClocks;
use unanimo_core::table::AuditEntry;
use unanimo_core::{ClusterId, Timestamp};
use unanimo_proto::storage::encode_audit_entry;
use unanimo_proto::v1::{GetStatusReply, GetStatusRequest, RecordCommandRequest, admin_client::AdminClient};
use unanimo_proto::{ErrorReason, reason_of};
use unanimo_transport::Connector;

use crate::raft::{NodeId, Replica};

/// Timeout for the status of a node.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for each further clock after a majority has replied, during the leader's first reading of the
/// clocks. Short, because the leader refuses some transactions until that reading ends, and a silent node may
/// stay down for a long time.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(50);
/// Timeout for recording a command, which takes a forced write on a majority.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of an attempt to record a command in the audit trail.
pub(in crate::driver) enum RecordOutcome {
    Done,
    /// The level of the cluster has no audit trail, or the leader refuses the entry.
    NoTrail,
    /// The entry may have been recorded. A retry is safe.
    Unknown,
}

/// Client for the admin service of the other nodes.
pub(in crate::driver) struct PeerNodes {
    cluster: ClusterId,
    connector: Arc<dyn Connector>,
}

impl PeerNodes {
    pub(in crate::driver) fn new(cluster: ClusterId, connector: Arc<dyn Connector>) -> Self {
        Self { cluster, connector }
    }

    /// Reads the clocks of the voters. With `is_first` it waits only briefly for further voters once a
    /// majority has replied.
    pub(in crate::driver) async fn clocks(
        &self,
        replica: &Replica,
        own: Timestamp,
        is_first: bool,
    ) -> WallClocks {
        let status = replica.status();
        let voters = status.nodes.iter().filter(|node| node.voter);
        let others = voters
            .clone()
            .filter(|node| node.node != status.node)
            .map(|node| self.clock(node.node, &node.address));
        let (others, voters) = (others.collect(), voters.count());
        let timeout = if is_first { STRAGGLER_TIMEOUT } else { TIMEOUT };
        let others = collect_clocks(others, voters, timeout).await;
        WallClocks { own, others, voters }
    }

    async fn clock(&self, voter: NodeId, address: &str) -> Option<Timestamp> {
        let status = self.status(address).await?;
        // Another node may have moved to this voter's address, and its clock must not count twice.
        if status.node != voter.0 {
            return None;
        }
        // The Unix epoch is what an unset field or clock reads as, and must not count towards a majority.
        let clock = Timestamp::from_unix_ms(status.wall_clock_unix_ms);
        (clock != Timestamp::default()).then_some(clock)
    }

    /// The status of the node at this address. None after an error or a timeout.
    pub(in crate::driver) async fn status(&self, address: &str) -> Option<GetStatusReply> {
        self.status_over(self.channel(address)?).await
    }

    /// A new connection, for a caller that polls.
    pub(in crate::driver) fn channel(&self, address: &str) -> Option<Channel> {
        self.connector.channel(address).ok()
    }

    /// As [`status`](Self::status), over this connection.
    pub(in crate::driver) async fn status_over(&self, channel: Channel) -> Option<GetStatusReply> {
        let request = GetStatusRequest {
            cluster: self.cluster.as_str().into(),
            omit_participants: true,
            participants_after: String::new(),
        };
        let mut node = AdminClient::new(channel);
        let reply = timeout(TIMEOUT, node.get_status(request)).await.ok()?.ok()?;
        Some(reply.into_inner())
    }

    /// Asks the leader at this address to record a command in the audit trail.
    pub(in crate::driver) async fn record_command(&self, address: &str, entry: &AuditEntry) -> RecordOutcome {
        let Ok(channel) = self.connector.channel(address) else {
            return RecordOutcome::Unknown;
        };
        let request = RecordCommandRequest {
            cluster: self.cluster.as_str().into(),
            entry: encode_audit_entry(entry).into(),
        };
        let mut leader = AdminClient::new(channel);
        match timeout(RECORD_TIMEOUT, leader.record_command(request)).await {
            Ok(Ok(_)) => RecordOutcome::Done,
            Ok(Err(refused)) if reason_of(&refused) == Some(ErrorReason::BadState) => RecordOutcome::NoTrail,
            Ok(Err(_)) | Err(_) => RecordOutcome::Unknown,
        }
    }
}

/// Collects the clocks of the other nodes. Once a majority is reached, counting this node, waits
/// `straggler_timeout` for each reply.
async fn collect_clocks(
    mut others: FuturesUnordered<impl Future<Output = Option<Timestamp>>>,
    voters: usize,
    straggler_timeout: Duration,
) -> Vec<Timestamp> {
    let mut clocks = Vec::new();
    loop {
        let next = if (clocks.len() + 1) * 2 > voters {
            timeout(straggler_timeout, others.next())
                .await
                .unwrap_or_default()
        } else {
            others.next().await
        };
        match next {
            Some(clock) => clocks.extend(clock),
            None => return clocks,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt as _;
    use futures::future::ready;
    use tokio::time::{Instant, sleep};

    use super::*;

    fn at(ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(ms)
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_clock_reading_does_not_wait_for_a_straggler_after_a_majority() {
        let soon = async || {
            sleep(STRAGGLER_TIMEOUT / 2).await;
            Some(at(3))
        };
        let others = [ready(Some(at(2))).boxed(), soon().boxed(), pending().boxed()];
        let begun = Instant::now();
        let clocks = collect_clocks(others.into_iter().collect(), 4, STRAGGLER_TIMEOUT).await;
        assert_eq!(clocks, [at(2), at(3)]);
        assert!(begun.elapsed() < TIMEOUT);
        let others = [sleep(TIMEOUT).map(|()| None).boxed(), ready(None).boxed()];
        assert_eq!(
            collect_clocks(others.into_iter().collect(), 3, STRAGGLER_TIMEOUT).await,
            []
        );
    }
}
