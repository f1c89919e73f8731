//! Failure detector for the leader's process: starts an election without waiting for Raft's timeouts.
//!
//! Raft waits for the leader's lease to expire and then for an election timeout, about a second in all,
//! because a silent leader may just be slow. A dead process differs from a slow one: its connections break,
//! and new ones are refused. So each follower keeps a health stream to the leader. When this stream or a
//! stream of the leader's requests breaks, the follower probes the leader, and starts an election if the
//! connection is refused or another node answers. Any other result, such as a timeout, is left to Raft.
//!
//! A false positive costs time, not safety. Every winner of an election has all committed entries, and a
//! leader that was alive steps down. Ignoring the lease is safe because no read relies on it: see
//! [`Replica::read_barrier`](crate::raft::Replica::read_barrier).

use std::cmp::Reverse;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use unanimo_core::{ClusterId, causes};
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::{GetStatusReply, GetStatusRequest};
use unanimo_transport::Connector;

use super::addresses::Addresses;
use crate::raft::adapter::type_config::{Metrics, Vote};
use crate::raft::state_machine::Raft;

const PROBE_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of probes. A dying process may close its listener after its connections, so a single probe
/// may still be accepted.
const PROBES: u32 = 5;
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// Timeout for reading another voter's last log position. Short, because its host may be down, too.
const LOG_TIMEOUT: Duration = Duration::from_millis(100);
/// Maximum number of times that a voter reads the last log positions of the others.
const LOG_READS: u32 = 5;
/// A voter delays its election by this much for each voter that precedes it, to avoid split votes.
const STAGGER: Duration = Duration::from_millis(100);

pub(in crate::raft) struct LeaderWatch {
    cluster: ClusterId,
    raft: Raft,
    connector: Arc<dyn Connector>,
    addresses: Arc<Addresses>,
    contact: Arc<LeaderContact>,
    followed: watch::Receiver<Option<WatchedLeader>>,
}

/// The leader that this node follows.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::raft) struct WatchedLeader {
    vote: Vote,
    node: u64,
    address: String,
}

impl WatchedLeader {
    /// None if there is no leader, or if this node leads or is not a voter.
    pub(in crate::raft) fn of(metrics: &Metrics) -> Option<Self> {
        let node = metrics.current_leader.filter(|leader| *leader != metrics.id)?;
        let (vote, membership) = (metrics.vote, &metrics.membership_config);
        let address = membership.get_node(&node)?.addr.clone();
        let votes = membership.voter_ids().any(|voter| voter == metrics.id);
        votes.then_some(Self { vote, node, address })
    }
}

/// A follower that may replace a dead leader.
#[derive(Clone, Copy, PartialEq)]
struct Candidate {
    node: u64,
    last_log: u64,
}

impl Candidate {
    /// Whether this voter starts its election before `other`. The voter with the longest log goes first. If a
    /// voter with a shorter log went first, it would vote for itself and not get the other's vote, so the
    /// term could end without a winner.
    fn precedes(self, other: Self) -> bool {
        (self.last_log, Reverse(self.node)) > (other.last_log, Reverse(other.node))
    }
}

impl LeaderWatch {
    pub(in crate::raft) fn new(
        cluster: ClusterId,
        raft: Raft,
        connector: Arc<dyn Connector>,
        addresses: Arc<Addresses>,
        contact: Arc<LeaderContact>,
        followed: watch::Receiver<Option<WatchedLeader>>,
    ) -> Self {
        Self {
            cluster,
            raft,
            connector,
            addresses,
            contact,
            followed,
        }
    }

    pub(in crate::raft) async fn run(self, stopping: CancellationToken) {
        // If the node stops during an election, Raft's timeouts replace the leader.
        stopping
            .run_until_cancelled(async {
                loop {
                    self.until_stream_breaks().await;
                    self.replace_dead_leader().await;
                }
            })
            .await;
    }

    /// Waits until a stream from or to the leader breaks.
    async fn until_stream_breaks(&self) {
        loop {
            let followed = self.followed_leader();
            let watched = async {
                match &followed {
                    Some(followed) => self.watch_health(followed).await,
                    None => std::future::pending().await,
                }
            };
            // Cancel safe: all three only wait, and the health stream is opened again.
            tokio::select! {
                () = watched => return,
                () = self.contact.until_stream_breaks() => return,
                () = self.until_leader_changes(followed.as_ref()) => {}
            }
        }
    }

    async fn watch_health(&self, leader: &WatchedLeader) {
        let address = self.addresses.next(leader.node, &leader.address);
        let Ok(channel) = self.connector.channel(&address) else {
            return std::future::pending().await;
        };
        let request = HealthCheckRequest::default();
        match HealthClient::new(channel).watch(request).await {
            Ok(stream) => {
                let mut stream = stream.into_inner();
                while let Ok(Some(_)) = stream.message().await {}
            }
            // The leader does not offer health streams.
            Err(error) if error.code() == Code::Unimplemented => std::future::pending().await,
            Err(_) => {
                self.addresses.note_failure(leader.node, &address);
                sleep(PROBE_INTERVAL).await;
            }
        }
    }

    async fn until_leader_changes(&self, followed: Option<&WatchedLeader>) {
        let mut changes = self.followed.clone();
        if changes.wait_for(|now| now.as_ref() != followed).await.is_err() {
            // The replica has stopped, and cancels this task.
            std::future::pending().await
        }
    }

