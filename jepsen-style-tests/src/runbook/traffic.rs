//! The load during the steps of the manual. A step that blocks transfers fails the run.

use std::panic::resume_unwind;
use std::time::Duration;

use bank_transfer::workload::Application;
use bank_transfer::workload::load::{Load, LoadOptions, Work, submit_all};
use bank_transfer::workload::progress::Progress;
use reference_bank::transfer::SubmitOutcome;
use tokio::task::JoinSet;
use tokio::time::timeout;
use unanimo_client::Client;

use super::Problem;
use super::deployment::TIMEOUT;

/// Transfers in flight. Few, because the audit queries the outcome of each transfer.
const IN_FLIGHT: usize = 8;
/// Transfers that have to finish between two steps, so that each step runs under load.
const TRANSFERS: usize = 100;
/// Maximum duration of the load: longer than all steps together.
const MAX_DURATION: Duration = Duration::from_secs(3600);
/// Timeout of one transfer: longer than it takes to replace a lost cluster.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(300);

/// Transfers that run until they are stopped.
pub(super) struct Traffic {
    application: Application,
    pub(super) progress: Progress,
    /// The task of the load, until it is stopped.
    load: JoinSet<Load>,
}

impl Traffic {
    pub(super) fn start(client: Client, progress: &Progress, seed: u64) -> Self {
        progress.begin_next_load();
        let (application, progress) = (Application::new(client), progress.clone());
        let (submitting, counting) = (application.clone(), progress.clone());
        let mut load = JoinSet::new();
        load.spawn(async move {
            let work = Work::Generated {
                seed,
                duration: MAX_DURATION,
            };
            let options = LoadOptions {
                in_flight: IN_FLIGHT,
                timeout: OUTCOME_TIMEOUT,
            };
            submit_all(submitting, work, options, &counting).await
        });
        Self {
            application,
            progress,
            load,
        }
    }

    /// Restarts the application with a new client, after the cluster's nodes have changed.
    pub(super) async fn restart_with(&self, client: Client) {
        self.application.restart_with(client).await;
    }

    /// Ends the load once its active transfers have finished.
    pub(super) async fn stop(&mut self) -> Load {
        self.progress.request_stop();
        match self.load.join_next().await {
            Some(Ok(load)) => load,
            Some(Err(error)) => resume_unwind(error.into_panic()),
            None => unreachable!("load stopped twice"),
        }
    }

    /// Waits until `TRANSFERS` more transfers have finished.
    pub(super) async fn wait_for_transfers(&mut self) -> Result<(), Problem> {
        let mut reached = self.progress.subscribe();
        let target = self.progress.now().finished + TRANSFERS;
        let finished = reached.wait_for(|reached| reached.over || reached.finished >= target);
        let is_over = match timeout(TIMEOUT, finished).await {
            Ok(Ok(reached)) => reached.over,
            Ok(Err(_)) => unreachable!("progress channel closed during the load"),
            Err(_) => {
                let problem = format!("{TRANSFERS} transfers have not finished within {TIMEOUT:?}");
                return Err(Problem::from(problem));
            }
        };
        if !is_over {
            return Ok(());
        }
        let load = self.stop().await;
        let unknown = load
            .submitted
            .into_iter()
            .find_map(|submitted| match submitted.received {
                SubmitOutcome::Unknown(error) => Some(error),
                SubmitOutcome::Decided(_) | SubmitOutcome::Refused(_) => None,
            });
        let cause = unknown.unwrap_or_else(|| "no transfer is left".to_owned());
        Err(Problem::from(format!("the load has ended: {cause}")))
    }
}
