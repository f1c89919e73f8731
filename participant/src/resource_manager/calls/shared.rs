//! Calls to the journal that the processes of a participant share in the database of their service.
//!
//! A repeated operation may fail because of its own committed effects. So a branch votes No or ReadOnly only after the journal has been
//! read, however long that takes: a cluster that replaces a lost one takes these votes as proof that the member has not committed.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use unanimo_core::participant::{Backoff, shared_commit_witness};
use unanimo_core::table::Witness;
use unanimo_core::{
    BUSY, BranchInput, Operation, PrepareRequest, Prepared, RequestHash, Resolution, SharedPromise,
    Timestamp, TransactionId, Vote,
};
use unanimo_proto::PrepareVote;
use unanimo_proto::storage::{decode_shared_promise, encode_shared_promise};

use super::{PrepareAttempt, ResourceCalls};
use crate::ResourceError;
use crate::peers::PeerAnswer;
use crate::resource_error::OtherHolder;
use crate::resource_manager::shared_journal_client::{LOCKED, SharedJournalClient};
use crate::resource_manager::supervisor::truncate_reason;
use crate::shared_journal::{CLOSED, Lookup, Promise, SharedState};

/// Poll interval while another process works on a transaction.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Maximum backoff while polling the shared journal for a promise.
pub(crate) const MAX_POLL_BACKOFF: Duration = Duration::from_millis(500);

/// Interval of the lookups that detect the death of a holder while a message is forwarded to it.
const HOLDER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The state of a transaction in the shared journal.
pub(crate) enum JournaledBranch {
    Nothing,
    /// The transaction is closed. If it was committed, the journal has forgotten that.
    Closed,
    /// A newer software version has promised the transaction, and has to finish it.
    Unreadable,
    Held {
        by: Option<String>,
    },
    Promised(SharedPromise),
    Committed {
        request_hash: RequestHash,
    },
    /// The record exists, but the database has no prepared work for it: the branch never voted Yes, or its promise is lost.
    Unprepared(SharedPromise),
}

impl JournaledBranch {
    /// Whether the journal would refuse a new promise.
    pub(crate) fn precludes_promise(&self) -> bool {
        match self {
            Self::Promised(_) | Self::Unreadable | Self::Committed { .. } | Self::Closed => true,
            Self::Nothing | Self::Held { .. } | Self::Unprepared(_) => false,
        }
    }

    /// The branch's resolution, if any process has promised, committed or closed the transaction.
    fn into_resolution(self) -> Option<Resolution> {
        match self {
            Self::Promised(promise) => Some(Resolution::Promised(Box::new(promise))),
            Self::Committed { request_hash } => Some(Resolution::Committed { request_hash }),
            Self::Closed => Some(Resolution::No {
                reason: CLOSED.to_owned(),
            }),
            Self::Nothing | Self::Unreadable | Self::Held { .. } | Self::Unprepared(_) => None,
        }
    }
}

impl ResourceCalls {
    /// Passes the operation of a one-shot transaction to the resource manager, and records the promise. None if the participant stops.
    pub(crate) async fn prepare_and_promise(
        &self,
        shared: &SharedJournalClient,
        transaction: TransactionId,
        operation: &Operation,
        request: PrepareRequest,
    ) -> Option<Resolution> {
        let mut backoff = Backoff::new(POLL_INTERVAL, MAX_POLL_BACKOFF);
        loop {
            let reason = match self.try_prepare(transaction, operation).await? {
                PrepareAttempt::Conclusive(Resolution::Yes { redo }) => {
                    return self.promise(shared, transaction, redo, request).await;
                }
                PrepareAttempt::Conclusive(without_holds) => return Some(without_holds),
                PrepareAttempt::UncheckedNo { reason } => {
                    let reason = truncate_reason(reason);
                    let found =
                        Box::pin(self.find_after_holder(shared, transaction, request.deadline)).await?;
                    return Some(found.into_resolution().unwrap_or(Resolution::No { reason }));
                }
                PrepareAttempt::Retryable { reason } => reason,
            };
            if let Some(resolution) = self.ask_holder(shared, transaction, &request).await? {
                return Some(resolution);
            }
            let remaining = request.deadline.since(shared.clock.now());
            if remaining.is_zero() {
                let reason = match reason.starts_with(BUSY) {
                    true => truncate_reason(reason),
                    false => format!("{BUSY} another process of the participant is handling the transaction"),
                };
                return Some(Resolution::No { reason });
            }
            self.supervisor.wait(backoff.next_delay().min(remaining)).await?;
        }
    }

