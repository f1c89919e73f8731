//! Tasks of a process that shares the participant's journal: registration, and adoption of promises.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use unanimo_client::{CallError, Client};
use unanimo_core::Generation;
use unanimo_core::participant::Backoff;
use unanimo_core::registration::{
    RegistrationPurpose, RegistrationReply, RegistrationVerdict, shared_refusal_verdict,
};
use unanimo_core::table::{Addresses, ClusterIdentity, RegistryEntry, Witness};
use unanimo_proto::identity::IdentityHeader;
use unanimo_proto::{ErrorReason, RegisterMessage, RegistrationReceipt};

use super::registration::{
    INITIAL_BACKOFF, Refusals, WITHOUT_IDENTITY, called_by_other_cluster, check_interval,
    log_cluster_replacement, missing_position, register_once,
};
use crate::backoff::Jitter;
use crate::branch::SharedBranches;
use crate::heartbeats::Heartbeats;
use crate::journal::SharedJournalClient;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::CallSupervisor;
use crate::shared_journal::{HEARTBEAT_INTERVAL, SharedState};
use crate::{ParticipantOptions, StopReason};

/// Consecutive overtaken registrations that are retried after the initial backoff. A longer delay does not
/// help to win the race.
const QUICK_RETRIES: u32 = 100;

/// Maintains the registration of a participant whose processes share a journal. It registers the addresses of
/// all processes whenever they change, and each generation of the journal before that generation's first
/// promise (R11).
pub(crate) struct SharedRegistrar {
    pub(crate) client: Client,
    pub(crate) identity: IdentityHeader,
    pub(crate) options: Arc<ParticipantOptions>,
    pub(crate) shared: Arc<SharedJournalClient>,
    pub(crate) supervisor: Arc<CallSupervisor>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) shared_branches: Arc<SharedBranches>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) jitter: Arc<Jitter>,
}

/// The last registration by this process.
struct LastRegistration {
    generation: Generation,
    addresses: Vec<String>,
    at: Instant,
}

