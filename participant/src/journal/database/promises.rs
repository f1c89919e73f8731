//! Runs the work of a branch up to its promise in the shared journal, and reads the journal.
//! [`JournaledBranch`] draws the conclusions from each read.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use unanimo_core::participant::{Backoff, JournaledBranch, follow_holder};
use unanimo_core::table::Witness;
use unanimo_core::{
    BranchInput, Operation, Output, PrepareRequest, Prepared, Reason, Resolution, SharedPromise, Timestamp,
    TransactionId,
};
use unanimo_proto::storage::{decode_shared_promise, encode_shared_promise};

use super::{DatabaseJournal, SharedJournalClient};
use crate::ResourceError;
use crate::database::reservations::OneShot;
use crate::peers::PeerAnswer;
use crate::resource_error::OtherHolder;
use crate::resource_manager::PrepareAttempt;
use crate::shared_journal::{Lookup, Promise};

/// Placeholder redo of a branch whose joined operations were all read-only. The shared journal keeps the
/// transaction locked, and the resource manager holds nothing.
const LOCKED: &[u8] = b"\0unanimo-participant locked";

/// Poll interval while another process works on a transaction.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Maximum backoff while polling the shared journal for a promise.
pub(crate) const MAX_POLL_BACKOFF: Duration = Duration::from_millis(500);

/// Interval of the lookups that detect the death of a holder while a message is forwarded to it.
const HOLDER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The result of this process's attempt to promise.
enum PromiseAttempt {
    Final(Resolution),
    /// The work was rolled back with its batch. This is the vote, unless the operation runs again.
    RolledBack(Resolution),
}

impl DatabaseJournal {
    /// Passes the operation of a one-shot transaction to the resource manager, and records the promise. None
    /// if the participant stops.
    pub(super) async fn prepare_and_promise(
        &self,
        transaction: TransactionId,
        operation: &Operation,
        request: PrepareRequest,
    ) -> Option<Resolution> {
        let mut backoff = Backoff::new(POLL_INTERVAL, MAX_POLL_BACKOFF);
        let mut may_share = true;
        loop {
            let one_shot = OneShot {
                request: request.request_hash,
                may_share: std::mem::take(&mut may_share),
            };
            let reason = match one_shot
                .scope(self.calls.try_prepare(transaction, operation))
                .await?
            {
                PrepareAttempt::Conclusive(Resolution::Yes { redo, result }) => {
                    match self
                        .try_promise(transaction, redo, result, request.clone())
                        .await?
                    {
                        PromiseAttempt::RolledBack(_) if one_shot.may_share => continue,
                        attempt => return self.conclude(transaction, attempt).await,
                    }
                }
                PrepareAttempt::Conclusive(without_holds) => return Some(without_holds),
                PrepareAttempt::UncheckedNo { reason } => {
                    let found = Box::pin(self.find_after_holder(transaction, request.deadline)).await?;
                    return Some(found.into_resolution().unwrap_or(Resolution::No { reason }));
                }
                PrepareAttempt::Retryable { reason } => reason,
            };
            if let Some(resolution) = self.ask_holder(transaction, &request).await? {
                return Some(resolution);
            }
            let remaining = request.deadline.since(self.shared.clock.now());
            if remaining.is_zero() {
                return Some(Resolution::No { reason });
            }
            self.supervisor.wait(backoff.next_delay().min(remaining)).await?;
        }
    }

    /// Requests the vote from the holder, the process that is already handling the same Prepare, so that no
    /// process promises a branch that another has refused. `Some(None)` if the vote is still unknown.
    async fn ask_holder(
        &self,
        transaction: TransactionId,
        request: &PrepareRequest,
    ) -> Option<Option<Resolution>> {
        let address = match self.find_readable(transaction).await? {
            JournaledBranch::Held { by: Some(address) } => address,
            found => return Some(found.into_resolution()),
        };
        // Includes the operation, because a process that has replaced the holder would vote No without it.
        let asked = BranchInput::Prepare(request.clone());
        let within = request.deadline.since(self.shared.clock.now()).max(POLL_INTERVAL);
        let asking = Box::pin(self.forward_to_holder(&address, transaction, &asked));
        let answer = timeout(within, asking).await.ok().flatten();
        if let Some(PeerAnswer::Voted(voted)) = answer
            && let Some(resolution) = follow_holder(voted.vote)
        {
            return Some(Some(resolution));
        }
        // The holder has promised the branch, or may have promised it.
        Some(self.find_readable(transaction).await?.into_resolution())
    }