    async fn replace_dead_leader(&self) {
        let Some(followed) = self.followed_leader() else {
            return;
        };
        // A leader that has moved may still be listed at its old address.
        for address in self.addresses.all(followed.node, &followed.address) {
            if !self.is_dead(followed.node, &address).await {
                return;
            }
        }
        sleep(STAGGER * self.voters_ahead(followed.node).await).await;
        if self.followed_leader().as_ref() != Some(&followed) {
            return;
        }
        let node = self.raft.server_metrics().borrow_watched().id;
        let leader = &followed.address;
        tracing::warn!(leader, "leader process is dead; starting an election");
        // As in a leadership transfer, other nodes then ignore the old leader's lease.
        let request = TransferLeaderRequest::new(followed.vote, node, None);
        match self.raft.handle_transfer_leader(request).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::info!(%error, "early election refused; waiting for the election timeout")
            }
            Err(error) => tracing::debug!(%error, "early election not started: the replica has stopped"),
        }
    }

    /// Number of voters that precede this one in elections, without the leader.
    async fn voters_ahead(&self, leader: u64) -> u32 {
        let mut candidates = self.candidates(leader).await;
        // The voters must agree on the order of elections, and entries still in flight from the leader may
        // change it. So the log positions are reread until they are stable.
        for _ in 1..LOG_READS {
            let before = std::mem::replace(&mut candidates, self.candidates(leader).await);
            if candidates == before {
                break;
            }
        }
        let (this, others) = candidates;
        let ahead = others.into_iter().filter(|other| other.precedes(this));
        u32::try_from(ahead.count()).unwrap_or(u32::MAX)
    }

    /// This voter and the others, without the leader. A voter that does not reply is assumed to have a log as
    /// long as this node's.
    async fn candidates(&self, leader: u64) -> (Candidate, Vec<Candidate>) {
        let (node, last_log, membership) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let last_log = metrics.last_log_index.unwrap_or_default();
            (metrics.id, last_log, Arc::clone(&metrics.membership_config))
        };
        let others = membership
            .voter_ids()
            .filter(|voter| ![node, leader].contains(voter));
        let others = others.filter_map(|voter| Some((voter, &membership.get_node(&voter)?.addr)));
        let others = others.map(async |(node, address)| Candidate {
            node,
            last_log: self.last_log(node, address).await.unwrap_or(last_log),
        });
        (Candidate { node, last_log }, join_all(others).await)
    }

    /// The voter's last log index. None if the call fails or times out.
    async fn last_log(&self, voter: u64, address: &str) -> Option<u64> {
        let address = self.addresses.next(voter, address);
        let channel = self.connector.channel(&address).ok()?;
        let status = self.status(channel, LOG_TIMEOUT).await.ok()?.ok()?;
        let status = status.get_ref();
        (status.node == voter).then_some(status.last_log_index)
    }

    async fn status(
        &self,
        node: Channel,
        limit: Duration,
    ) -> Result<Result<Response<GetStatusReply>, Status>, Elapsed> {
        let request = GetStatusRequest {
            cluster: self.cluster.to_string(),
            omit_participants: true,
            participants_after: String::new(),
        };
        timeout(limit, AdminClient::new(node).get_status(request)).await
    }

    fn followed_leader(&self) -> Option<WatchedLeader> {
        self.followed.borrow().clone()
    }

    /// Whether the address refuses connections, or another node serves there.
    async fn is_dead(&self, leader: u64, address: &str) -> bool {
        for _ in 0..PROBES {
            // Uses a new channel, because an existing channel may detect the failure late.
            let Ok(channel) = self.connector.channel(address) else {
                return false;
            };
            match self.status(channel, PROBE_TIMEOUT).await {
                Ok(Err(error)) if is_connection_refused(&error) => return true,
                // Probes again, because a dying process resets connections before it starts to refuse them.
                Ok(Err(_)) => sleep(PROBE_INTERVAL).await,
                Ok(Ok(reply)) => return reply.get_ref().node != leader,
                Err(_) => return false,
            }
        }
        false
    }
}

/// Whether the connection was refused: the host is up, and no process listens.
pub(crate) fn is_connection_refused(error: &(dyn Error + 'static)) -> bool {
    causes(error)
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
}

/// The last contact with the leader: when its last message arrived, and when one of its streams broke.
#[derive(Default)]
pub(in crate::raft) struct LeaderContact {
    last_message: Mutex<Option<Instant>>,
    stream_broke: Notify,
}

impl LeaderContact {
    pub(super) fn note_message(&self) {
        *self.last_message.lock() = Some(Instant::now());
    }

    /// Whether a leader has sent a message within `time`.
    pub(in crate::raft) fn within(&self, time: Duration) -> bool {
        let last = *self.last_message.lock();
        last.is_some_and(|last| last.elapsed() <= time)
    }

    /// To be called when a stream of requests breaks, as it does when the leader's process dies.
    pub(super) fn note_broken_stream(&self) {
        self.stream_broke.notify_one();
    }

    pub(super) async fn until_stream_breaks(&self) {
        self.stream_broke.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_campaign_in_order_of_longest_log_then_lowest_id() {
        for (logs, order) in [
            ([7, 7, 7], [1, 2, 3]),
            ([6, 7, 7], [2, 3, 1]),
            ([5, 6, 7], [3, 2, 1]),
        ] {
            let voters = [1, 2, 3].map(|node| Candidate {
                node,
                last_log: logs[node as usize - 1],
            });
            for voter in voters {
                let ahead = voters.iter().filter(|other| other.precedes(voter)).count();
                assert_eq!(order[ahead], voter.node, "{logs:?}");
            }
        }
    }
}
