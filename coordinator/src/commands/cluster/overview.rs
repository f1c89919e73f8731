//! The data that `unanimo page` shows: the output of `unanimo status`, and of `unanimo why` for the stuck
//! transactions.

use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};
use unanimo_core::TransactionId;
use unanimo_proto::v1;
use unanimo_proto::v1::participant_status::Health;
use unanimo_proto::v1::transaction_status::State;

use super::status::ClusterStatus;
use super::transactions::TransactionQuery;
use super::view::ClusterView;
use super::why::Explanation;
use super::{ClusterOperator, OperatorError};

/// How many of the stuck transactions are shown. Each costs a call to its members.
const MAX_STUCK: usize = 10;
/// Timeout for following a chain of locks. A member that hangs costs two seconds for each transaction in the
/// chain.
const CHAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of participants shown. Participants that need attention have priority.
const MAX_SHOWN_PARTICIPANTS: usize = 200;

/// A cluster, its participants, and its stuck transactions.
pub(crate) struct Overview {
    status: ClusterStatus,
    /// The number of all participants, including those not shown. None if the participants could not be read.
    participant_count: Option<usize>,
    stuck: Vec<Explanation>,
    /// Whether `stuck` is known to be complete.
    stuck_is_complete: bool,
}

impl ClusterOperator {
    /// Queries all nodes. Reads the participants from the leader only if the cache has expired.
    pub(crate) async fn overview(&self, cache: &mut ParticipantCache) -> Result<Overview, OperatorError> {
        let view = self.view().await?;
        let participants = cache.get(self.participants(&view)).await;
        let participant_count = participants.as_ref().map(Vec::len).ok();
        let mut status = self.status_with(view, participants).await;
        let query = TransactionQuery {
            participant: None,
            older_than: TransactionQuery::STUCK,
            limit: MAX_STUCK,
        };
        let (listed, stuck_is_complete) = match self.transactions_in(&status.view, &query).await {
            Ok(list) => {
                let is_complete = list.is_complete() && list.has_leader;
                (list.transactions, is_complete)
            }
            Err(error) => {
                status.gaps.push(error.to_string());
                (Vec::new(), false)
            }
        };
        let explained = listed.into_iter().map(|known| self.explain(&status, known));
        let stuck = join_all(explained).await.into_iter().flatten().collect();
        status.show_participants(MAX_SHOWN_PARTICIPANTS);
        Ok(Overview {
            status,
            participant_count,
            stuck,
            stuck_is_complete,
        })
    }

    /// None if the transaction has ended since it was listed.
    async fn explain(&self, status: &ClusterStatus, listed: v1::TransactionStatus) -> Option<Explanation> {
        let transaction: TransactionId = listed.transaction.parse().ok()?;
        // Looks the transaction up, because the list omits what its members wait for.
        let known = match self.find(&status.view, transaction).await {
            Ok(found) => found?,
            Err(_) => listed,
        };
        if known.state() == State::Ended {
            return None;
        }
        let (view, participants) = (&status.view, &status.participants);
        let mut explanation = Explanation::new(view, participants, transaction, Some(known));
        // After a timeout the first lock of the chain is reported as the cause.
        let _ = timeout(CHAIN_TIMEOUT, self.explain_locks(view, &mut explanation)).await;
        Some(explanation)
    }
}

impl ClusterStatus {
    /// Keeps at most this many participants, preferring those that need attention.
    fn show_participants(&mut self, limit: usize) {
        let mut participants = std::mem::take(&mut self.participants);
        participants.sort_by_cached_key(|known| {
            let is_fine = matches!(known.health(), Health::Unspecified | Health::Answering);
            (
                is_fine && self.waiting_for(&known.participant) == 0,
                known.participant.clone(),
            )
        });
        participants.truncate(limit);
        self.participants = participants;
    }
}

