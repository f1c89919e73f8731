//! Tasks of a process that shares the participant's journal: heartbeats, registration, and adoption of promises.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use unanimo_client::{CallError, Client};
use unanimo_core::Generation;
use unanimo_core::participant::Backoff;
use unanimo_core::table::{Addresses, ClusterIdentity, RegistryEntry, Witness};
use unanimo_proto::identity::IdentityHeader;
use unanimo_proto::transport::Credentials;
use unanimo_proto::{ErrorReason, RegisterMessage};

use super::registration::{
    CHECK_INTERVAL_FACTOR, INITIAL_BACKOFF, Refusals, WITHOUT_IDENTITY, called_by_other_cluster,
    log_cluster_replacement, register_once,
};
use crate::backoff::Jitter;
use crate::branch::{Branches, SharedBranches};
use crate::lifecycle::Lifecycle;
use crate::resource_manager::{CallSupervisor, SharedCalls};
use crate::shared_journal::{HEARTBEAT_INTERVAL, SharedState};
use crate::{ParticipantOptions, ResourceError, StopReason};

/// Maintains the registration of a participant whose processes share a journal. It registers the addresses of all processes whenever they
/// change, and each generation of the journal before that generation's first promise (R11).
pub(crate) struct SharedRegistrar {
    pub(crate) client: Client,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) identity: IdentityHeader,
    pub(crate) options: Arc<ParticipantOptions>,
    pub(crate) shared: Arc<SharedCalls>,
    pub(crate) supervisor: Arc<CallSupervisor>,
    pub(crate) branches: Arc<Branches>,
    pub(crate) shared_branches: Arc<SharedBranches>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) jitter: Arc<Jitter>,
    /// Whether the last heartbeat has failed.
    pub(crate) is_failing: AtomicBool,
}

/// The last registration by this process.
struct LastRegistration {
    generation: Generation,
    addresses: Vec<String>,
    at: Instant,
}

/// The result of one heartbeat, with a registration if one is due.
enum HeartbeatOutcome {
    Registered,
    /// The attempt failed, and is retried with backoff.
    Failed,
    /// The participant is shutting down.
    Stopped,
}

impl SharedRegistrar {
    /// Runs until the participant stops.
    pub(crate) async fn run(self) {
        // All are cancel-safe: a cancelled registration may still arrive, which is harmless.
        tokio::select! {
            () = self.lifecycle.stopping() => {}
            () = self.keep_registered() => {}
            () = self.keep_adopting() => {}
        }
    }

    async fn keep_registered(&self) {
        let (mut registered, mut refusals) = (None, Refusals::default());
        let mut backoff = Backoff::new(INITIAL_BACKOFF, self.options.retry_pause_max);
        let initial_backoff = || Backoff::new(INITIAL_BACKOFF, self.check_interval());
        let mut other_cluster = pin!(self.wait_for_other_cluster(initial_backoff()));
        let mut cluster = self.identity.known();
        loop {
            let delay = match self.heartbeat_and_register(&mut registered, &mut refusals).await {
                HeartbeatOutcome::Registered => {
                    backoff.reset();
                    HEARTBEAT_INTERVAL
                }
                HeartbeatOutcome::Failed => self.jitter.of(backoff.next_delay()),
                HeartbeatOutcome::Stopped => return,
            };
            let known = self.identity.known();
            if known != cluster {
                other_cluster.set(self.wait_for_other_cluster(initial_backoff()));
                cluster = known;
            }
            tokio::select! {
                () = self.with_heartbeats(tokio::time::sleep(delay)) => {}
                next_backoff = other_cluster.as_mut() => {
                    other_cluster.set(self.wait_for_other_cluster(next_backoff));
                    registered = None;
                }
            }
        }
    }

    /// Waits for a call from another cluster, and returns the backoff for the next one. Not cancel-safe: dropping the future during the
    /// backoff loses the call.
    async fn wait_for_other_cluster(&self, mut backoff: Backoff) -> Backoff {
        called_by_other_cluster(&self.lifecycle, &mut backoff, &self.jitter).await;
        backoff
    }

    /// Interval after which the process checks its registration again.
    fn check_interval(&self) -> Duration {
        self.options.retry_pause_max.saturating_mul(CHECK_INTERVAL_FACTOR)
    }

    /// Sends a heartbeat, and registers the participant if that is due.
    async fn heartbeat_and_register(
        &self,
        registered: &mut Option<LastRegistration>,
        refusals: &mut Refusals,
    ) -> HeartbeatOutcome {
        let Some(state) = self.send_heartbeat().await else {
            return HeartbeatOutcome::Failed;
        };
        let generation = state.witness.generation;
        let is_known = registered.as_ref().is_some_and(|last| {
            let is_same = last.generation == generation && last.addresses == state.addresses;
            is_same && state.is_confirmed && last.at.elapsed() < self.check_interval()
        });
        if !is_known {
            let witness = match state.is_confirmed {
                // The sync yields a new position, so that a late registration cannot restore an earlier list of addresses.
                true => {
                    let sync = self
                        .supervisor
                        .try_once("all", "sync", self.shared.journal.sync());
                    match self.with_heartbeats(sync).await {
                        Some(Some(witness)) => witness,
                        Some(None) => return HeartbeatOutcome::Failed,
                        None => return HeartbeatOutcome::Stopped,
                    }
                }
                // Registers the position from when the database server started, because a newer position would hide missing records.
                false => state.witness,
            };
            match self.with_heartbeats(self.register(&state, witness)).await {
                Ok(identity) => {
                    let confirmed = self.with_heartbeats(self.handle_confirmation(generation, identity));
                    if confirmed.await.is_none() {
                        return HeartbeatOutcome::Stopped;
                    }
                }
                Err(error) => return self.handle_refusal(witness, error, refusals).await,
            }
            *refusals = Refusals::default();
            *registered = Some(LastRegistration {
                generation,
                addresses: state.addresses,
                at: Instant::now(),
            });
        }
        HeartbeatOutcome::Registered
    }

