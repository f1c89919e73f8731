//! Logs once when a node becomes unreachable for replication or for vote requests, and once when it answers
//! again.
//!
//! openraft logs dozens of messages a second for each dead node. [`LOG_FILTER`](unanimo_program::LOG_FILTER) suppresses
//! those, and this module replaces them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::raft::types::NodeId;

/// Failed vote requests that are further apart than this count as separate outages, because a node sends them
/// only during elections.
const OUTAGE_GAP: Duration = Duration::from_secs(30);

/// The calls whose failures are tracked.
#[derive(Clone, Copy)]
pub(super) enum RaftCalls {
    Replication,
    Votes,
}

pub(super) struct Reachability {
    calls: RaftCalls,
    /// How long attempts have to fail before a warning, so that transient failures are not logged.
    threshold: Duration,
    outages: Mutex<BTreeMap<NodeId, Outage>>,
}

struct Outage {
    failing_since: Instant,
    last_failure: Instant,
    logged: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    Unreachable,
    Reachable { after: Duration },
}

impl Reachability {
    pub(super) fn new(calls: RaftCalls, threshold: Duration) -> Self {
        Self {
            calls,
            threshold,
            outages: Mutex::default(),
        }
    }

    pub(in crate::raft) fn answered(&self, node: NodeId, address: &str) -> Option<Event> {
        let outage = self.lock().remove(&node).filter(|outage| outage.logged)?;
        let after = outage.failing_since.elapsed();
        match self.calls {
            RaftCalls::Replication => tracing::info!(%node, address, ?after, "follower reachable again"),
            RaftCalls::Votes => tracing::info!(%node, address, ?after, "voter reachable again"),
        }
        Some(Event::Reachable { after })
    }

    /// Has to be called for every failed attempt.
    pub(in crate::raft) fn failed(&self, node: NodeId, address: &str, error: &dyn Display) -> Option<Event> {
        let mut outages = self.lock();
        let now = Instant::now();
        if matches!(self.calls, RaftCalls::Votes) {
            outages.retain(|_, outage| now - outage.last_failure <= OUTAGE_GAP);
        }
        let outage = outages.entry(node).or_insert(Outage {
            failing_since: now,
            last_failure: now,
            logged: false,
        });
        outage.last_failure = now;
        if outage.logged || outage.failing_since.elapsed() < self.threshold {
            return None;
        }
        outage.logged = true;
        match self.calls {
            RaftCalls::Replication => {
                tracing::warn!(%node, address, %error, "follower unreachable; replication resumes once it replies");
            }
            RaftCalls::Votes => tracing::warn!(
                %node,
                address,
                %error,
                "vote requests fail; start the node, or raise raft.election_min_ms if it is slow to answer"
            ),
        }
        Some(Event::Unreachable)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Outage>> {
        self.outages.lock()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_outage_and_its_recovery_are_each_logged_once() {
        let reachability = Reachability::new(RaftCalls::Replication, Duration::from_millis(600));
        let failed = |node| reachability.failed(NodeId(node), "peer:1", &"connection refused");
        let answered = |node| reachability.answered(NodeId(node), "peer:1");
        // A transient failure.
        assert_eq!(failed(2), None);
        assert_eq!(answered(2), None);
        let mut changes = Vec::new();
        for _ in 0..1000 {
            changes.extend(failed(2));
            assert_eq!(answered(3), None);
            advance(Duration::from_millis(10)).await;
        }
        assert_eq!(changes, [Event::Unreachable]);
        let after = Duration::from_secs(10);
        assert_eq!(answered(2), Some(Event::Reachable { after }));
        assert_eq!(answered(2), None);
        assert_eq!(failed(2), None);
    }

    #[tokio::test(start_paused = true)]
    async fn each_sustained_election_failure_is_logged() {
        let reachability = Reachability::new(RaftCalls::Votes, Duration::from_millis(600));
        for (requests, expected) in [(1, 0), (1, 0), (200, 1), (200, 1)] {
            let mut warnings = 0;
            for _ in 0..requests {
                warnings += usize::from(reachability.failed(NodeId(2), "peer:1", &"timeout").is_some());
                advance(Duration::from_millis(400)).await;
            }
            assert_eq!(warnings, expected, "{requests} requests");
            advance(OUTAGE_GAP).await;
        }
    }
}
