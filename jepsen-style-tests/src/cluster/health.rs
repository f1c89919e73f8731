//! Waits until the cluster is healthy, which is the precondition of each fault.

use std::process::ExitStatus;
use std::time::Duration;

use tokio::time::Instant;
use unanimo_proto::v1::GetStatusReply;
use unanimo_proto::v1::get_status_reply::Role;

use super::{Cluster, ClusterError, Member};

const POLL_INTERVAL: Duration = Duration::from_millis(30);

impl Cluster {
    /// Waits until the cluster tolerates the next fault: every process serves, all nodes follow one leader
    /// and have applied its log up to the time of this call, and every participant is registered. Fails if a
    /// process exits unexpectedly.
    pub async fn wait_until_healthy(&mut self, within: Duration) -> Result<(), ClusterError> {
        let deadline = Instant::now() + within;
        let mut target_index = None;
        loop {
            if let Some((member, status)) = self.ended().into_iter().next() {
                return Err(ClusterError::Ended { member, status });
            }
            let condition = match self.unmet_condition(&mut target_index).await {
                None => return Ok(()),
                Some(condition) => condition,
            };
            if Instant::now() >= deadline {
                return Err(ClusterError::TimedOut {
                    what: format!("the recovery of the cluster ({condition})"),
                    within,
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// As [`wait_until_healthy`](Self::wait_until_healthy), after a fault that may cause this process to
    /// exit, possibly with a delay. Restarts the process after an exit, and returns the exit status.
    pub async fn wait_until_healthy_except(
        &mut self,
        member: Member,
        within: Duration,
    ) -> Result<Option<ExitStatus>, ClusterError> {
        let status = match self.wait_until_healthy(within).await {
            Ok(()) => return Ok(None),
            Err(ClusterError::Ended {
                member: ended,
                status,
            }) if ended == member => status,
            Err(error) => return Err(error),
        };
        self.start_process(member)?;
        self.wait_until_healthy(within).await?;
        Ok(Some(status))
    }

    /// The first health condition that does not hold, if any. `target_index` caches the leader's last log
    /// index from the first call that found one.
    async fn unmet_condition(&self, target_index: &mut Option<u64>) -> Option<String> {
        let nodes = self.layout().nodes();
        let asked = nodes.map(|node| async move { (node, self.status(node).await) });
        let mut answers: Vec<(u64, GetStatusReply)> = Vec::new();
        for (node, answer) in futures::future::join_all(asked).await {
            match answer {
                Some(answer) => answers.push((node, answer)),
                None => return Some(format!("{} does not answer", Member::Coordinator(node))),
            }
        }
        let Some((leader, leader_status)) = answers.iter().find(|(_, answer)| answer.ready) else {
            return Some("there is no leader".to_owned());
        };
        let mut voters: Vec<u64> = leader_status
            .nodes
            .iter()
            .filter(|node| node.voter)
            .map(|node| node.node)
            .collect();
        voters.sort_unstable();
        if voters != self.layout().nodes().collect::<Vec<_>>() {
            return Some(format!("the voters are {voters:?}"));
        }
        let target_index = *target_index.get_or_insert(leader_status.last_log_index);
        for (node, answer) in &answers {
            let follows = answer.leader == *leader && matches!(answer.role(), Role::Leader | Role::Follower);
            if !follows || answer.applied_index < target_index {
                return Some(format!("{} has not caught up", Member::Coordinator(*node)));
            }
        }
        let asked = self.members().into_iter().map(|member| async move {
            match member {
                Member::Coordinator(_) => None,
                Member::Participant(_) | Member::Second(_) => {
                    let status = self.participant_status(member).await;
                    (!status.is_some_and(|status| status.registered))
                        .then(|| format!("{member} is not registered"))
                }
                Member::Service(_) => {
                    (!self.answers(member).await).then(|| format!("{member} does not answer"))
                }
            }
        });
        futures::future::join_all(asked)
            .await
            .into_iter()
            .flatten()
            .next()
    }
}
