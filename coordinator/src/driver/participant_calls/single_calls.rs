//! Calls to a participant that belong to no transaction's task, and so are neither batched nor retried with
//! backoff.
//!
//! They serve `unanimo why`, which asks for the state of a branch, and `unanimo settle`. They also find out
//! whether a participant runs at all: before it is removed as lost or replaced by a new generation, and before
//! transactions that wait for it are admitted.

use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{join_all, ready};
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use unanimo_core::succession::ProbeResult;
use unanimo_core::table::Addresses;
use unanimo_core::{Generation, ParticipantId, TransactionId, TransactionInput};
use unanimo_proto::v1::lock_holder::Holder;
use unanimo_proto::{ErrorReason, reason_of, v1};

use super::client::Participants;
use super::failover::{can_fail_over, is_out_of_service};
use super::health::{Failure, sanitize};
use super::messages::{MemberCall, Messages};
use crate::raft::is_connection_refused;

/// Timeout of a branch query. Short, because an operator waits for the answer. A participant spends at most
/// half of this time querying its database.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a participant whose data is reported as lost is polled before it counts as stopped. Long enough
/// to outlast a stall of its machine.
const STOPPED_AFTER: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of a probe: half the timeout of the registration that waits for it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of lock holders in a reply.
const MAX_HOLDERS: usize = 16;

impl Participants {
    /// Asks a participant to describe its branch, for operators. None if the participant does not answer, or
    /// does not implement this call.
    pub(crate) async fn describe_branch(
        &self,
        participant: &ParticipantId,
        transaction: TransactionId,
    ) -> Option<v1::BranchStatus> {
        let connection = self.connection(participant, transaction).ok()?;
        let request = self.branch_request(participant, transaction);
        let reply = timeout(TIMEOUT, connection.describe(request)).await.ok()?.ok()?;
        let branch = reply.branch?;
        let is_of_participant =
            reply.cluster == self.cluster.as_str() && reply.participant == participant.as_str();
        is_of_participant.then(|| v1::BranchStatus {
            lock_holders: branch
                .lock_holders
                .into_iter()
                .filter_map(check_holder)
                .take(MAX_HOLDERS)
                .collect(),
            last_error: sanitize(&branch.last_error),
            ..branch
        })
    }

    /// Whether a process at one of these addresses answers as the participant. Errors count as answers,
    /// because a participant need not implement this call. The exception is `WrongTarget`: another
    /// participant uses the address.
    pub(crate) async fn answers_at(
        &self,
        addresses: &Addresses,
        participant: &ParticipantId,
        transaction: TransactionId,
    ) -> bool {
        let probes = addresses.iter().map(|address| async move {
            let probing = async {
                loop {
                    let Ok(connection) = self.connect(participant, address) else {
                        return false;
                    };
                    let request = self.branch_request(participant, transaction);
                    match connection.describe(request).await {
                        Ok(_) => return true,
                        Err(error) if is_connection_refused(&error) => return false,
                        Err(error) if is_without_reply(&error) => sleep(RETRY_INTERVAL).await,
                        Err(error) => return reason_of(&error) != Some(ErrorReason::WrongTarget),
                    }
                }
            };
            timeout(STOPPED_AFTER, probing).await == Ok(true)
        });
        join_all(probes).await.contains(&true)
    }

    /// Probes each address, on a new connection: an old one may lead to a process that has died.
    pub(crate) async fn probe(&self, participant: &ParticipantId, addresses: &Addresses) -> Vec<ProbeResult> {
        let probes = addresses.iter().map(|address| async move {
            let Ok(connection) = self.connect(participant, address) else {
                return ProbeResult::Unfit;
            };
            let request = v1::ProbeRequest {
                cluster: self.cluster.to_string(),
                participant: participant.to_string(),
            };
            match timeout(PROBE_TIMEOUT, connection.probe(request)).await {
                Ok(Ok(reply)) if reply.can_write => ProbeResult::Writes(Generation(reply.generation)),
                Ok(Err(error)) if is_without_reply(&error) && !is_connection_refused(&error) => {
                    ProbeResult::Silent
                }
                Ok(_) => ProbeResult::Unfit,
                Err(_) => ProbeResult::Silent,
            }
        });
        join_all(probes).await
    }

    /// Whether the participant's operations wait for locks, as its first working process says. None if no
    /// process works.
    pub(crate) async fn probe_for_work(&self, participant: &ParticipantId, within: Duration) -> Option<bool> {
        let probes = self
            .connections_to(participant)
            .into_iter()
            .map(|connection| async move {
                let request = v1::ProbeRequest {
                    cluster: self.cluster.to_string(),
                    participant: participant.to_string(),
                };
                match timeout(within, connection.probe(request)).await {
                    Ok(Ok(reply)) if reply.can_write => Some(!reply.never_waits_for_locks),
                    // A participant need not implement the call, and a proxy may refuse it.
                    Ok(Err(error)) if error.code() == Code::Unimplemented || !is_down(&error) => Some(true),
                    Ok(Ok(_)) => None,
                    // The connection may lead to a dead machine, or to another service.
                    Ok(Err(_)) | Err(_) => {
                        self.replace_misdirected(participant, &connection);
                        None
                    }
                }
            });
        let probes: FuturesUnordered<_> = probes.collect();
        probes.filter_map(ready).next().await
    }

    fn branch_request(
        &self,
        participant: &ParticipantId,
        transaction: TransactionId,
    ) -> v1::GetBranchRequest {
        v1::GetBranchRequest {
            cluster: self.cluster.to_string(),
            transaction: transaction.to_string(),
            participant: participant.to_string(),
        }
    }

    /// Delivers a decision that an operator has already applied to the participant's data by hand.
    pub(crate) async fn settle(
        &self,
        participant: &ParticipantId,
        call: &MemberCall,
        messages: &Messages,
    ) -> Result<TransactionInput, Status> {
        loop {
            let connection = self.connection(participant, messages.transaction)?;
            let message = self.wrap_message(messages.build(participant, call), &messages.span);
            let answer = connection.settle(message).await;
            match self.read_reply(participant, messages.transaction, &connection, call, answer) {
                Err(error) if can_fail_over(&error) => {}
                settled => return settled,
            }
        }
    }
}

fn is_down(error: &Status) -> bool {
    is_without_reply(error) || is_out_of_service(error)
}

/// Drops invalid ids, because a participant may send any text, and operators copy ids into commands.
fn check_holder(holder: v1::LockHolder) -> Option<v1::LockHolder> {
    let holder = match holder.holder? {
        Holder::Transaction(text) => Holder::Transaction(text.parse::<TransactionId>().ok()?.to_string()),
        Holder::Other(text) => Holder::Other(sanitize(&text)),
    };
    Some(v1::LockHolder { holder: Some(holder) })
}

/// Whether the call ended without a reply: the participant is down or unreachable, or the call has timed out.
pub(crate) fn is_without_reply(error: &Status) -> bool {
    reason_of(error).is_none() && Failure::of(error) == Failure::Unavailable
}