    /// Requests the vote from the holder, the process that is already handling the same Prepare, so that no process promises a branch that
    /// another has refused. `Some(None)` if the vote is still unknown.
    async fn ask_holder(
        &self,
        shared: &SharedJournalClient,
        transaction: TransactionId,
        request: &PrepareRequest,
    ) -> Option<Option<Resolution>> {
        let address = match self.find_readable(shared, transaction).await? {
            JournaledBranch::Held { by: Some(address) } => address,
            found => return Some(found.into_resolution()),
        };
        // Includes the operation, because a process that has replaced the holder would vote No without it.
        let asked = BranchInput::Prepare(request.clone());
        let within = request.deadline.since(shared.clock.now()).max(POLL_INTERVAL);
        let asking = Box::pin(self.forward_to_holder(shared, &address, transaction, &asked));
        let answer = timeout(within, asking).await.ok().flatten();
        Some(match answer {
            Some(PeerAnswer::Voted(PrepareVote {
                vote: Vote::No { reason },
                ..
            })) => Some(Resolution::No { reason }),
            Some(PeerAnswer::Voted(PrepareVote {
                vote: Vote::ReadOnly, ..
            })) => Some(Resolution::ReadOnly),
            // The holder has promised the branch, or may have promised it.
            Some(PeerAnswer::Voted(PrepareVote { vote: Vote::Yes, .. }) | PeerAnswer::Acknowledged)
            | None => self.find_readable(shared, transaction).await?.into_resolution(),
        })
    }

    /// Forwards a message to the process that holds the branch. None if the call fails, if that process loses the branch without
    /// answering, or if the participant stops.
    pub(crate) async fn forward_to_holder(
        &self,
        shared: &SharedJournalClient,
        address: &str,
        transaction: TransactionId,
        input: &BranchInput,
    ) -> Option<PeerAnswer> {
        // A holder with this process's address is its dead predecessor, and the call would recurse.
        if address == shared.address {
            return None;
        }
        // TCP keep-alive does not detect a paused holder, because its kernel answers the probes.
        let released = async {
            loop {
                sleep(HOLDER_CHECK_INTERVAL).await;
                match self.try_find(shared, transaction).await? {
                    Some(JournaledBranch::Held { by: Some(holder) }) if holder == address => {}
                    None => {}
                    Some(_) => break,
                }
            }
            // Grace period: a live holder releases the branch just before it answers.
            sleep(HOLDER_CHECK_INTERVAL).await;
            Some(())
        };
        tokio::select! {
            biased;
            answer = shared.peers.forward(address, transaction, input) => answer,
            _ = released => None,
            () = shared.grace_period_ended(&self.lifecycle) => None,
        }
    }

    /// Passes the first operation of an interactive transaction to the resource manager. None if the participant stops.
    pub(crate) async fn join(&self, transaction: TransactionId, operation: &Operation) -> Option<Resolution> {
        let joined = self.prepare(transaction, operation).await?;
        match (&self.shared, &joined) {
            (Some(shared), Resolution::ReadOnly) => Box::pin(self.lock(shared, transaction)).await,
            _ => Some(joined),
        }
    }

    /// As [`join`](Self::join), for a transaction whose earlier operations were all read-only. Releases its lock first.
    pub(super) async fn join_after_reads(
        &self,
        transaction: TransactionId,
        operation: &Operation,
    ) -> Option<Resolution> {
        match self.unlock(transaction).await? {
            Ok(()) => self.join(transaction, operation).await,
            Err(reason) => Some(Resolution::No { reason }),
        }
    }

    /// Locks a transaction that this process has joined with read-only operations. None if the participant stops.
    async fn lock(&self, shared: &SharedJournalClient, transaction: TransactionId) -> Option<Resolution> {
        let call = async {
            match shared.journal.lock(transaction).await {
                Err(ResourceError::Failed { source }) if source.is::<OtherHolder>() => {
                    Ok(Err(source.to_string()))
                }
                locked => locked.map(Ok),
            }
        };
        let redo = Bytes::from_static(LOCKED);
        let reason = match self.supervisor.attempt(transaction, "lock", call).await {
            Ok(Ok(())) => return Some(Resolution::Yes { redo }),
            Ok(Err(elsewhere)) => elsewhere,
            Err(failure) => truncate_reason(self.supervisor.reason_if_survivable(failure)?),
        };
        Some(Resolution::NoWithHolds { reason, redo })
    }

