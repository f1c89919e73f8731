//! Checks the binding before recovery, and advances it after the registration, periodically, and at a
//! shutdown.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Mutex;
use unanimo_core::TransactionId;

use super::file::{BindingFile, BindingFileError};
use super::table::{Binding, BindingTable};
use crate::lifecycle::Lifecycle;
use crate::resource_manager::supervisor::CallSupervisor;
use crate::statistics::Counters;
use crate::{ParticipantOptions, StopReason};

#[derive(Clone, Copy)]
enum BindingState {
    /// The check has not run yet.
    Unchecked,
    /// The cluster has not confirmed the folder yet.
    Checked(Binding),
    /// `commits` is the commit counter at the last advance.
    Bound { binding: Binding, commits: u64 },
}

/// Stops the participant if its database does not match its folder. Methods return None if the participant
/// stops.
pub(crate) struct BindingGuard {
    options: Arc<ParticipantOptions>,
    table: Arc<dyn BindingTable>,
    file: BindingFile,
    supervisor: Arc<CallSupervisor>,
    lifecycle: Arc<Lifecycle>,
    counters: Arc<Counters>,
    state: Mutex<BindingState>,
    /// The binding after the first advance, for writes that must not wait for `state`.
    first_bound: OnceLock<Binding>,
    /// Whether the database has shown the promise after a Yes of this start.
    has_seen_promise: AtomicBool,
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
            first_bound: OnceLock::new(),
            has_seen_promise: AtomicBool::new(false),
        }
    }

    /// Compares the file with the row. Precedes recovery, which kills the sessions that have this
    /// participant's name.
    pub(crate) async fn check(&self) -> Option<()> {
        let binding = self
            .stop_on_error(self.file.read().await)?
            .unwrap_or_else(Binding::random);
        let opened = self
            .supervisor
            .retry_until_done("read binding", || self.table.open());
        match opened.await? {
            None if binding.is_unbound() => {}
            row => _ = self.compare(binding, row)?,
        }
        *self.state.lock().await = BindingState::Checked(binding);
        Some(())
    }

    /// Makes the first advance. Call it only after the cluster has confirmed the folder, because a folder
    /// that it refuses must not claim the database.
    pub(crate) async fn bind(&self) -> Option<()> {
        let mut state = self.state.lock().await;
        if let BindingState::Checked(binding) = *state {
            // Makes the folder's id durable first. Otherwise, after a crash, the participant would not
            // recognise the folder's row.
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

    /// Advances if a branch has committed since the last advance. During a shutdown it makes only one
    /// attempt.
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
        self.first_bound.get_or_init(|| binding);
        Some(BindingState::Bound { binding, commits })
    }

    /// Makes one attempt to write to the database, and returns whether it is the folder's and has taken the
    /// write. Only the database's version rises, as when a crash interrupts an advance.
    pub(crate) async fn try_write(&self) -> bool {
        match self.first_bound.get() {
            Some(binding) => {
                (self.table.advance(*binding).await).is_ok_and(|row| binding.compare(row).is_ok())
            }
            // A generation must not claim the database before the cluster has confirmed it.
            None => true,
        }
    }

    /// Calls [`BindingTable::is_promise_lost`] until it answers.
    pub(crate) async fn is_promise_lost(&self, transaction: TransactionId) -> Option<bool> {
        let check = || self.table.is_promise_lost(transaction);
        self.supervisor
            .retry_for(transaction, "check promise", check)
            .await
    }

    /// Whether a Yes of the resource manager has left no promise in the database, as happens if a wrapper
    /// does not forward `vote`. Asks only until the database has shown one promise.
    pub(crate) async fn is_empty_yes(&self, transaction: TransactionId) -> Option<bool> {
        if self.has_seen_promise.load(Ordering::Relaxed) {
            return Some(false);
        }
        let check = async { self.table.is_promise_lost(transaction).await };
        let is_lost = self
            .supervisor
            .try_once(transaction, "check promise", check)
            .await?;
        self.has_seen_promise
            .fetch_or(is_lost == Some(false), Ordering::Relaxed);
        Some(is_lost == Some(true))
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
