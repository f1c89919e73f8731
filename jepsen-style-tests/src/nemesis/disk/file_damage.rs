//! Damages a file of a process while it is down. The process may refuse to start and log the reason; the
//! fault then restores the original files. Or the process may serve correct data, because it rebuilds the
//! file or does not read it. If it reads the damaged part later, it may exit and log the reason then.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::damage::{Damage, DamageKind};
use super::saved_files::{FolderCopy, sync};
use super::start::{NO_REASON, Start, StartOutcome};
use super::{Fault, FaultEffect, NemesisError, Response, failed, one_process, restore_health};
use crate::cluster::{Cluster, Member};

/// Part of the log message of a participant or a coordinator that rebuilds its damaged table.
const REBUILDING: &str = "rebuilding it from";

struct DamagedFile {
    kind: DamageKind,
    started: Option<DamagedProcess>,
}

struct DamagedProcess {
    member: Member,
    damage: Damage,
    saved: FolderCopy,
    start: Start,
}

/// One fault for each kind of damage.
pub(super) fn all() -> Vec<Box<dyn Fault>> {
    [DamageKind::Flip, DamageKind::Truncate]
        .map(|kind| Box::new(DamagedFile { kind, started: None }) as Box<dyn Fault>)
        .into()
}

impl Fault for DamagedFile {
    fn name(&self) -> &'static str {
        match self.kind {
            DamageKind::Flip => "bit-flip",
            DamageKind::Truncate => "truncate",
        }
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
            let (member, process) = one_process(cluster, random).await?;
            cluster.kill_together(&[member])?;
            let saved = FolderCopy::of(cluster, member, "").await;
            let saved = saved.map_err(failed(format!("cannot save the data of {member}")))?;
            let damage = Damage::inflict(&cluster.data(member), self.kind, random);
            let damage = damage.map_err(failed(format!("cannot damage the data of {member}")))?;
            // A later power loss must not undo the damage.
            sync(&cluster.data(member)).await.map_err(failed(member))?;
            let start = Start::of(cluster, member)?;
            let (file, what) = (damage.file.display(), &damage.what);
            let what = format!("kill -9 of {member} (process {process}); {file}: {what}");
            self.started = Some(DamagedProcess {
                member,
                damage,
                saved,
                start,
            });
            Ok(what)
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some(started) = self.started.take() else {
                return Ok(None);
            };
            let mut effect = started.wait_for_effect(cluster).await?;
            restore_health(cluster, Some(started.member)).await?;
            let panics = started.start.expected_panics();
            effect.description += &panics.map_err(failed("cannot read the process log"))?;
            Ok(Some(effect))
        }
        .boxed()
    }
}

impl DamagedProcess {
    /// Waits for the outcome of the start. Restores the original files where necessary.
    async fn wait_for_effect(&self, cluster: &mut Cluster) -> Result<FaultEffect, NemesisError> {
        let member = self.member;
        let outcome = self.start.outcome(cluster).await?;
        let output = self
            .start
            .output()
            .map_err(failed("cannot read the process log"))?;
        match outcome {
            StartOutcome::Refused {
                why,
                after_serving: true,
            } if why.starts_with(NO_REASON) => Err(NemesisError::Other(format!(
                "{member} served with {} damaged, and then exited: {why}",
                self.damage.file.display()
            ))),
            // The process found the damage after it had served. The original files are not restored, because
            // they lack the branches that it has prepared since its start.
            StartOutcome::Refused {
                why,
                after_serving: true,
            } => Ok(Response::Served.described_as(format!(
                "{member} served, and exited when it found the damage: {why}"
            ))),
            StartOutcome::Refused { why, .. } => {
                self.saved.restore().await.map_err(failed(member))?;
                let (response, named) = match self.damage.is_named_in(&why) {
                    true => (Response::Refused, ""),
                    false => (Response::RefusedWithoutFile, ", but does not name the file"),
                };
                Ok(response.described_as(format!("{member} refused to start{named}: {why}")))
            }
            // The process may detect the damage later, when it reads that part of the file.
            StartOutcome::Served => {
                cluster.excuse_exit_at_any_time(member);
                Ok(Response::Served.described_as(match output.contains(REBUILDING) {
                    true => format!("{member} served: it has rebuilt the table"),
                    false => format!("{member} served, and its data agrees with the others"),
                }))
            }
            StartOutcome::TimedOut => {
                let last = output.lines().last().unwrap_or("nothing");
                Err(NemesisError::Other(format!(
                    "the start of {member} timed out: it neither served nor refused to start; its last log line is: {last}"
                )))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rebuild_marker_matches_participant_and_coordinator_logs() {
        let participant = include_str!("../../../../participant/src/participant/start.rs");
        let coordinator = include_str!("../../../../coordinator/src/node/parts.rs");
        assert!(participant.contains(REBUILDING));
        assert!(coordinator.contains(REBUILDING));
    }
}
