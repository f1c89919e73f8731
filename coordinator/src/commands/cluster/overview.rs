//! The data that the page shows: the output of `unanimo status`, and of `unanimo why` for some stuck
//! transactions.
//!
//! The page declares its data unknown after less than three seconds. So the [`Overview`] has only what the nodes
//! answer from their own state, and does not wait long for a node. Explanations need calls to participants,
//! which may hang, and are read separately.

use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};
use unanimo_core::TransactionId;
use unanimo_proto::v1;
use unanimo_proto::v1::transaction_status::State;

use super::status::ClusterStatus;
use super::transactions::TransactionQuery;
use super::view::{ANSWER_TIMEOUT, ClusterView, SharedChannels};
use super::why::Explanation;
use super::{ClusterOperator, OperatorError};
use crate::commands::participant_state::ParticipantState;

/// Timeout of a status call while the nodes answer quickly.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
/// How many stuck transactions are shown without a leader, which otherwise selects them.
const MAX_STUCK: usize = 10;
/// Timeout for following a chain of locks. A member that hangs costs two seconds for each transaction in the
/// chain.
const CHAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of participants shown. Participants that need attention have priority.
const MAX_SHOWN_PARTICIPANTS: usize = 200;
/// The problems of more participants than this become one, because the table of participants has the details.
const MAX_PARTICIPANT_PROBLEMS: usize = 3;

/// A cluster and its participants.
pub(crate) struct Overview {
    status: ClusterStatus,
    /// The number of all participants, including those not shown. None if the participants could not be read.
    participant_count: Option<usize>,
}

impl ClusterOperator {
    /// Queries all nodes. Reads the participants from the leader only if the cache has expired. The timeout
    /// grows with the `slowest_answer` of the last overview, so that an overloaded cluster is still shown.
    pub(crate) async fn overview(
        &self,
        connections: SharedChannels,
        slowest_answer: Duration,
        cache: &mut ParticipantCache,
    ) -> Result<Overview, OperatorError> {
        let seconds = slowest_answer.saturating_mul(4).as_secs();
        let patience = Duration::from_secs(seconds).clamp(SHORT_TIMEOUT, ANSWER_TIMEOUT);
        let view = ClusterView::collect(connections, &self.nodes, patience).await?;
        cache.keep_only_from(view.leader_status().map(|leader| leader.epoch));
        let (participants, waiting) =
            tokio::join!(cache.get(view.participants()), view.census(Duration::ZERO));
        Ok(Overview {
            participant_count: participants.as_ref().map(Vec::len).ok(),
            status: ClusterStatus::new(view, participants, waiting),
        })
    }

    /// The JSON of `unanimo why --json` for some stuck transactions of each kind, with state and members as
    /// text.
    pub(crate) async fn explain_stuck(&self, overview: &Overview) -> Result<Value, OperatorError> {
        let status = &overview.status;
        let transactions = match &status.waiting {
            Some(census) => census.examples.clone(),
            None => {
                let query = TransactionQuery {
                    participant: None,
                    older_than: TransactionQuery::STUCK,
                    limit: MAX_STUCK,
                };
                let listed = self.transactions_in(&status.view, &query).await?.transactions;
                listed.into_iter().map(|known| known.transaction).collect()
            }
        };
        let ids = transactions.iter().filter_map(|id| id.parse().ok());
        let explained = join_all(ids.map(|transaction| self.explain(status, transaction))).await;
        let explained = explained.into_iter().filter_map(Result::transpose);
        explained
            .map(|explanation| Ok(explanation?.object_with_texts()))
            .collect()
    }

    /// None if the transaction has ended since it was listed.
    async fn explain(
        &self,
        status: &ClusterStatus,
        transaction: TransactionId,
    ) -> Result<Option<Explanation>, OperatorError> {
        let (view, participants) = (&status.view, &status.participants);
        let known = self.find(view, transaction).await?;
        if known.as_ref().is_none_or(|known| known.state() == State::Ended) {
            return Ok(None);
        }
        let mut explanation = Explanation::new(view, participants, transaction, known);
        // After a timeout the first lock of the chain is reported as the cause.
        let _ = timeout(CHAIN_TIMEOUT, self.explain_locks(view, &mut explanation)).await;
        Ok(Some(explanation))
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

    pub(crate) fn slowest_answer(&self) -> Duration {
        self.status.view.slowest_answer()
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.status.view.leader().is_some()
    }

    /// The latest decisions of each node of this cluster.
    pub(crate) fn decisions(&self) -> impl Iterator<Item = (u64, &v1::DecisionSample)> {
        self.status.view.answering().flat_map(|(node, status)| {
            let samples = status.recent_decisions.iter().chain(&status.current_decisions);
            samples.map(|sample| (node.id, sample))
        })
    }

    /// The wall clock of the leader, or else of any node.
    pub(crate) fn now_unix_ms(&self) -> u64 {
        let status = self.status.view.status();
        status.map_or(0, |status| status.wall_clock_unix_ms)
    }

    /// The audit trail of the leader, or else of any node.
    pub(crate) async fn audit_trail(&self) -> Result<Vec<v1::AuditEntry>, OperatorError> {
        let view = &self.status.view;
        let node = view.source().ok_or(OperatorError::NoLeader)?;
        view.operator(node)?.audit_entries().await
    }

    /// The JSON of `unanimo status --json`, with the participants that need attention first.
    pub(crate) fn object(&self) -> Value {
        let status = &self.status;
        let mut shown: Vec<_> = status.participants.iter().collect();
        shown.sort_by_cached_key(|known| {
            // Answering and idle participants keep their order, so that rows do not jump.
            let state = status.state(known).min(ParticipantState::Answering);
            let is_awaited = status
                .waiting_for(&known.participant)
                .is_some_and(|count| count > 0);
            let has_aborts = known
                .outcomes
                .as_ref()
                .is_some_and(|known| !known.aborts.is_empty());
            (!is_awaited, state, !has_aborts)
        });
        let shown = shown.into_iter().take(MAX_SHOWN_PARTICIPANTS);
        let mut problems = status.participant_problems();
        if problems.len() > MAX_PARTICIPANT_PROBLEMS {
            let (failing, all) = (problems.len(), status.participants.len());
            problems = vec![format!(
                "{failing} of {all} participants fail: the table of participants has their errors"
            )];
        }
        json!({
            "status": status.object_with(shown, &status.problems_with(problems)),
            "participant_count": self.participant_count,
            "stuck_count": status.waiting.as_ref().map(|census| census.stuck),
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
    /// The term of the leader that has reported them. None without a leader.
    term: Option<u64>,
}

impl ParticipantCache {
    /// Drops the participants if another leader has reported them, because their state is that leader's.
    fn keep_only_from(&mut self, term: Option<u64>) {
        if std::mem::replace(&mut self.term, term) != term {
            self.read_at = None;
        }
    }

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
        };
        let samples = overview.decisions().map(|(_, sample)| sample);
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
