//! Syncs that fail or are slow, and writes that fail.

use std::fs;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::start::expected_panics;
use super::strace::{self, Injection, file_of};
use super::{Fault, FaultEffect, NemesisError, Response, failed, one_process, restore_health};
use crate::cluster::{Cluster, Member};

/// Timeout for a process to sync, and to exit after the failure. Ample for a busy machine, because exceeding
/// it fails the run.
const EXIT_TIMEOUT: Duration = Duration::from_secs(180);
const SYNCS: &str = "fsync,fdatasync,sync_file_range";

struct SyncNemesis {
    sync_fault: SyncFault,
    begun: Option<FailingSyncs>,
    /// The delay of each call.
    delay: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SyncFault {
    /// Each thread's n-th call fails, and later calls succeed. The process must not trust their success
    /// (R10).
    Error,
    /// Every call is slow.
    Stall,
}

struct FailingSyncs {
    member: Member,
    process: u32,
    injection: Injection,
    /// The offset in the process's log at the start of the fault.
    log_from: usize,
}

pub(super) fn all() -> Vec<Box<dyn Fault>> {
    [SyncFault::Error, SyncFault::Stall]
        .map(|sync_fault| Box::new(SyncNemesis::new(sync_fault)) as Box<dyn Fault>)
        .into()
}

impl SyncFault {
    /// The affected system calls, strace's `inject` expression, and the delay.
    fn draw(self, random: &mut StdRng) -> (&'static str, String, Duration) {
        match self {
            Self::Error => {
                let calls = [SYNCS, "fdatasync", "pwrite64"].choose(random).copied();
                let number = random.random_range(1..=8);
                let what = format!("error=EIO:when={number}");
                (calls.unwrap_or(SYNCS), what, Duration::ZERO)
            }
            Self::Stall => {
                let delay = Duration::from_millis(random.random_range(300..3000));
                (SYNCS, format!("delay_enter={}", delay.as_micros()), delay)
            }
        }
    }
}

impl SyncNemesis {
    fn new(sync_fault: SyncFault) -> Self {
        Self {
            sync_fault,
            begun: None,
            delay: Duration::ZERO,
        }
    }
}

impl Fault for SyncNemesis {
    fn may_pass_unnoticed(&self) -> bool {
        self.sync_fault == SyncFault::Stall
    }

    fn name(&self) -> &'static str {
        match self.sync_fault {
            SyncFault::Error => "fsync-error",
            SyncFault::Stall => "fsync-stall",
        }
    }

    fn unavailable(&self) -> Option<String> {
        strace::unavailable()
    }

    /// strace reports a call only when it returns, so the fault has to last longer than one delayed call.
    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(match self.sync_fault {
            SyncFault::Error => random.random_range(200..2000),
            SyncFault::Stall => random.random_range(1500..3000),
        }) + self.delay
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let (member, process) = one_process(cluster, random).await?;
            let (calls, what, delay) = self.sync_fault.draw(random);
            self.delay = delay;
            let log = cluster.log(member);
            let log_from = fs::read(&log).map_err(failed(log.display()))?.len();
            let injected = log.with_extension(format!("{}.strace", self.name()));
            let injection = Injection::attach(process, calls, &what, injected).await;
            self.begun = Some(FailingSyncs {
                member,
                process,
                injection: injection.map_err(failed(member))?,
                log_from,
            });
            Ok(format!("{what} of {calls} of {member} (process {process})"))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some(begun) = self.begun.take() else {
                return Ok(None);
            };
            let FailingSyncs { member, process, .. } = begun;
            // The process must exit after a failed sync (fail stop), but need not after a slow one.
            let ended = match self.sync_fault {
                SyncFault::Error => cluster.wait_for_exit(member, EXIT_TIMEOUT).await.ok(),
                SyncFault::Stall => cluster.exit_status(member)?,
            };
            let trace = begun.injection.detach().await.map_err(failed(member))?;
            let calls = trace.injected();
            let log = fs::read(cluster.log(member)).map_err(failed("cannot read the process log"))?;
            let output = log.get(begun.log_from..).map(String::from_utf8_lossy);
            restore_health(cluster, Some(member)).await?;
            let Some(first) = calls.first() else {
                return Ok(None);
            };
            let files = format!(
                "{} calls, the first at {}",
                calls.len(),
                file_of(first).unwrap_or(first)
            );
            // An exit alone proves little: the error of another thread may have caused it.
            if let Some(segment) = trace.segment_used_after_error() {
                let what = format!("{files}; process {process} of {member} continued to use {segment}");
                return Ok(Some(Response::Accepted.described_as(what)));
            }
            let output = output.unwrap_or_default();
            let panics = expected_panics(&output);
            Ok(Some(match (self.sync_fault, ended) {
                (SyncFault::Error, Some(status)) => Response::Exited.described_as(format!(
                    "{files}; process {process} exited, as it must: {status}{panics}"
                )),
                (SyncFault::Error, None) => Response::Accepted
                    .described_as(format!("{files}; process {process} of {member} continued")),
                (SyncFault::Stall, Some(status)) => {
                    format!("{files}; process {process} exited on its own: {status}{panics}").into()
                }
                (SyncFault::Stall, None) => format!("{files}; process {process} continued").into(),
            }))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Seed;

    #[test]
    fn a_stall_lasts_for_longer_than_one_call() {
        for seed in 0..100 {
            let mut random = Seed(seed).stream("stall");
            let mut stall = SyncNemesis::new(SyncFault::Stall);
            (_, _, stall.delay) = stall.sync_fault.draw(&mut random);
            assert!(
                stall.draw_duration(&mut random) > stall.delay + Duration::from_secs(1),
                "{seed}"
            );
        }
    }
}