/// The result of one attempt to bring the registration up to date.
enum RegistrationOutcome {
    Registered,
    /// A vote with a later position has reached the cluster first, and no process has registered the new
    /// addresses yet.
    Overtaken,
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
        let (mut registered, mut refusals, mut overtaken) = (None, Refusals::default(), 0);
        let mut backoff = Backoff::new(INITIAL_BACKOFF, self.options.retry_pause_max);
        let initial_backoff = || Backoff::new(INITIAL_BACKOFF, check_interval(&self.options));
        let mut other_cluster = pin!(self.wait_for_other_cluster(initial_backoff()));
        let mut cluster = self.identity.known();
        let mut state = self.heartbeats.request().await;
        loop {
            let retry_delay = match self.register_if_due(state, &mut registered, &mut refusals).await {
                RegistrationOutcome::Registered => {
                    backoff.reset();
                    overtaken = 0;
                    None
                }
                RegistrationOutcome::Overtaken => {
                    overtaken += 1;
                    Some(self.delay_after_overtaking(overtaken, &mut backoff))
                }
                RegistrationOutcome::Failed => Some(self.jitter.of(backoff.next_delay())),
                RegistrationOutcome::Stopped => return,
            };
            let known = self.identity.known();
            if known != cluster {
                other_cluster.set(self.wait_for_other_cluster(initial_backoff()));
                cluster = known;
            }
            state = tokio::select! {
                state = self.next_state(retry_delay) => state,
                next_backoff = other_cluster.as_mut() => {
                    other_cluster.set(self.wait_for_other_cluster(next_backoff));
                    registered = None;
                    self.heartbeats.request().await
                }
            };
        }
    }

    fn delay_after_overtaking(&self, attempts: u32, backoff: &mut Backoff) -> Duration {
        if attempts <= QUICK_RETRIES {
            backoff.reset();
        }
        if attempts.is_multiple_of(QUICK_RETRIES) {
            tracing::warn!(
                participant = %self.options.name, attempts,
                "votes keep overtaking the registration of this process; check its latency to the coordinators, or reduce the load"
            );
        }
        self.jitter.of(backoff.next_delay())
    }

    /// The shared state after the delay of a retry, or else at the next regular heartbeat. None if the
    /// heartbeat fails.
    async fn next_state(&self, retry_delay: Option<Duration>) -> Option<SharedState> {
        let Some(delay) = retry_delay else {
            return self.heartbeats.next().await;
        };
        sleep(delay).await;
        self.heartbeats.request().await
    }

    /// Waits for a call from another cluster, and returns the backoff for the next one. Not cancel-safe:
    /// dropping the future during the backoff loses the call.
    async fn wait_for_other_cluster(&self, mut backoff: Backoff) -> Backoff {
        called_by_other_cluster(&self.lifecycle, &mut backoff, &self.jitter).await;
        backoff
    }

    /// Registers the participant if the state of a heartbeat shows that this is due.
    async fn register_if_due(
        &self,
        state: Option<SharedState>,
        registered: &mut Option<LastRegistration>,
        refusals: &mut Refusals,
    ) -> RegistrationOutcome {
        let Some(state) = state else {
            return RegistrationOutcome::Failed;
        };
        let generation = state.witness.generation;
        let is_known = registered.as_ref().is_some_and(|last| {
            let is_same = last.generation == generation && last.addresses == state.addresses;
            is_same && state.is_confirmed && last.at.elapsed() < check_interval(&self.options)
        });
        if is_known {
            return RegistrationOutcome::Registered;
        }
        let outcome = self.register(&state, refusals).await;
        if let RegistrationOutcome::Registered = outcome {
            *refusals = Refusals::default();
            *registered = Some(LastRegistration {
                generation,
                addresses: state.addresses,
                at: Instant::now(),
            });
        }
        outcome
    }

    async fn register(&self, state: &SharedState, refusals: &mut Refusals) -> RegistrationOutcome {
        let (witness, purpose) = match state.is_confirmed {
            // The sync yields a new position, so that a late registration cannot restore an earlier list of
            // addresses.
            true => match self
                .supervisor
                .try_once("all", "sync", self.shared.journal.sync())
                .await
            {
                Some(Some(witness)) => (witness, RegistrationPurpose::Renewal),
                Some(None) => return RegistrationOutcome::Failed,
                None => return RegistrationOutcome::Stopped,
            },
            // Registers the position from when the database server started, because a newer position would
            // hide missing records.
            false => (state.witness, RegistrationPurpose::Start),
        };
        let addresses = self.addresses_to_register(state);
        let registering = RegisterMessage {
            participant: self.options.name.clone(),
            registration: RegistryEntry { addresses, witness },
            purpose,
        };
        match register_once(&self.client, self.options.credentials.as_ref(), &registering).await {
            Ok(receipt) => self.handle_receipt(witness, receipt).await,
            Err(error) => self.handle_refusal(witness, error, refusals).await,
        }
    }

    /// The addresses to register, which all processes choose identically. An omitted process still gets the
    /// Prepares for its joined work, because another process forwards them.
    fn addresses_to_register(&self, state: &SharedState) -> Addresses {
        let all: BTreeSet<&String> = state.addresses.iter().collect();
        let (participant, processes, limit) = (&self.options.name, all.len(), Addresses::LIMIT);
        if all
            .iter()
            .skip(limit)
            .any(|omitted| **omitted == self.options.address)
        {
            tracing::warn!(%participant, processes, limit, "too many processes; this one gets no one-shot transactions until others stop");
        }
        Addresses::Shared(all.into_iter().take(limit).cloned().collect())
    }

    /// Adopts promises whose process may be dead, until the participant stops. This is a separate loop,
    /// because adoption blocks until the generation is registered.
    async fn keep_adopting(&self) {
        while self.shared_branches.adopt_open_promises().await.is_some()
            && self.supervisor.wait(HEARTBEAT_INTERVAL).await.is_some()
        {}
    }

    async fn handle_receipt(&self, offered: Witness, receipt: RegistrationReceipt) -> RegistrationOutcome {
        if receipt.reply != RegistrationReply::Accepted {
            let Some(state) = self.heartbeats.request().await else {
                return RegistrationOutcome::Failed;
            };
            match receipt.reply.verdict(offered, state.witness) {
                RegistrationVerdict::Confirmed => {}
                RegistrationVerdict::MissingPosition(seen) => {
                    self.lifecycle
                        .stop(missing_position(seen, state.witness.position));
                    return RegistrationOutcome::Stopped;
                }
                RegistrationVerdict::Inconclusive
                | RegistrationVerdict::Overtaken
                | RegistrationVerdict::Refused => return RegistrationOutcome::Failed,
            }
        }
        match self
            .handle_confirmation(offered.generation, receipt.identity)
            .await
        {
            Some(()) => RegistrationOutcome::Registered,
            None => RegistrationOutcome::Stopped,
        }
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
        log_cluster_replacement(&self.options, &self.identity, identity);
        let confirm = || self.shared.journal.confirm(generation, identity);
        self.supervisor.retry_until_done("confirm", confirm).await?;
        // The confirmation takes effect with a heartbeat, as in the other processes.
        self.heartbeats.request().await;
        self.heartbeats.note_registration();
        Some(())
    }

    async fn handle_refusal(
        &self,
        refused: Witness,
        error: CallError,
        refusals: &mut Refusals,
    ) -> RegistrationOutcome {
        if let CallError::Refused {
            reason: ErrorReason::Outdated,
            message,
        } = &error
        {
            let Some(state) = self.heartbeats.request().await else {
                return RegistrationOutcome::Failed;
            };
            match shared_refusal_verdict(refused, state.witness, state.is_confirmed) {
                RegistrationVerdict::Overtaken => return RegistrationOutcome::Overtaken,
                RegistrationVerdict::Refused => {
                    let message = message.clone();
                    self.lifecycle.stop(StopReason::Outdated { message });
                    return RegistrationOutcome::Stopped;
                }
                // Counts towards the limit of refusals.
                RegistrationVerdict::Inconclusive
                | RegistrationVerdict::Confirmed
                | RegistrationVerdict::MissingPosition(_) => {}
            }
        }
        self.stop_or_retry(error, refusals)
    }

    fn stop_or_retry(&self, error: CallError, refusals: &mut Refusals) -> RegistrationOutcome {
        refusals.count(&error);
        let reason = match error {
            CallError::Refused {
                reason: ErrorReason::Outdated,
                message,
            } => match refusals.limit_reached() {
                true => StopReason::Outdated { message },
                false => return RegistrationOutcome::Failed,
            },
            CallError::Refused { reason, message } if refusals.are_permanent(reason, &self.client) => {
                StopReason::Refused { message }
            }
            error => {
                tracing::warn!(participant = %self.options.name, %error, "registration failed; retrying");
                self.lifecycle.note_registration_error(&error);
                return RegistrationOutcome::Failed;
            }
        };
        self.lifecycle.stop(reason);
        RegistrationOutcome::Stopped
    }
}
