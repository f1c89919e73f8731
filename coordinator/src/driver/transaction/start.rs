//! Starts the tasks of transactions, within the in-flight limit. Each id has one task at most.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::MutexGuard;
use unanimo_core::coordinator::{CommitRequest, may_have_lost};
use unanimo_core::table::DecisionRecord;
use unanimo_core::{Decision, Members, Timestamp, Transaction, TransactionEffect, TransactionId};

use super::task::{NewTransaction, TransactionTask};
use crate::driver::DriverError;
use crate::driver::admission::Place;
use crate::driver::state::DriverState;
use crate::driver::state::active_transactions::{ActiveTransaction, ActiveTransactions};
use crate::driver::state::inbox::TaskRequest;
use crate::driver::state::table::ProposalOutcome;
use crate::driver::transaction_usage::InFlightSlot;

/// Whether a transaction was newly started, or was already active and is joined.
pub(crate) enum StartResult {
    New(Arc<ActiveTransaction>),
    Joined(Arc<ActiveTransaction>),
}

impl DriverState {
    /// Starts a transaction, or joins it if it is active.
    pub(crate) fn start_run(
        self: &Arc<Self>,
        new: &mut NewTransaction,
        term: u64,
        begin: impl FnOnce(Timestamp, Option<&Place>) -> (Transaction, Vec<TransactionEffect>),
    ) -> Result<StartResult, DriverError> {
        let mut active = self.leader.running();
        if let Some(found) = active.get(&new.transaction) {
            return Ok(StartResult::Joined(Arc::clone(found)));
        }
        let slot = match new.slot.take() {
            Some(slot) => slot,
            None => active.admit(new.operation_bytes, || {
                self.participants.have_overdue_votes(&new.members)
            })?,
        };
        let (mut state, effects) = begin(
            self.time.wall_clock().after(new.voting_timeout),
            slot.place.as_ref(),
        );
        if may_have_lost(&**self, new.transaction)? {
            state.await_all_votes();
        }
        let (task, handle) = TransactionTask::voting(self.clone(), state, (term, new), slot);
        active.insert(new.transaction, Arc::clone(&handle));
        drop(active);
        self.tasks.spawn(task.run(effects));
        Ok(StartResult::New(handle))
    }

    /// Starts delivering the recorded decision and returns it, after a proposal that does not depend on
    /// votes.
    pub(in crate::driver) fn deliver_without_votes(
        self: &Arc<Self>,
        transaction: TransactionId,
        outcome: ProposalOutcome,
        term: u64,
    ) -> Result<Decision, DriverError> {
        match outcome {
            ProposalOutcome::Record(record) => {
                let (active, decision) = (self.leader.running(), record.decision.clone());
                match active.get(&transaction) {
                    // A request has started the transaction while the proposal was in flight. A task that
                    // misses the record gets it from its own proposal.
                    Some(overtaken) => overtaken.inbox.send(TaskRequest::Recorded(record)),
                    None => self.start_delivery(active, transaction, record, term),
                }
                Ok(decision)
            }
            ProposalOutcome::Superseded(participants) => {
                unreachable!(
                    "the proposal uses no votes, but the table reports superseded votes of {participants:?}"
                )
            }
            ProposalOutcome::Expired { watermark } => Err(DriverError::Expired {
                transaction,
                watermark,
            }),
        }
    }

    /// Delivers a recorded decision, unless the transaction is active.
    pub(crate) fn resume(self: &Arc<Self>, transaction: TransactionId, record: DecisionRecord, term: u64) {
        let active = self.leader.running();
        if !active.contains_key(&transaction) {
            self.start_delivery(active, transaction, record, term);
        }
    }

    /// Starts the task of a transaction that is not active, unless all members have acknowledged its
    /// decision.
    fn start_delivery(
        self: &Arc<Self>,
        mut active: MutexGuard<'_, ActiveTransactions>,
        transaction: TransactionId,
        record: DecisionRecord,
        term: u64,
    ) {
        if record.is_ended() {
            return;
        }
        let request_hash = record.request_hash;
        let (state, effects) = Transaction::resumed(transaction, record);
        let (task, handle) = TransactionTask::completing(self.clone(), state, term, request_hash);
        active.insert(transaction, handle);
        drop(active);
        self.tasks.spawn(task.run(effects));
    }

    /// Reserves a slot for a new transaction. A one-shot transaction first waits until its members have room,
    /// which counts against its voting timeout.
    pub(in crate::driver) async fn admit_request(
        &self,
        request: &CommitRequest<'_>,
        voting_timeout: &mut Duration,
    ) -> Result<InFlightSlot, DriverError> {
        // An interactive transaction is checked when it begins. Here it has its locks, and its abort would take
        // as much room.
        if request.operations().is_some() {
            self.low_disk.check()?;
        }
        let mut slot = self.admit(request.members(), request.operation_bytes())?;
        if request.operations().is_some() {
            let mut place = self.gate.enter(request.members())?;
            if !place.is_admitted() {
                // One overloaded participant must leave slots for the transactions of the others.
                let longest_queue = self.usage.limits().in_flight / 2;
                Box::pin(place.wait_or_refuse(voting_timeout, longest_queue)).await?;
                self.leader.running().check_not_handing_over()?;
            }
            slot.place = Some(place);
        }
        Ok(slot)
    }

    /// Reserves a slot for a transaction of these members.
    fn admit(&self, members: &Members, operation_bytes: usize) -> Result<InFlightSlot, DriverError> {
        let have_overdue_votes = || self.participants.have_overdue_votes(members);
        self.leader.running().admit(operation_bytes, have_overdue_votes)
    }
}
