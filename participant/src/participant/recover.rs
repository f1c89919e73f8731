//! Recovery of an open participant, which runs once, and the start of its calls to the coordinators.

use std::sync::Arc;

use unanimo_core::TransactionId;
use unanimo_core::participant::RecoveredBranch;

use super::{Backend, DatabaseBackend, FolderBackend, Participant};
use crate::StartError;
use crate::coordinator_client::{Inquirer, Registrar, SharedRegistrar};
use crate::lifecycle::spawn_supervised;

impl Participant {
    /// The second half of [`start`](Self::start): restores the holds of every prepared branch, then accepts
    /// traffic. Recovery runs once. It continues if its caller is cancelled, and further calls wait for its
    /// result.
    ///
    /// # Errors
    ///
    /// [`StartError::ResourceManagerBehind`], [`StartError::ResourceManagerHoldsClosed`] or
    /// [`StartError::Table`], and [`StartError::Stopped`] if the participant stopped meanwhile. No message
    /// was answered. If several callers wait, one gets the cause, and the others get `Stopped`.
    pub async fn recover(&self) -> Result<(), StartError> {
        self.begin_recovery();
        let inner = &self.inner;
        let mut recovered = inner.recovered.subscribe();
        // Both are cancel-safe. Recovery is checked first, so that a participant that has recovered and then
        // stopped returns `Ok`.
        let reason = tokio::select! {
            biased;
            _ = recovered.wait_for(|recovered| *recovered) => return Ok(()),
            reason = inner.lifecycle.stopped() => reason,
        };
        let recovery_error = inner.recovery_error.lock().take();
        Err(recovery_error.unwrap_or(StartError::Stopped(reason)))
    }

    /// Runs recovery in its own task, so that a cancelled caller does not interrupt it.
    fn begin_recovery(&self) {
        let inner = &self.inner;
        let promises = inner.promises.lock().take();
        if let Some(promises) = promises {
            spawn_supervised(&inner.lifecycle, self.clone().run_recovery(promises));
        }
    }

    /// Runs recovery. If it fails the participant stops.
    async fn run_recovery(self, promises: Vec<RecoveredBranch>) {
        let inner = &self.inner;
        let in_doubt = promises.len();
        let recovering = async {
            match &inner.backend {
                Backend::Folder(folder) => folder.recovery.recover(promises).await,
                Backend::Database(database) => database.heartbeats.enter().await.map(|()| Ok(Vec::new())),
            }
        };
        // Both are cancel-safe; dropping a call has the effect of a crash.
        let recovered = tokio::select! {
            biased;
            recovered = recovering => recovered,
            _ = inner.lifecycle.stopped() => None,
        };
        let unpromised = match recovered {
            Some(Ok(unpromised)) => unpromised,
            Some(Err(error)) => {
                // Stored before the shutdown, which wakes the callers that read the error.
                *inner.recovery_error.lock() = Some(error);
                return self.shutdown().await;
            }
            // The callers of `recover` get the stop reason.
            None => return,
        };
        let (participant, generation) = (&inner.options.name, inner.generation);
        if in_doubt > 0 {
            tracing::warn!(%participant, %generation, in_doubt, "recovered with branches in doubt");
        } else {
            tracing::info!(%participant, %generation, "recovered");
        }
        inner.lifecycle.serve();
        // Sent before any task starts that may stop the participant.
        inner.recovered.send_replace(true);
        match &inner.backend {
            Backend::Folder(folder) => self.spawn_registrar(folder, unpromised),
            Backend::Database(database) => self.spawn_shared_registrar(database),
        }
        spawn_supervised(
            &inner.lifecycle,
            Inquirer {
                client: inner.client.clone(),
                identity: inner.identity.clone(),
                options: Arc::clone(&inner.options),
                branches: Arc::clone(&inner.branches),
                in_doubt: Arc::clone(&inner.in_doubt),
                lifecycle: Arc::clone(&inner.lifecycle),
                counters: Arc::clone(&inner.counters),
                jitter: Arc::clone(&inner.jitter),
            }
            .run(),
        );
    }

    fn spawn_shared_registrar(&self, database: &DatabaseBackend) {
        let inner = &self.inner;
        spawn_supervised(&inner.lifecycle, Arc::clone(&database.heartbeats).run());
        let registrar = SharedRegistrar {
            client: inner.client.clone(),
            identity: inner.identity.clone(),
            options: Arc::clone(&inner.options),
            shared: database.branches.journal_client(),
            supervisor: Arc::clone(&inner.supervisor),
            shared_branches: Arc::clone(&database.branches),
            heartbeats: Arc::clone(&database.heartbeats),
            lifecycle: Arc::clone(&inner.lifecycle),
            jitter: Arc::clone(&inner.jitter),
        };
        spawn_supervised(&inner.lifecycle, registrar.run());
    }

    fn spawn_registrar(&self, folder: &FolderBackend, unpromised: Vec<TransactionId>) {
        let inner = &self.inner;
        spawn_supervised(
            &inner.lifecycle,
            Registrar {
                client: inner.client.clone(),
                identity: inner.identity.clone(),
                options: Arc::clone(&inner.options),
                generation: inner.generation,
                registration_position: folder.registration_position,
                store: Arc::clone(&folder.store),
                ended: Arc::clone(&inner.ended_transactions),
                recovery: Arc::clone(&folder.recovery),
                unpromised,
                lifecycle: Arc::clone(&inner.lifecycle),
                jitter: Arc::clone(&inner.jitter),
            }
            .run(),
        );
    }
}
