//! Registration with the cluster, and detection of another process that has replaced this one (R11).

use std::sync::Arc;
use std::time::Duration;

use unanimo_client::{CallError, Client};
use unanimo_core::participant::Backoff;
use unanimo_core::registration::{RegistrationPurpose, RegistrationReply, RegistrationVerdict};
use unanimo_core::table::{Addresses, ClusterIdentity, RegistryEntry, Witness};
use unanimo_core::{Generation, Position, TransactionId};
use unanimo_proto::identity::IdentityHeader;
use unanimo_proto::{ErrorReason, RegisterMessage, RegistrationReceipt};
use unanimo_transport::Credentials;

use crate::backoff::Jitter;
use crate::branch::BranchRecovery;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::EndedTransactions;
use crate::storage::Store;
use crate::{ParticipantOptions, StopReason};

/// Initial backoff after a failed attempt.
pub(super) const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// Timeout of one attempt, in which the client tries all nodes.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval of the checks that this process is still the registered one, in multiples of the maximum backoff.
const CHECK_INTERVAL_FACTOR: u32 = 30;

/// The participant stops after this many refusals since its last successful registration. Fewer refusals may
/// come from a race, or from one misconfigured node. With the backoff, reaching the limit takes some seconds.
const MAX_REFUSALS: u32 = 10;

/// The stop reason if the participant has recorded a cluster identity, but the answering cluster has none.
pub(super) const WITHOUT_IDENTITY: &str = "this cluster has no identity, but the participant has recorded a cluster identity: \
                                           the cluster formed anew from nodes that run an earlier version";

/// The refusals since the last successful registration.
#[derive(Default)]
pub(super) struct Refusals(u32);

impl Refusals {
    /// Counts a registration that was refused as outdated or malformed. Other errors do not concern this
    /// process.
    pub(super) fn count(&mut self, error: &CallError) {
        if let CallError::Refused {
            reason: ErrorReason::Outdated | ErrorReason::Malformed,
            ..
        } = error
        {
            self.0 += 1;
        }
    }

    pub(super) fn limit_reached(&self) -> bool {
        self.0 >= MAX_REFUSALS
    }

    /// Whether a refusal for this reason stops the participant. One node's refusal is not always enough,
    /// because that node may be misconfigured.
    pub(super) fn are_permanent(&self, reason: ErrorReason, client: &Client) -> bool {
        match reason {
            ErrorReason::WrongCluster => client.reaches_only_other_clusters(),
            ErrorReason::Malformed => self.limit_reached() || client.is_refused_by_all(),
            _ => reason.is_final(),
        }
    }
}

/// Interval after which a process checks its registration again. The minimum prevents a busy loop if the
/// backoff is zero.
pub(super) fn check_interval(options: &ParticipantOptions) -> Duration {
    INITIAL_BACKOFF.max(options.retry_pause_max.saturating_mul(CHECK_INTERVAL_FACTOR))
}

/// Makes one registration call, and adopts the cluster's list of revoked certificates.
pub(super) async fn register_once(
    client: &Client,
    credentials: Option<&Credentials>,
    registering: &RegisterMessage,
) -> Result<RegistrationReceipt, CallError> {
    let receipt = client.register(registering, CALL_TIMEOUT).await?;
    if let Some(credentials) = credentials {
        credentials.revoke(receipt.revoked.clone());
    }
    Ok(receipt)
}

/// The stop reason for [`RegistrationVerdict::MissingPosition`].
pub(super) fn missing_position(seen: Position, reached: Position) -> StopReason {
    StopReason::Outdated {
        message: format!(
            "the journal is at {reached}, but the cluster has seen {seen} in the same generation: the participant runs from an old copy of \
             its data, such as a resumed snapshot. Start it from its newest data; if that is lost, give the service a new participant name"
        ),
    }
}

/// Waits for a call from a cluster with another identity. The caller may be the participant's own cluster
/// after a restore, which gets no votes until the participant has registered with it. It may also be a
/// foreign cluster that keeps calling, hence the backoff.
pub(super) async fn called_by_other_cluster(lifecycle: &Lifecycle, backoff: &mut Backoff, jitter: &Jitter) {
    lifecycle.called_by_other_cluster().await;
    tokio::time::sleep(jitter.of(backoff.next_delay())).await;
}

