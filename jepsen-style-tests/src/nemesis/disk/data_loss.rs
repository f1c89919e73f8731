//! Restarts a process with an empty data folder. The cluster has to refuse the process, because its prepares
//! or votes are lost.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::saved_files::{FolderCopy, clear, sync};
use super::start::Start;
use super::{Fault, FaultEffect, NemesisError, Target, failed, old_copy, one_of, restore_health};
use crate::cluster::{Cluster, Member};

/// Fault that restarts a process with an empty data folder, then restores its data.
struct WipedFolder {
    target: Target,
    started: Option<(Member, FolderCopy, Start)>,
}

/// One fault for each kind of process.
pub(super) fn all() -> Vec<Box<dyn Fault>> {
    [Target::Follower, Target::Participant]
        .map(|target| {
            Box::new(WipedFolder {
                target,
                started: None,
            }) as Box<dyn Fault>
        })
        .into()
}

impl Fault for WipedFolder {
    fn name(&self) -> &'static str {
        match self.target {
            Target::Participant => "wiped-participant",
            _ => "wiped-coordinator",
        }
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(0..2000))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let (member, process) = one_of(cluster, self.target, random).await?;
            // Without this wait the other nodes may have no record of the process, and could not refuse it.
            cluster.wait_until_healthy(super::HEALTHY_TIMEOUT).await?;
            cluster.kill_together(&[member])?;
            let saved = FolderCopy::of(cluster, member, "")
                .await
                .map_err(failed(member))?;
            clear(&cluster.data(member)).map_err(failed(member))?;
            sync(&cluster.data(member)).await.map_err(failed(member))?;
            let start = Start::of(cluster, member)?;
            self.started = Some((member, saved, start));
            Ok(format!(
                "kill -9 of {member} (process {process}), which restarts with an empty data folder"
            ))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some((member, saved, start)) = self.started.take() else {
                return Ok(None);
            };
            let effect = old_copy::outcome(cluster, member, &start, None, &saved).await?;
            restore_health(cluster, None).await?;
            Ok(Some(effect))
        }
        .boxed()
    }
}