    /// Awaits a call or a backoff, and sends heartbeats meanwhile.
    async fn with_heartbeats<T>(&self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        loop {
            if let Ok(done) = timeout(HEARTBEAT_INTERVAL, call.as_mut()).await {
                return done;
            }
            self.send_heartbeat().await;
        }
    }

    /// Adopts promises whose process may be dead, until the participant stops. This is a separate loop, because adoption blocks until the
    /// generation is registered.
    async fn keep_adopting(&self) {
        while self.shared_branches.adopt_open_promises().await.is_some()
            && self.supervisor.wait(HEARTBEAT_INTERVAL).await.is_some()
        {}
    }

    /// Sends a heartbeat, and returns the shared state. None while the database is unavailable, which is logged once. A failure of
    /// the journal stops the participant (R10).
    async fn send_heartbeat(&self) -> Option<SharedState> {
        let participant = &self.options.name;
        let state = match self.shared.journal.heartbeat(&self.options.address).await {
            Ok(state) => state,
            Err(ResourceError::Failed { source }) => return self.supervisor.fail_stop(source),
            Err(error) => {
                if !self.is_failing.swap(true, Ordering::Relaxed) {
                    tracing::warn!(%participant, %error, "the journal in the database is unavailable; retrying");
                }
                return None;
            }
        };
        self.is_failing.store(false, Ordering::Relaxed);
        let generation = state.witness.generation;
        if self.shared.update_progress(&state) {
            self.lifecycle.unregister();
            tracing::warn!(%participant, %generation, "the database server has restarted, its tables were restored or rewritten, or no process was connected; registering its data again");
        }
        self.branches.raise_watermark(state.closed);
        if state.identity.is_some() {
            self.set_identity(state.identity);
        }
        if state.is_confirmed && !self.lifecycle.is_registered() {
            self.lifecycle.register();
        }
        Some(state)
    }

    async fn handle_confirmation(
        &self,
        generation: Generation,
        identity: Option<ClusterIdentity>,
    ) -> Option<()> {
        if identity.is_none() && self.identity.known().is_some() {
            let message = WITHOUT_IDENTITY.to_owned();
            self.lifecycle.stop(StopReason::Refused { message });
            return None;
        }
        let journal = &self.shared.journal;
        let confirm = || journal.confirm(generation, identity);
        self.supervisor.retry_until_done("confirm", confirm).await?;
        log_cluster_replacement(&self.options, &self.identity, identity);
        self.set_identity(identity);
        // If the database server has restarted meanwhile, the next round registers the new generation.
        let is_current = self.shared.generation() == generation;
        if is_current && !self.lifecycle.is_registered() {
            let participant = &self.options.name;
            tracing::info!(%participant, %generation, "registered");
            self.lifecycle.register();
        }
        Some(())
    }

    /// Sets the identity of the cluster whose calls are accepted.
    fn set_identity(&self, identity: Option<ClusterIdentity>) {
        if self.identity.known() != identity {
            self.branches.mark_promises_outdated();
        }
        self.identity.set(identity);
    }

    async fn handle_refusal(
        &self,
        refused: Witness,
        error: CallError,
        refusals: &mut Refusals,
    ) -> HeartbeatOutcome {
        // Whether the cluster has refused the position at which the current generation began.
        let mut is_old_copy = false;
        if let CallError::Refused {
            reason: ErrorReason::Outdated,
            ..
        } = &error
        {
            let Some(state) = self.send_heartbeat().await else {
                return HeartbeatOutcome::Failed;
            };
            // The vote of another process has overtaken the registration. Under load this can happen any number of times.
            if state.is_confirmed && state.witness > refused {
                return HeartbeatOutcome::Failed;
            }
            // If the witness differs, another process has begun a generation.
            is_old_copy = state.witness == refused && !state.is_confirmed;
        }
        refusals.count(&error);
        match error {
            CallError::Refused {
                reason: ErrorReason::Outdated,
                message,
            } => {
                if is_old_copy || refusals.limit_reached() {
                    self.lifecycle.stop(StopReason::Outdated { message });
                    return HeartbeatOutcome::Stopped;
                }
            }
            CallError::Refused { reason, message } if refusals.are_permanent(reason, &self.client) => {
                self.lifecycle.stop(StopReason::Refused { message });
                return HeartbeatOutcome::Stopped;
            }
            error => {
                tracing::warn!(participant = %self.options.name, %error, "registration failed; retrying");
            }
        }
        HeartbeatOutcome::Failed
    }

    async fn register(
        &self,
        state: &SharedState,
        witness: Witness,
    ) -> Result<Option<ClusterIdentity>, CallError> {
        let addresses = Addresses::Shared(state.addresses.iter().cloned().collect());
        let registering = RegisterMessage {
            participant: self.options.name.clone(),
            registration: RegistryEntry { addresses, witness },
        };
        register_once(&self.client, self.credentials.as_ref(), &registering).await
    }
}
