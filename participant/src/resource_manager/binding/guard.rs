//! Checks the binding before recovery, and advances it after the registration, periodically, and at a shutdown.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::sync::Mutex;
use unanimo_core::error_chain;

use super::file::{BindingFile, BindingFileError};
use super::table::{Binding, BindingTable};
use crate::lifecycle::Lifecycle;
use crate::resource_manager::supervisor::CallSupervisor;
use crate::statistics::Counters;
use crate::{ParticipantOptions, ResourceError, StopReason};

#[derive(Clone, Copy)]
enum BindingState {
    /// The check has not run yet, or the table is inaccessible.
    Unchecked,
    /// The cluster has not confirmed the folder yet.
    Checked(Binding),
    /// `commits` is the commit counter at the last advance.
    Bound { binding: Binding, commits: u64 },
}

/// Stops the participant if its database does not match its folder. Methods return None if the participant stops.
pub(crate) struct BindingGuard {
    options: Arc<ParticipantOptions>,
    table: Arc<dyn BindingTable>,
    file: BindingFile,
    supervisor: Arc<CallSupervisor>,
    lifecycle: Arc<Lifecycle>,
    counters: Arc<Counters>,
    state: Mutex<BindingState>,
}

impl BindingGuard {
    pub(crate) fn new(
        options: &Arc<ParticipantOptions>,
        table: Arc<dyn BindingTable>,
        file: BindingFile,
        supervisor: &Arc<CallSupervisor>,
        lifecycle: &Arc<Lifecycle>,
        counters: &Arc<Counters>,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            table,
            file,
            supervisor: Arc::clone(supervisor),
            lifecycle: Arc::clone(lifecycle),
            counters: Arc::clone(counters),
            state: Mutex::new(BindingState::Unchecked),
        }
    }

    /// Compares the file with the row. Precedes recovery, which kills the sessions that have this participant's name.
    pub(crate) async fn check(&self) -> Option<()> {
        let binding = self
            .stop_on_error(self.file.read().await)?
            .unwrap_or_else(Binding::random);
        let open = || {
            let opened = self.table.open().map(|opened| match opened {
                // An unbound folder starts without access to the table, so that an upgrade needs no new privilege.
                Err(ResourceError::Failed { source }) if binding.is_unbound() => Ok(Err(source)),
                opened => opened.map(Ok),
            });
            opened.boxed()
        };
        match self.supervisor.retry_until_done("read binding", open).await? {
            Ok(None) if binding.is_unbound() => {}
            Ok(row) => _ = self.compare(binding, row)?,
            Err(error) => {
                let (participant, error) = (&self.options.name, error_chain(&*error));
                tracing::warn!(%participant, %error, "cannot bind the data folder to the database; a wrong database goes undetected");
                return Some(());
            }
        }
        *self.state.lock().await = BindingState::Checked(binding);
        Some(())
    }

    /// Makes the first advance. Call it only after the cluster has confirmed the folder, because a folder that it refuses must not claim
    /// the database.
    pub(crate) async fn bind(&self) -> Option<()> {
        let mut state = self.state.lock().await;
        if let BindingState::Checked(binding) = *state {
            // Makes the folder's id durable first. Otherwise, after a crash, the participant would not recognise the folder's row.
            if binding.is_unbound() {
                self.stop_on_error(self.file.write(binding).await)?;
            }
            *state = self.advance(binding).await?;
        }
        Some(())
    }

    /// Calls [`advance_after_commits`](Self::advance_after_commits) periodically, until the shutdown begins.
    pub(crate) async fn advance_periodically(&self, interval: Duration) -> Option<()> {
        loop {
            self.supervisor.wait(interval).await?;
            self.advance_after_commits().await?;
        }
    }

    /// Advances if a branch has committed since the last advance. During a shutdown it makes only one attempt.
    pub(crate) async fn advance_after_commits(&self) -> Option<()> {
        let mut state = self.state.lock().await;
        self.lifecycle.check_running().ok()?;
        if let BindingState::Bound { binding, commits } = *state
            && commits != self.counters.committed.get()
        {
            *state = self.advance(binding).await?;
        }
        Some(())
    }

    /// Raises the version, so that all earlier copies of the database are refused.
    async fn advance(&self, binding: Binding) -> Option<BindingState> {
        let commits = self.counters.committed.get();
        let row = self
            .supervisor
            .retry_until_done("advance binding", || self.table.advance(binding));
        let binding = self.compare(binding, row.await?)?;
        self.stop_on_error(self.file.write(binding).await)?;
        Some(BindingState::Bound { binding, commits })
    }

    fn compare(&self, binding: Binding, row: Option<Binding>) -> Option<Binding> {
        match binding.compare(row) {
            Ok(row) => Some(row),
            Err(mismatch) => {
                let sql = binding.override_sql(&format!("{}/{}", self.options.cluster, self.options.name));
                let message = format!(
                    "{mismatch}. To use this database anyway, run `{sql}` in it, and restart the service"
                );
                self.supervisor.fail_stop(message.into())
            }
        }
    }

    fn stop_on_error<T>(&self, result: Result<T, BindingFileError>) -> Option<T> {
        result
            .map_err(|error| self.lifecycle.stop(StopReason::storage(error)))
            .ok()
    }
}
