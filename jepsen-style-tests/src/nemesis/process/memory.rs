//! Limits the memory of a process to barely more than it uses. The process may be killed at any allocation,
//! and is restarted.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::memory_limit::{MemoryLimit, unavailable};
use crate::cluster::{Cluster, Member};
use crate::nemesis::target::{Target, process_of};
use crate::nemesis::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Memory {
    limited: Option<(Member, u32, MemoryLimit)>,
}

impl Memory {
    pub(super) fn new() -> Self {
        Self { limited: None }
    }
}

fn evaluate(
    member: Member,
    process: u32,
    ended: Option<ExitStatus>,
    hits: u64,
) -> Result<Option<String>, NemesisError> {
    match (ended, hits) {
        // SIGKILL comes from the OOM killer.
        (Some(ended), 0) if ended.signal() != Some(9) => Err(NemesisError::Other(format!(
            "{member} exited on its own ({ended}), and was never refused memory"
        ))),
        (Some(ended), hits) => Ok(Some(format!(
            "{member} was expected to exit and did: {ended}; process {process} was refused memory {hits} times"
        ))),
        // The process needed no further memory, so the limit had no effect.
        (None, 0) => Ok(None),
        (None, hits) => Ok(Some(format!(
            "{member} (process {process}) was refused memory {hits} times and continued"
        ))),
    }
}

impl Fault for Memory {
    fn name(&self) -> &'static str {
        "memory"
    }

    fn unavailable(&self) -> Option<String> {
        unavailable()
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(1500..5000))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let target = Target::any_one(cluster.layout(), random);
            let member = target.member(cluster, random).await?;
            let process = process_of(cluster, member)?;
            let more = random.random_range(0..64) << 10;
            let limit = MemoryLimit::impose(process, more).map_err(|error| {
                NemesisError::Other(format!("cannot limit the memory of {member}: {error}"))
            })?;
            self.limited = Some((member, process, limit));
            Ok(format!(
                "{member} (process {process}) gets no more than {} KiB of new memory",
                more >> 10
            ))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some((member, process, mut limit)) = self.limited.take() else {
                return Ok(None);
            };
            // On a busy machine the process may not have allocated yet.
            let deadline = Instant::now() + HEALTHY_TIMEOUT;
            while limit.hits() == 0 && cluster.exit_status(member)?.is_none() && Instant::now() < deadline {
                sleep(POLL_INTERVAL).await;
            }
            let hits = limit.hits();
            let lifted = spawn_blocking(move || limit.lift()).await;
            lifted
                .unwrap_or_else(|error| Err(error.into()))
                .map_err(|error| {
                    NemesisError::Other(format!("cannot lift the memory limit of {member}: {error}"))
                })?;
            cluster.note_healed();
            let ended = cluster.wait_until_healthy_except(member, HEALTHY_TIMEOUT).await?;
            Ok(evaluate(member, process, ended, hits)?.map(FaultEffect::from))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_without_a_refused_allocation_is_unexplained() {
        let evaluate = |status: Option<i32>, hits| {
            let ended = status.map(ExitStatus::from_raw);
            evaluate(Member::Participant(1), 7, ended, hits)
        };
        // Raw wait status: 9 is a signal, 0x100 the exit code 1.
        assert!(
            evaluate(Some(9), 0)
                .unwrap()
                .unwrap()
                .contains("expected to exit")
        );
        assert!(
            evaluate(Some(0x100), 3)
                .unwrap()
                .unwrap()
                .contains("refused memory 3 times")
        );
        assert!(evaluate(Some(0x100), 0).is_err());
        assert_eq!(evaluate(None, 0).unwrap(), None);
        assert!(evaluate(None, 5).unwrap().unwrap().contains("continued"));
    }
}
