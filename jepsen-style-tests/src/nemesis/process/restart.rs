//! Restarts every process but the second ones of stores in sequence with SIGTERM. Each has to exit
//! with 0, and the cluster has to be healthy before the next restart.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use crate::cluster::Cluster;
use crate::nemesis::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};

pub(super) struct RollingRestart {
    evidence: Vec<String>,
}

impl RollingRestart {
    pub(super) fn new() -> Self {
        Self { evidence: Vec::new() }
    }
}

impl Fault for RollingRestart {
    fn name(&self) -> &'static str {
        "rolling-restart"
    }

    fn draw_duration(&self, _: &mut StdRng) -> Duration {
        Duration::ZERO
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            self.evidence.clear();
            let hosts = cluster.layout().members();
            let mut members: Vec<_> = hosts.flat_map(|host| cluster.targets_at(host)).collect();
            members.shuffle(random);
            for member in members {
                let before = cluster.process(member);
                let ended = cluster.restart(member).await?;
                if !ended.success() {
                    return Err(NemesisError::Other(format!(
                        "{member} ended with {ended} after SIGTERM"
                    )));
                }
                cluster.note_healed();
                cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
                if let (Some(before), Some(again)) = (before, cluster.process(member)) {
                    self.evidence
                        .push(format!("{member} was process {before} and is process {again}"));
                }
            }
            Ok("SIGTERM of every coordinator and participant in sequence; each exited with 0".to_owned())
        }
        .boxed()
    }

    fn end<'a>(&'a mut self, _: &'a mut Cluster) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        let evidence = std::mem::take(&mut self.evidence);
        async move { Ok((!evidence.is_empty()).then(|| evidence.join(", ").into())) }.boxed()
    }
}
