//! Submits many transfers at once, and audits beside them, and records their outcomes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use reference_bank::audit_locks::{SubmittedAudit, submit_audit};
use reference_bank::transfer::{SubmitOutcome, SubmittedTransfer, Transfer, submit_transfer};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::quantiles::new_histogram;
use crate::workload::Application;
use crate::workload::generate::Generator;
use crate::workload::progress::Progress;

/// The transfers to run.
#[derive(Clone, Debug)]
pub enum Work {
    /// A list of transfers.
    Listed(Vec<Transfer>),
    /// Generated transfers, for a given time.
    Generated {
        /// Determines the random choice of transfers.
        seed: u64,
        /// How long new transfers are started.
        duration: Duration,
    },
}

/// Options of the load.
#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    /// Transfers in flight.
    pub in_flight: usize,
    /// Timeout of one transfer, after which its outcome counts as unknown.
    pub timeout: Duration,
}

/// The result of a load.
#[derive(Debug)]
pub struct Load {
    /// Every submitted transfer, in the order of the rows.
    pub submitted: Vec<SubmittedTransfer>,
    /// Latency of each committed or aborted transfer, in microseconds.
    pub latencies: Histogram<u64>,
    /// Duration of the load.
    pub elapsed: Duration,
}

impl Load {
    /// Merges the results of this load and the next one.
    pub fn followed_by(mut self, next: Self) -> Self {
        self.submitted.extend(next.submitted);
        // The addition cannot fail, because all histograms have the same bounds.
        self.latencies += next.latencies;
        self.elapsed += next.elapsed;
        self
    }
}

/// Submits transfers until all have an outcome. Starts no more after the first unknown outcome, usually a
/// timeout, because the cluster is then unavailable and each further transfer would time out, too.
pub async fn submit_all(
    application: Application,
    work: Work,
    options: LoadOptions,
    progress: &Progress,
) -> Load {
    let started = Instant::now();
    let initiator = Arc::new(Initiator {
        application,
        rest: Mutex::new(RemainingWork::new(work, started)),
        stopped: AtomicBool::new(false),
        timeout: options.timeout,
        progress: progress.clone(),
    });
    let mut workers = JoinSet::new();
    for _ in 0..options.in_flight {
        workers.spawn(Arc::clone(&initiator).work());
    }
    let mut answers: Vec<(SubmittedTransfer, Duration)> = Vec::new();
    while let Some(worker) = workers.join_next().await {
        match worker {
            Ok(some) => answers.extend(some),
            // The error must be a panic, because workers are cancelled only when this future is dropped.
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
    let elapsed = started.elapsed();
    progress.mark_ended();
    answers.sort_by_key(|(submitted, _)| submitted.transfer.row);
    let mut latencies = new_histogram();
    for (submitted, latency) in &answers {
        if matches!(submitted.received, SubmitOutcome::Decided(_)) {
            latencies.saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
        }
    }
    let submitted = answers.into_iter().map(|(submitted, _)| submitted).collect();
    Load {
        submitted,
        latencies,
        elapsed,
    }
}

/// The transfers that are not started yet.
enum RemainingWork {
    Listed(std::vec::IntoIter<Transfer>),
    Generated { generator: Generator, until: Instant },
}

impl RemainingWork {
    fn new(work: Work, started: Instant) -> Self {
        match work {
            Work::Listed(transfers) => Self::Listed(transfers.into_iter()),
            Work::Generated { seed, duration } => Self::Generated {
                generator: Generator::new(seed),
                until: started + duration,
            },
        }
    }

    fn next(&mut self) -> Option<Transfer> {
        match self {
            Self::Listed(transfers) => transfers.next(),
            Self::Generated { generator, until } if Instant::now() < *until => generator.next(),
            Self::Generated { .. } => None,
        }
    }
}

/// State shared by the workers.
struct Initiator {
    application: Application,
    rest: Mutex<RemainingWork>,
    stopped: AtomicBool,
    timeout: Duration,
    progress: Progress,
}

impl Initiator {
    /// Submits transfers sequentially until none is left.
    async fn work(self: Arc<Self>) -> Vec<(SubmittedTransfer, Duration)> {
        let mut answers = Vec::new();
        while !self.stopped.load(Ordering::Relaxed) && !self.progress.now().stop_requested {
            let next = self.rest.lock().next();
            let Some(transfer) = next else { break };
            let started = Instant::now();
            let submitted = submit_transfer(&*self.application.client().await, transfer, self.timeout).await;
            if let SubmitOutcome::Unknown(_) = submitted.received {
                self.stopped.store(true, Ordering::Relaxed);
            }
            answers.push((submitted, started.elapsed()));
            self.progress.count_finished();
        }
        answers
    }
}

/// Audits periodically until the load ends. A refused audit is not retried, because the next one follows
/// soon.
pub(crate) async fn audit_periodically(
    application: Application,
    every: Duration,
    timeout: Duration,
    progress: &Progress,
) -> Vec<SubmittedAudit> {
    let mut reached = progress.subscribe();
    let mut audits = Vec::new();
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // Both futures are cancel-safe.
        tokio::select! {
            _ = reached.wait_for(|reached| reached.over) => return audits,
            _ = ticks.tick() => {}
        }
        audits.push(submit_audit(&*application.client().await, timeout).await);
    }
}
