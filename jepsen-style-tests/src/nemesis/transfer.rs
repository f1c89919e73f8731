//! Transfers leadership to another node, as an operator does.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::target::{LEADER_TIMEOUT, Target};
use super::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};
use crate::cluster::{Cluster, Member};

pub(super) struct LeaderTransfer {
    evidence: Option<String>,
}

impl LeaderTransfer {
    pub(super) fn new() -> Self {
        Self { evidence: None }
    }
}

impl Fault for LeaderTransfer {
    fn name(&self) -> &'static str {
        "leader-transfer"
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
            let from = cluster.wait_for_leader(LEADER_TIMEOUT).await?;
            let before = cluster.wait_for_status(from, LEADER_TIMEOUT).await;
            let to = match Target::Follower.members(cluster, random).await?[..] {
                [Member::Coordinator(to)] => to,
                _ => unreachable!("a follower is one node"),
            };
            let after = cluster.transfer_leader(to).await?.epoch;
            cluster.note_healed();
            self.evidence = before
                .map(|status| status.epoch)
                .filter(|before| *before < after)
                .map(|before| format!("c{from} led in epoch {before}, c{to} leads in epoch {after}"));
            Ok(format!("leadership handed from c{from} to c{to}"))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            Ok(self.evidence.take().map(FaultEffect::from))
        }
        .boxed()
    }
}