    /// Releases the lock. If the lock was lost, the error is the reason for a No. None if the participant stops.
    async fn unlock(&self, transaction: TransactionId) -> Option<Result<(), String>> {
        let Some(shared) = &self.shared else {
            return Some(Ok(()));
        };
        let call = async { shared.journal.unlock(transaction).await };
        Some(match self.supervisor.attempt(transaction, "unlock", call).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(format!(
                "{BUSY} the connection that held this process's lock on the transaction was lost"
            )),
            Err(failure) => Err(truncate_reason(self.supervisor.reason_if_survivable(failure)?)),
        })
    }

    /// Records the promise for a branch whose operations have already run. None if the participant stops.
    pub(crate) async fn promise(
        &self,
        shared: &SharedJournalClient,
        transaction: TransactionId,
        held: Bytes,
        request: PrepareRequest,
    ) -> Option<Resolution> {
        let resolution = self.try_promise(shared, transaction, held, request).await?;
        if matches!(resolution, Resolution::Promised(_)) {
            return Some(resolution);
        }
        Some(match self.find_readable(shared, transaction).await? {
            // A branch with holds still has to release them.
            JournaledBranch::Closed => resolution,
            found => found.into_resolution().unwrap_or(resolution),
        })
    }

    /// As [`promise`](Self::promise), but a No or ReadOnly only reflects the work of this process.
    async fn try_promise(
        &self,
        shared: &SharedJournalClient,
        transaction: TransactionId,
        held: Bytes,
        request: PrepareRequest,
    ) -> Option<Resolution> {
        if held == LOCKED {
            return Some(match self.unlock(transaction).await? {
                Ok(()) => Resolution::ReadOnly,
                Err(reason) => Resolution::NoWithHolds { reason, redo: held },
            });
        }
        let hash = request.request_hash;
        let (prepared, identity) = (promise_of(shared, request), shared.identity());
        let record = encode_shared_promise(transaction, &prepared, identity);
        let call = async { shared.journal.promise(transaction, hash, record).await };
        let no = |reason| Resolution::NoWithHolds {
            reason: truncate_reason(reason),
            redo: held,
        };
        let promised = self.supervisor.attempt(transaction, "promise", call).await;
        Some(match promised {
            Ok(Promise::Yes(witness)) => Resolution::Promised(Box::new(SharedPromise {
                prepared,
                witness,
                identity,
            })),
            Ok(Promise::ReadOnly) => Resolution::ReadOnly,
            Ok(Promise::No { reason }) => no(reason),
            Ok(Promise::Elsewhere) => no(format!(
                "{BUSY} another process of the participant is handling the transaction"
            )),
            // The promise may exist nevertheless, and another process may have voted Yes since.
            Err(failure) => no(self.supervisor.reason_if_survivable(failure)?),
        })
    }

    /// As [`find`](Self::find), but waits until the deadline while another process works on the branch, because that process may be
    /// writing its promise.
    async fn find_after_holder(
        &self,
        shared: &SharedJournalClient,
        transaction: TransactionId,
        deadline: Timestamp,
    ) -> Option<JournaledBranch> {
        let mut backoff = Backoff::new(POLL_INTERVAL, MAX_POLL_BACKOFF);
        loop {
            match self.find_readable(shared, transaction).await? {
                JournaledBranch::Held { by: Some(_) } if shared.clock.now() < deadline => {
                    self.supervisor.wait(backoff.next_delay()).await?
                }
                found => return Some(found),
            }
        }
    }

    /// As [`find`](Self::find), but waits until a newer version has finished a promise that this one cannot read.
    async fn find_readable(
        &self,
        shared: &SharedJournalClient,
        transaction: TransactionId,
    ) -> Option<JournaledBranch> {
        let mut backoff = Backoff::new(POLL_INTERVAL, MAX_POLL_BACKOFF);
        loop {
            match self.find(shared, transaction).await? {
                JournaledBranch::Unreadable => self.supervisor.wait(backoff.next_delay()).await?,
                found => return Some(found),
            }
        }
    }

    /// Looks a transaction up in the shared journal. None if the participant stops.
    pub(crate) async fn find(
        &self,
        shared: &SharedJournalClient,
        transaction: TransactionId,
    ) -> Option<JournaledBranch> {
        let found = self
            .supervisor
            .retry_until_done("find", || shared.journal.find(transaction))
            .await?;
        Some(Self::decode_lookup(shared, transaction, found))
    }

    /// As [`find`](Self::find), without retries. `Some(None)` if the lookup has failed.
    pub(crate) async fn try_find(
        &self,
        shared: &SharedJournalClient,
        transaction: TransactionId,
    ) -> Option<Option<JournaledBranch>> {
        let call = async { shared.journal.find(transaction).await };
        let found = self.supervisor.try_once(transaction, "find", call).await?;
        Some(found.map(|found| Self::decode_lookup(shared, transaction, found)))
    }

    fn decode_lookup(
        shared: &SharedJournalClient,
        transaction: TransactionId,
        found: Lookup,
    ) -> JournaledBranch {
        match found {
            Lookup::Nothing => JournaledBranch::Nothing,
            Lookup::Held { by } => JournaledBranch::Held { by },
            Lookup::Committed { request } => JournaledBranch::Committed {
                request_hash: request,
            },
            Lookup::Closed { below } => {
                shared.note_closed(below);
                JournaledBranch::Closed
            }
            Lookup::Promised { witness, record } => read_promise(shared, transaction, witness, &record)
                .map_or(JournaledBranch::Unreadable, JournaledBranch::Promised),
            Lookup::Unprepared { witness, record } => read_promise(shared, transaction, witness, &record)
                .map_or(JournaledBranch::Nothing, JournaledBranch::Unprepared),
        }
    }

    /// Sends a heartbeat, and returns the state that the processes share. None if the participant stops.
    pub(crate) async fn heartbeat(&self, shared: &SharedJournalClient, address: &str) -> Option<SharedState> {
        self.supervisor
            .retry_until_done("heartbeat", || shared.journal.heartbeat(address))
            .await
    }

    /// Lets the shared journal forget closed transactions (R7). None if the participant stops.
    pub(crate) async fn close_below(&self, below: TransactionId) -> Option<()> {
        let Some(shared) = &self.shared else {
            return Some(());
        };
        self.supervisor
            .retry_until_done("close", || shared.journal.close_below(below))
            .await
    }

    /// Records durably in the shared journal that an operator has applied a Commit, and returns its witness. None if the participant stops.
    pub(crate) async fn share_settled(
        &self,
        shared: &SharedJournalClient,
        transaction: TransactionId,
        request_hash: RequestHash,
    ) -> Option<Witness> {
        let settle = || shared.journal.settle(transaction, request_hash);
        loop {
            let generation = shared.generation();
            self.supervisor.retry_for(transaction, "settle", settle).await?;
            // The acknowledgement needs a position that covers the operator's changes.
            if let Some(witness) = shared_commit_witness(generation, self.sync_shared(shared).await?) {
                return Some(witness);
            }
            self.supervisor.wait(POLL_INTERVAL).await?;
        }
    }

    /// Makes earlier commits durable, provided that they began in the returned generation: see [`shared_commit_witness`]. None if the
    /// participant stops.
    pub(crate) async fn sync_shared(&self, shared: &SharedJournalClient) -> Option<Witness> {
        self.supervisor
            .retry_until_done("sync", || Box::pin(shared.sync()))
            .await
    }
}

fn promise_of(shared: &SharedJournalClient, request: PrepareRequest) -> Prepared {
    // The redo is empty, because the database keeps the data that a commit needs.
    request.into_promise(Bytes::new(), shared.clock.now())
}

/// Decodes a promise. None if a newer software version wrote the record, which can happen because processes of two versions may share the
/// journal.
fn read_promise(
    shared: &SharedJournalClient,
    transaction: TransactionId,
    witness: Witness,
    record: &Bytes,
) -> Option<SharedPromise> {
    match decode_shared_promise(record) {
        Ok((prepared, identity)) => Some(SharedPromise {
            prepared,
            witness,
            // If an earlier version's promise counted as inherited, every failover during an upgrade would wait for the dead process.
            identity: identity.or_else(|| shared.identity()),
        }),
        Err(error) => {
            if let Some(omitted) = shared.unreadable_promises.admit() {
                tracing::error!(%transaction, %error, omitted, "cannot read a promise in the shared journal; a newer version has to finish the branch");
            }
            None
        }
    }
}