/// Logs that the identity of the participant's cluster has changed.
pub(super) fn log_cluster_replacement(
    options: &ParticipantOptions,
    known: &IdentityHeader,
    identity: Option<ClusterIdentity>,
) {
    let Some(lost) = known.known().filter(|known| Some(*known) != identity) else {
        return;
    };
    let participant = &options.name;
    tracing::warn!(
        %participant, %lost,
        "this cluster replaces a lost one; branches in doubt wait until all members have registered here, or until an operator decides"
    );
}

/// Registers the participant's address and journal position until the cluster has confirmed them (R11). Then
/// checks periodically whether another process has registered under the same name.
///
/// No branch is prepared before the confirmation. Otherwise a vote could report a later journal position
/// before the registration arrives, and the registration would seem to come from an old copy of the data. A
/// real old copy could also prepare branches until it is detected. For the same reason, transactions that the
/// resource manager has prepared without a Prepared record are aborted only after the confirmation.
pub(crate) struct Registrar {
    pub(crate) client: Client,
    pub(crate) identity: IdentityHeader,
    pub(crate) options: Arc<ParticipantOptions>,
    pub(crate) generation: Generation,
    /// The end of the journal before the first unconfirmed generation: see
    /// [`RegistrationPosition`](unanimo_core::RegistrationPosition).
    pub(crate) registration_position: Position,
    pub(crate) store: Arc<Store>,
    pub(crate) ended: Arc<EndedTransactions>,
    pub(crate) recovery: Arc<BranchRecovery>,
    /// Transactions that the resource manager has prepared without a Prepared record.
    pub(crate) unpromised: Vec<TransactionId>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) jitter: Arc<Jitter>,
}

