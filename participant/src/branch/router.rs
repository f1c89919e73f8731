//! Routes the messages of coordinators to their branches.

use std::sync::Arc;

use unanimo_core::table::Witness;
use unanimo_core::{BranchInput, TransactionId};
use unanimo_proto::v1;

use super::Dependencies;
use super::describe::describe;
use super::entry::{Acknowledgement, Requester};
use super::in_doubt::BranchesInDoubt;
use super::promise_check::PromiseCheck;
use super::registry::Branches;
use super::settle::SetAsideBranches;
use super::shared::SharedBranches;
use crate::error::Refusal;
use crate::journal::BranchJournal;
use crate::resource_manager::{ResourceCalls, StuckBranches, StuckCall};

/// What a message has to ask the database before it reaches its branch.
pub(crate) enum DatabaseCheck {
    /// The participant has no database.
    None,
    Promises(Arc<PromiseCheck>),
    SharedJournal(Arc<SharedBranches>),
}

pub(crate) struct MessageRouter {
    branches: Arc<Branches>,
    check: DatabaseCheck,
    set_aside: SetAsideBranches,
    in_doubt: Arc<BranchesInDoubt>,
    calls: Arc<ResourceCalls>,
    stuck: Arc<StuckBranches>,
    journal: Arc<dyn BranchJournal>,
}

impl MessageRouter {
    pub(crate) fn new(
        branches: &Arc<Branches>,
        check: DatabaseCheck,
        set_aside: SetAsideBranches,
        dependencies: &Dependencies,
    ) -> Self {
        Self {
            branches: Arc::clone(branches),
            check,
            set_aside,
            in_doubt: Arc::clone(&dependencies.in_doubt),
            calls: Arc::clone(&dependencies.calls),
            stuck: Arc::clone(&dependencies.stuck),
            journal: Arc::clone(&dependencies.journal),
        }
    }

    /// Applies the watermark of a message (R7), and passes its input to the branch. The branch answers when
    /// it can, or refuses when the caller's timeout has passed.
    pub(crate) fn deliver(
        &self,
        transaction: TransactionId,
        watermark: Option<TransactionId>,
        input: BranchInput,
        requester: Requester,
    ) {
        self.branches.raise_watermark(watermark);
        let transaction = match input {
            BranchInput::Commit { .. } => self.in_doubt.commit_target(transaction),
            _ => transaction,
        };
        match &self.check {
            DatabaseCheck::Promises(check) => check.step(transaction, input, requester),
            DatabaseCheck::SharedJournal(shared) => shared.step(transaction, input, requester),
            DatabaseCheck::None => self.branches.step(transaction, input, requester),
        }
        self.branches.note_waiter();
    }

    /// See [`SetAsideBranches::settle_delivered`].
    pub(crate) async fn settle(
        &self,
        transaction: TransactionId,
        decision: StuckCall,
    ) -> Result<(), Refusal> {
        self.set_aside.settle_delivered(transaction, decision).await
    }

    pub(crate) fn waits_for_locks(&self) -> bool {
        self.calls.waits_for_locks()
    }

    /// The state of a branch in this process.
    pub(crate) async fn describe(&self, transaction: TransactionId) -> v1::BranchStatus {
        describe(&self.branches, &self.calls, &self.stuck, transaction).await
    }

    /// The witness (generation and journal position) to send with the acknowledgement of a commit. The
    /// cluster may forget the decision after the acknowledgement, so it needs the position to detect an older
    /// copy of the journal (R7, R11).
    pub(crate) fn commit_witness(&self, acknowledgement: Acknowledgement) -> Result<Witness, Refusal> {
        let current = self.journal.commit_witness();
        current
            .map(|current| acknowledgement.synced_at.unwrap_or(current))
            .ok_or(Refusal::Unconfirmed)
    }
}
