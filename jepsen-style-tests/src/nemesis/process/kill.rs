//! `kill -9` of some processes simultaneously. They are restarted later, in random order.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use crate::cluster::{Cluster, Member};
use crate::nemesis::target::{Target, names};
use crate::nemesis::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};

pub(super) struct Kill {
    target: Target,
    /// The killed processes with their process ids, in the order of their restarts.
    killed: Vec<(Member, u32)>,
}

/// One fault for each target.
pub(super) fn all() -> Vec<Box<dyn Fault>> {
    let targets = [
        Target::Leader,
        Target::Participant,
        Target::Follower,
        Target::Several,
        Target::All,
    ];
    targets.map(of).into()
}

pub(super) fn of(target: Target) -> Box<dyn Fault> {
    let killed = Vec::new();
    Box::new(Kill { target, killed })
}

impl Fault for Kill {
    fn name(&self) -> &'static str {
        match self.target {
            Target::Leader => "kill-leader",
            Target::Participant => "kill-participant",
            Target::Agents => "kill-agents",
            Target::Follower => "kill-follower",
            Target::Several => "kill-several",
            Target::All => "kill-all",
        }
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(match self.target {
            Target::Leader | Target::Participant | Target::Several => random.random_range(200..3000),
            // Long enough to check that the other nodes keep committing.
            Target::Follower => random.random_range(200..5500),
            // Up to beyond the deadlines of the prepared tickets.
            Target::Agents => random.random_range(200..7000),
            Target::All => random.random_range(0..1500),
        })
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            self.killed.clear();
            let mut members = self.target.members(cluster, random).await?;
            for member in &members {
                let Some(process) = cluster.process(*member) else {
                    return Err(NemesisError::Other(format!("{member} is not running")));
                };
                self.killed.push((*member, process));
            }
            cluster.kill_together(&members)?;
            self.killed.shuffle(random);
            members.sort_unstable();
            Ok(format!("kill -9 of {}", names(&members)))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let killed = std::mem::take(&mut self.killed);
            let mut again = BTreeMap::new();
            for (member, process) in &killed {
                cluster.start_process(*member)?;
                again.insert(*member, (*process, cluster.process(*member)));
            }
            cluster.note_healed();
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            let evidence = again.into_iter().map(|(member, (process, again))| {
                let again = again?;
                (again != process).then(|| format!("{member} was process {process} and is process {again}"))
            });
            let evidence: Option<Vec<String>> = evidence.collect();
            Ok(evidence
                .filter(|evidence| !evidence.is_empty())
                .map(|evidence| evidence.join(", ").into()))
        }
        .boxed()
    }
}
