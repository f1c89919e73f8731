//! Queries the status of the processes.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use tokio::time::Instant;
use tonic::transport::Channel;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::{GetStatusReply, GetStatusRequest};

use super::{Caller, Cluster, ClusterError, Member};
use crate::wire;
use crate::wire::store_client::StoreClient;

/// Timeout of one query, including the time to connect.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// The status of a coordinator node, if it answers.
    pub async fn status(&self, node: u64) -> Option<GetStatusReply> {
        let ask = |channel| async {
            let mut admin = AdminClient::new(channel);
            admin.get_status(GetStatusRequest::default()).await
        };
        self.ask(Member::Coordinator(node), ask).await
    }

    /// As [`status`](Self::status), retried until this timeout.
    pub async fn wait_for_status(&self, node: u64, within: Duration) -> Option<GetStatusReply> {
        let deadline = Instant::now() + within;
        loop {
            let status = self.status(node).await;
            if status.is_some() || Instant::now() >= deadline {
                return status;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The status of a participant's process, if it answers.
    pub async fn participant_status(&self, member: Member) -> Option<wire::GetStatusReply> {
        if self.is_agent(member) {
            return self.agent_status(member).await;
        }
        let ask = |channel| async {
            let mut store = StoreClient::new(channel);
            store.get_status(wire::GetStatusRequest {}).await
        };
        self.ask(member, ask).await
    }

    /// Whether a process answers on a new connection.
    pub async fn answers(&self, member: Member) -> bool {
        match member {
            Member::Coordinator(node) => self.status(node).await.is_some(),
            Member::Participant(_) | Member::Second(_) => self.participant_status(member).await.is_some(),
            Member::Service(_) => self.get(self.addresses.of(member), "/ready").await.is_some(),
        }
    }

    /// The offset of a process's clock from the rig's, in milliseconds, if the process answers. The
    /// result is a range, because the process reads its clock at some point between the request and the
    /// reply.
    pub async fn clock_offset_ms(&self, member: Member) -> Option<RangeInclusive<i64>> {
        let asked = now_unix_ms()?;
        let reported = match member {
            Member::Coordinator(node) => self.status(node).await?.wall_clock_unix_ms,
            _ if self.is_agent(member) => self.agent_clock_unix_ms(member).await?,
            Member::Participant(_) | Member::Second(_) => {
                self.participant_status(member).await?.wall_clock_unix_ms
            }
            Member::Service(_) => return None,
        };
        let (reported, answered) = (i64::try_from(reported).ok()?, now_unix_ms()?);
        // Widens the range by 1 ms at each end, because the readings are truncated to whole milliseconds.
        Some(
            reported.saturating_sub(answered).saturating_sub(1)
                ..=reported.saturating_sub(asked).saturating_add(1),
        )
    }

    /// Opens a new connection for each query, because a reused one would hide that the process has stopped
    /// accepting connections.
    async fn ask<A, F>(&self, member: Member, ask: impl FnOnce(Channel) -> F) -> Option<A>
    where
        F: Future<Output = Result<tonic::Response<A>, tonic::Status>>,
    {
        let channel = self.channel(&Caller::Operator, member).ok()?;
        let answer = tokio::time::timeout(QUERY_TIMEOUT, ask(channel)).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    /// The leader, if there is one that accepts transactions.
    pub async fn leader(&self) -> Option<u64> {
        // Includes a node that is being added, which the layout does not have yet.
        let nodes: Vec<u64> = self.addresses.nodes().map(|(node, _)| node).collect();
        let asked = nodes.iter().map(|node| async move {
            let ready = self.status(*node).await.is_some_and(|status| status.ready);
            ready.then_some(*node)
        });
        futures::future::join_all(asked)
            .await
            .into_iter()
            .flatten()
            .next()
    }

    /// Waits for a leader.
    pub async fn wait_for_leader(&self, within: Duration) -> Result<u64, ClusterError> {
        let deadline = Instant::now() + within;
        loop {
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
            if Instant::now() >= deadline {
                return Err(ClusterError::TimedOut {
                    what: "an election".to_owned(),
                    within,
                });
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn now_unix_ms() -> Option<i64> {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
    i64::try_from(since.as_millis()).ok()
}
