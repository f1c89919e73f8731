//! The full answer to a request to commit.

use tonic::Status;
use unanimo_core::{Decision, Members, TransactionId};
use unanimo_proto::{Outcome, v1};

use crate::checks::malformed;

/// The outcome of a transaction, and where its effects can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answer {
    /// The transaction. Under an idempotency key, it is the one to which the key is bound.
    pub transaction: TransactionId,
    /// The final outcome.
    pub decision: Decision,
    /// The members that may not have applied the commit yet, so that a read there may miss it. Usually empty:
    /// it names members that have not reported within a second. They apply the commit when they are back, and
    /// hold its locks until then.
    ///
    /// After an [early answer](crate::AnswerWhen::Decided) it names all members, and after an abort none.
    pub unapplied: Members,
}

impl Answer {
    /// Reads the outcome in a reply. `members` returns all members of the transaction.
    pub(crate) fn from_wire(
        transaction: TransactionId,
        outcome: Option<v1::Outcome>,
        members: impl FnOnce() -> Members,
    ) -> Result<Self, Status> {
        let reported = outcome.as_ref().map_or(Ok(None), v1::Outcome::unapplied);
        let Outcome(decision) = Outcome::try_from(outcome).map_err(malformed)?;
        let unapplied = match decision {
            Decision::Commit => reported.map_err(malformed)?.unwrap_or_else(members),
            Decision::Abort(_) => Members::new(),
        };
        Ok(Self {
            transaction,
            decision,
            unapplied,
        })
    }
}
