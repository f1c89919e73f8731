//! `unanimo resolve`: after this cluster has replaced a lost one, an operator decides transactions that the
//! lost cluster may have decided.

use thiserror::Error;
use unanimo_core::coordinator::{self, ResolveStep, may_have_lost};
use unanimo_core::{AbortReason, Decision, TransactionId};

use crate::driver::{Driver, DriverError};

/// Why a transaction was not resolved.
#[derive(Debug, Error)]
pub(crate) enum ResolveError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(
        "transaction {0} did not begin in a lost cluster that this one replaces, so its members decide; nothing was changed"
    )]
    NotLost(TransactionId),
    #[error(
        "no member has inquired about transaction {0} since this node became the leader, so none waits for the decision; if one is down, \
         start it first. Nothing was changed"
    )]
    NotInDoubt(TransactionId),
    #[error(
        "members are in doubt about different requests under the id of transaction {0}, and at most one of them was committed. If none was, \
         abort the transaction. Otherwise end each branch in the service's data; nothing was changed"
    )]
    SeveralRequests(TransactionId),
}

impl Driver {
    /// Whether the lost cluster that this one replaces may have decided this transaction, which has no record
    /// here.
    pub(crate) fn may_have_lost(&self, transaction: TransactionId) -> Result<bool, DriverError> {
        may_have_lost(&*self.shared, transaction)
    }

    /// Records an operator's decision for a transaction that the lost cluster may have decided. Returns the
    /// recorded decision, which may be an earlier one.
    pub(crate) async fn resolve(
        &self,
        transaction: TransactionId,
        commits: bool,
    ) -> Result<Decision, ResolveError> {
        let shared = &self.shared;
        let term = shared.leader.term()?;
        shared.table.barrier().await?;
        let decision = match commits {
            true => Decision::Commit,
            false => Decision::Abort(AbortReason::Requested),
        };
        let (requests, now) = (shared.lost.requests(transaction), shared.time.wall_clock());
        let proposal = match coordinator::resolve(&**shared, transaction, decision, &requests, now)? {
            ResolveStep::Answer(decision) => return Ok(decision),
            ResolveStep::NotLost => return Err(ResolveError::NotLost(transaction)),
            ResolveStep::NotInDoubt => return Err(ResolveError::NotInDoubt(transaction)),
            ResolveStep::SeveralRequests => return Err(ResolveError::SeveralRequests(transaction)),
            ResolveStep::Decide(proposal) => proposal,
        };
        let outcome = shared.table.record_decision(proposal).await?;
        Ok(shared.deliver_without_votes(transaction, outcome, term)?)
    }
}