    /// Forwards a message to the process that holds the branch. None if the call fails, if that process loses
    /// the branch without answering, or if the participant stops.
    pub(crate) async fn forward_to_holder(
        &self,
        address: &str,
        transaction: TransactionId,
        input: &BranchInput,
    ) -> Option<PeerAnswer> {
        // A holder with this process's address is its dead predecessor, and the call would recurse.
        if address == self.shared.address {
            return None;
        }
        // TCP keep-alive does not detect a paused holder, because its kernel answers the probes.
        let released = async {
            loop {
                sleep(HOLDER_CHECK_INTERVAL).await;
                match self.try_find(transaction).await? {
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
            answer = self.shared.peers.forward(address, transaction, input) => answer,
            _ = released => None,
            () = self.shared.grace_period_ended(&self.lifecycle) => None,
        }
    }

    /// Passes the first operation of an interactive transaction to the resource manager. None if the
    /// participant stops.
    pub(super) async fn join_and_lock(
        &self,
        transaction: TransactionId,
        operation: &Operation,
    ) -> Option<Resolution> {
        match self.calls.prepare(transaction, operation).await? {
            Resolution::ReadOnly => Box::pin(self.lock(transaction)).await,
            joined => Some(joined),
        }
    }

    /// Passes a further operation to the resource manager. If the earlier ones were all read-only, it
    /// releases their lock first.
    pub(super) async fn extend_joined(
        &self,
        transaction: TransactionId,
        redo: &Bytes,
        operation: &Operation,
    ) -> Option<Resolution> {
        if redo != LOCKED {
            return self.calls.extend(transaction, redo, operation).await;
        }
        match self.unlock(transaction).await? {
            Ok(()) => Box::pin(self.join_and_lock(transaction, operation)).await,
            Err(reason) => Some(Resolution::No { reason }),
        }
    }

    /// Locks a transaction that this process has joined with read-only operations. None if the participant
    /// stops.
    async fn lock(&self, transaction: TransactionId) -> Option<Resolution> {
        let call = async {
            match self.shared.journal.lock(transaction).await {
                Err(ResourceError::Failed { source }) if source.is::<OtherHolder>() => {
                    Ok(Err(Reason::busy(source)))
                }
                locked => locked.map(Ok),
            }
        };
        let redo = Bytes::from_static(LOCKED);
        let reason = match self.supervisor.attempt(transaction, "lock", call).await {
            Ok(Ok(())) => return Some(Resolution::Yes { redo, result: None }),
            Ok(Err(elsewhere)) => elsewhere,
            Err(failure) => self.supervisor.reason_if_survivable(failure)?,
        };
        Some(Resolution::NoWithLocks { reason, redo })
    }

    /// Releases the lock. If the lock was lost, the error is the reason for a No. None if the participant
    /// stops.
    async fn unlock(&self, transaction: TransactionId) -> Option<Result<(), Reason>> {
        let call = async { self.shared.journal.unlock(transaction).await };
        Some(match self.supervisor.attempt(transaction, "unlock", call).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(Reason::busy(
                "the connection that held this process's lock on the transaction was lost",
            )),
            Err(failure) => Err(self.supervisor.reason_if_survivable(failure)?),
        })
    }

    /// Records the promise for a branch whose operations have already run. None if the participant stops.
    pub(super) async fn promise(
        &self,
        transaction: TransactionId,
        work_redo: Bytes,
        result: Option<Output>,
        request: PrepareRequest,
    ) -> Option<Resolution> {
        let attempt = self.try_promise(transaction, work_redo, result, request).await?;
        self.conclude(transaction, attempt).await
    }

    /// The vote after an attempt to promise. A promise of any process takes precedence over a No.
    async fn conclude(&self, transaction: TransactionId, attempt: PromiseAttempt) -> Option<Resolution> {
        let (PromiseAttempt::Final(resolution) | PromiseAttempt::RolledBack(resolution)) = attempt;
        if matches!(resolution, Resolution::Promised(_)) {
            return Some(resolution);
        }
        Some(self.find_readable(transaction).await?.overrule(resolution))
    }

    /// As [`promise`](Self::promise), but a No or ReadOnly only reflects the work of this process.
    async fn try_promise(
        &self,
        transaction: TransactionId,
        work_redo: Bytes,
        result: Option<Output>,
        request: PrepareRequest,
    ) -> Option<PromiseAttempt> {
        if work_redo == LOCKED {
            return Some(PromiseAttempt::Final(match self.unlock(transaction).await? {
                Ok(()) => Resolution::ReadOnly,
                Err(reason) => Resolution::NoWithLocks {
                    reason,
                    redo: work_redo,
                },
            }));
        }
        // The state machine checks the size, too, but it hears of this promise only when it is made.
        if let Err(reason) = Output::check_size(result.as_ref().map_or(0, |result| result.as_bytes().len())) {
            return Some(PromiseAttempt::Final(Resolution::NoWithLocks {
                reason,
                redo: work_redo,
            }));
        }
        let hash = request.request_hash;
        let (prepared, identity) = (promise_of(&self.shared, result, request), self.shared.identity());
        let record = encode_shared_promise(transaction, &prepared, identity);
        let call = async { self.shared.journal.promise(transaction, hash, record).await };
        let no = |reason| Resolution::NoWithLocks {
            reason,
            redo: work_redo,
        };
        let promised = self.supervisor.attempt(transaction, "promise", call).await;
        Some(PromiseAttempt::Final(match promised {
            Ok(Promise::Yes(witness)) => Resolution::Promised(Box::new(SharedPromise {
                prepared,
                witness,
                identity,
            })),
            Ok(Promise::ReadOnly) => Resolution::ReadOnly,
            Ok(Promise::No { reason }) => no(reason),
            Ok(Promise::Elsewhere) => no(Reason::busy(
                "another process of the participant is handling the transaction",
            )),
            Ok(Promise::RolledBack) => {
                let reason = Reason::busy("the batch of the operation was rolled back");
                return Some(PromiseAttempt::RolledBack(no(reason)));
            }
            // The promise may exist nevertheless, and another process may have voted Yes since.
            Err(failure) => no(self.supervisor.reason_if_survivable(failure)?),
        }))
    }

    /// As [`find`](Self::find), but waits until the deadline while another process works on the branch,
    /// because that process may be writing its promise.
    async fn find_after_holder(
        &self,
        transaction: TransactionId,
        deadline: Timestamp,
    ) -> Option<JournaledBranch> {
        let mut backoff = Backoff::new(POLL_INTERVAL, MAX_POLL_BACKOFF);
        loop {
            match self.find_readable(transaction).await? {
                found if found.defers_no(self.shared.clock.now(), deadline) => {
                    self.supervisor.wait(backoff.next_delay()).await?
                }
                found => return Some(found),
            }
        }
    }

    /// As [`find`](Self::find), but waits until a newer version has finished a promise that this one cannot
    /// read.
    async fn find_readable(&self, transaction: TransactionId) -> Option<JournaledBranch> {
        let mut backoff = Backoff::new(POLL_INTERVAL, MAX_POLL_BACKOFF);
        loop {
            match self.find(transaction).await? {
                JournaledBranch::Unreadable => self.supervisor.wait(backoff.next_delay()).await?,
                found => return Some(found),
            }
        }
    }

    /// Looks a transaction up in the shared journal. None if the participant stops.
    pub(crate) async fn find(&self, transaction: TransactionId) -> Option<JournaledBranch> {
        let found = self
            .supervisor
            .retry_until_done("find", || self.shared.journal.find(transaction))
            .await?;
        Some(Self::decode_lookup(&self.shared, transaction, found))
    }

    /// As [`find`](Self::find), without retries. `Some(None)` if the lookup has failed.
    pub(crate) async fn try_find(&self, transaction: TransactionId) -> Option<Option<JournaledBranch>> {
        let call = async { self.shared.journal.find(transaction).await };
        let found = self.supervisor.try_once(transaction, "find", call).await?;
        Some(found.map(|found| Self::decode_lookup(&self.shared, transaction, found)))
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
}

fn promise_of(shared: &SharedJournalClient, result: Option<Output>, request: PrepareRequest) -> Prepared {
    // The redo is empty, because the database keeps the data that a commit needs.
    request.into_promise(Bytes::new(), result, shared.clock.now())
}

/// Decodes a promise. None if a newer software version wrote the record, which can happen because processes
/// of two versions may share the journal.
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
            // If a promise that is stored without an identity counted as inherited, its vote would wait for
            // the dead process that has made it.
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
