//! Replaces a node as an operator does: adds a new one under a new id, removes the oldest permanently, and
//! restarts the participants with the new addresses. Sometimes the oldest is the leader, and removes itself.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::target::LEADER_TIMEOUT;
use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};
use crate::cluster::{Cluster, Member};

pub(super) struct Membership {
    evidence: Option<String>,
}

impl Membership {
    pub(super) fn new() -> Self {
        Self { evidence: None }
    }
}

impl Fault for Membership {
    fn name(&self) -> &'static str {
        "membership"
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(0..1000))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let oldest = cluster.layout().replaced + 1;
            let leads = cluster.wait_for_leader(LEADER_TIMEOUT).await? == oldest;
            if !leads && random.random_bool(0.5) {
                cluster.transfer_leader(oldest).await?;
            }
            let added = cluster.add_node().await?;
            let leader = cluster.wait_for_leader(LEADER_TIMEOUT).await?;
            let (removed, ended) = cluster.remove_oldest().await?;
            if !ended.success() {
                return Err(NemesisError::Other(format!(
                    "the removed node c{removed} exited with {ended}"
                )));
            }
            let leading = if removed == leader { ", the leader," } else { "" };
            let leader = cluster.wait_for_leader(LEADER_TIMEOUT).await?;
            let status = cluster.wait_for_status(leader, LEADER_TIMEOUT).await;
            self.evidence = status.and_then(|status| {
                let is_voter = |id: u64| status.nodes.iter().any(|node| node.node == id && node.voter);
                let known = &status.known_nodes;
                let done = is_voter(added) && !is_voter(removed) && known.contains(&added);
                done.then(|| {
                    format!(
                        "c{leader} reports: c{added} is a voter, c{removed} is not; known nodes {known:?}"
                    )
                })
            });
            Ok(format!("c{added} added, c{removed}{leading} removed"))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let participants: Vec<Member> = (1..=cluster.layout().participants)
                .flat_map(|number| cluster.targets_at(Member::Participant(number)))
                .collect();
            for participant in participants {
                // Without a restart the participant would have no current node's address after several
                // replacements.
                let ended = cluster.restart(participant).await?;
                if !ended.success() {
                    return Err(NemesisError::Other(format!(
                        "{participant} ended with {ended} after SIGTERM"
                    )));
                }
                cluster.note_healed();
                cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            }
            Ok(self.evidence.take().map(FaultEffect::from))
        }
        .boxed()
    }
}