impl Registrar {
    /// Registers, then watches for a replacement. Ends when the participant stops.
    pub(crate) async fn run(self) {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, self.options.retry_pause_max);
        let mut refusals = Refusals::default();
        loop {
            // A cancelled call may still register the participant, which is harmless.
            let registered = tokio::select! {
                () = self.lifecycle.stopping() => return,
                registered = self.register(self.registration_position, RegistrationPurpose::Start) => registered,
            };
            if let Err(error) = &registered {
                refusals.count(error);
            }
            match registered.map(|receipt| receipt.identity) {
                Ok(identity) if identity.is_none() && self.identity.known().is_some() => {
                    let message = WITHOUT_IDENTITY.to_owned();
                    return self.lifecycle.stop(StopReason::Refused { message });
                }
                Ok(identity) => {
                    let (participant, generation) = (&self.options.name, self.generation);
                    tracing::info!(%participant, %generation, "registered");
                    log_cluster_replacement(&self.options, &self.identity, identity);
                    self.handle_confirmation(identity).await;
                    return self.watch_for_replacement().await;
                }
                Err(CallError::Refused {
                    reason: ErrorReason::Outdated,
                    message,
                }) => return self.lifecycle.stop(StopReason::Outdated { message }),
                Err(CallError::Refused { reason, message })
                    if refusals.are_permanent(reason, &self.client) =>
                {
                    return self.lifecycle.stop(StopReason::Refused { message });
                }
                Err(error) => {
                    tracing::warn!(participant = %self.options.name, %error, "registration failed; retrying");
                    self.lifecycle.note_registration_error(&error);
                }
            }
            tokio::select! {
                () = self.lifecycle.stopping() => return,
                () = tokio::time::sleep(self.jitter.of(backoff.next_delay())) => {}
            }
        }
    }

    /// Records the cluster's confirmation, binds the database, and aborts unpromised transactions. Has to
    /// complete before the first prepare and the first acknowledgement of this generation.
    async fn handle_confirmation(&self, identity: Option<ClusterIdentity>) {
        let recorded = self.store.record_registration(self.generation, identity).await;
        if let Err(reason) = recorded {
            return self.lifecycle.stop(reason);
        }
        self.identity.set(identity);
        let recovering = async {
            self.recovery.bind_database(check_interval(&self.options)).await?;
            self.recovery.abort_unpromised(&self.unpromised).await;
            self.lifecycle.register();
            Some(())
        };
        // Both are cancel-safe.
        tokio::select! {
            biased;
            _ = self.lifecycle.stopped() => {}
            _ = recovering => {}
        }
    }

    /// Stops the participant when the cluster has registered a replacement: another process that runs from a
    /// copy of the data folder. Coordinators do not call the replaced process, and its prepared branches do
    /// not count.
    async fn watch_for_replacement(&self) {
        let interval = check_interval(&self.options);
        let mut other_cluster_backoff = Backoff::new(INITIAL_BACKOFF, interval);
        let mut ended_before = self.ended.end();
        loop {
            tokio::select! {
                () = self.lifecycle.stopping() => return,
                () = tokio::time::sleep(self.jitter.of(interval)) => {}
                () = called_by_other_cluster(&self.lifecycle, &mut other_cluster_backoff, &self.jitter) => {}
            }
            // The position is read second, so that it covers every branch in `ended`.
            let ended = self.ended.end();
            let offered = self.durable_witness();
            let registered = tokio::select! {
                () = self.lifecycle.stopping() => return,
                registered = self.register(offered.position, RegistrationPurpose::Renewal) => registered,
            };
            let current = self.durable_witness();
            if let Ok(receipt) = &registered
                && let RegistrationVerdict::MissingPosition(seen) = receipt.reply.verdict(offered, current)
            {
                return self.lifecycle.stop(missing_position(seen, current.position));
            }
            match registered.map(|receipt| receipt.identity) {
                Err(CallError::Refused {
                    reason: ErrorReason::Outdated,
                    message,
                }) if RegistrationReply::Outdated.verdict(offered, current)
                    == RegistrationVerdict::Refused =>
                {
                    return self.lifecycle.stop(StopReason::Outdated { message });
                }
                Ok(None) if self.identity.known().is_some() => {
                    let message = WITHOUT_IDENTITY.to_owned();
                    return self.lifecycle.stop(StopReason::Refused { message });
                }
                // The cluster has lost its data and formed anew.
                Err(CallError::Refused {
                    reason: ErrorReason::WrongCluster,
                    message,
                }) if self.client.reaches_only_other_clusters() => {
                    return self.lifecycle.stop(StopReason::Refused { message });
                }
                // Stops, because a certificate problem that blocks the participant's calls also blocks the
                // nodes' calls to the participant.
                Err(CallError::Refused {
                    reason: ErrorReason::Malformed,
                    message,
                }) if self.client.is_refused_by_all() => {
                    return self.lifecycle.stop(StopReason::Refused { message });
                }
                // The cluster has gained an identity in an upgrade, or replaces a lost cluster.
                Ok(identity) if identity.is_some() && identity != self.identity.known() => {
                    log_cluster_replacement(&self.options, &self.identity, identity);
                    if let Err(reason) = self.store.record_registration(self.generation, identity).await {
                        return self.lifecycle.stop(reason);
                    }
                    self.identity.set(identity);
                    other_cluster_backoff.reset();
                }
                // Lags by one round, because a resource manager needs the marks of recent commits to detect a
                // failover that lost them.
                Ok(_) => self.ended.confirm(std::mem::replace(&mut ended_before, ended)),
                // The registration stays valid, and the error does not prove a replacement.
                Err(error) => {
                    tracing::debug!(participant = %self.options.name, %error, "registration check failed; retrying");
                }
            }
        }
    }

    fn durable_witness(&self) -> Witness {
        Witness {
            generation: self.generation,
            position: Position(self.store.durable().get()),
        }
    }

    async fn register(
        &self,
        position: Position,
        purpose: RegistrationPurpose,
    ) -> Result<RegistrationReceipt, CallError> {
        let registering = RegisterMessage {
            participant: self.options.name.clone(),
            registration: RegistryEntry {
                addresses: Addresses::One(self.options.address.clone()),
                witness: Witness {
                    generation: self.generation,
                    position,
                },
            },
            purpose,
        };
        register_once(&self.client, self.options.credentials.as_ref(), &registering).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_interval_follows_the_backoff_but_is_never_zero() {
        let (cluster, name) = ("test".parse().unwrap(), "stock".parse().unwrap());
        let mut options = ParticipantOptions::without_folder(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"]);
        assert_eq!(check_interval(&options), Duration::from_secs(30));
        options.retry_pause_max = Duration::ZERO;
        assert_eq!(check_interval(&options), Duration::from_millis(50));
    }
}