impl Overview {
    /// The address of each node, and whether it answers. Includes nodes of another cluster of the same name,
    /// so that the page queries them again and keeps showing them.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (&str, bool)> {
        let ClusterView { nodes, foreign, .. } = &self.status.view;
        let nodes = nodes.iter().chain(foreign);
        nodes.map(|node| (node.address.as_str(), node.answer.is_ok()))
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.status.view.leader().is_some()
    }

    /// The latest decisions of each node of this cluster.
    pub(crate) fn decisions(&self) -> impl Iterator<Item = (u64, &[v1::DecisionSample])> {
        let answering = self.status.view.answering();
        answering.map(|(node, status)| (node.id, status.recent_decisions.as_slice()))
    }

    /// The wall clock of the leader, or else of any node.
    pub(crate) fn now_unix_ms(&self) -> u64 {
        let status = self.status.view.status();
        status.map_or(0, |status| status.wall_clock_unix_ms)
    }

    /// The JSON of `unanimo status --json` and, for each stuck transaction, that of `unanimo why --json` with
    /// state and members as text.
    pub(crate) fn object(&self) -> Value {
        let stuck = self.stuck.iter().map(Explanation::object_with_texts);
        json!({
            "status": self.status.object(),
            "participant_count": self.participant_count,
            "stuck": stuck.collect::<Vec<_>>(),
            "stuck_is_complete": self.stuck_is_complete,
        })
    }
}

/// Average number of participants that the page reads per second. The leader's work for a read grows with the
/// number of participants.
const READ_PER_SECOND: usize = 1000;

/// The participants as of the page's last read. The cache bounds the load that the page puts on the leader,
/// so its time to live grows with their number.
#[derive(Default)]
pub(crate) struct ParticipantCache {
    participants: Vec<v1::ParticipantStatus>,
    /// None before the first read.
    read_at: Option<Instant>,
}

impl ParticipantCache {
    /// The cached participants. Awaits `read` only if the cache has expired.
    pub(super) async fn get(
        &mut self,
        read: impl Future<Output = Result<Vec<v1::ParticipantStatus>, OperatorError>>,
    ) -> Result<Vec<v1::ParticipantStatus>, OperatorError> {
        let lifetime = Duration::from_secs((self.participants.len() / READ_PER_SECOND) as u64);
        if self.read_at.is_none_or(|at| at.elapsed() >= lifetime) {
            self.participants = read.await?;
            self.read_at = Some(Instant::now());
        }
        Ok(self.participants.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::super::view::{NodeAnswer, NodeView};
    use super::*;

    #[test]
    fn decisions_of_another_cluster_are_left_out() {
        let node = |committed| {
            let sample = v1::DecisionSample {
                committed,
                ..Default::default()
            };
            let status = v1::GetStatusReply {
                recent_decisions: vec![sample],
                ..Default::default()
            };
            NodeView {
                id: 1,
                address: String::new(),
                is_voter: true,
                answer: Ok(NodeAnswer {
                    status,
                    arrived: Duration::ZERO,
                    took: Duration::ZERO,
                }),
            }
        };
        let view = ClusterView {
            nodes: vec![node(7)],
            foreign: vec![node(8)],
            ..Default::default()
        };
        let overview = Overview {
            status: ClusterStatus {
                view,
                ..Default::default()
            },
            participant_count: None,
            stuck: Vec::new(),
            stuck_is_complete: true,
        };
        let samples = overview.decisions().flat_map(|(_, samples)| samples);
        let committed: Vec<u64> = samples.map(|sample| sample.committed).collect();
        assert_eq!(committed, [7]);
        assert_eq!(overview.nodes().count(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn many_participants_are_read_less_often_than_few() {
        let mut cache = ParticipantCache::default();
        // Each case has the number of participants, the number that the page shows, and the time until the
        // next read.
        for (count, shown, pause_ms) in [(1, 1, 0), (5000, 5000, 4999), (2, 5000, 1), (2, 2, 0), (3, 3, 0)] {
            let read = async { Ok::<_, OperatorError>(vec![v1::ParticipantStatus::default(); count]) };
            assert_eq!(cache.get(read).await.unwrap().len(), shown);
            tokio::time::advance(Duration::from_millis(pause_ms)).await;
        }
    }
}
