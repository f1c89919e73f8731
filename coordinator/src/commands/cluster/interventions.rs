//! `unanimo abort` and `unanimo settle`. The leader executes them, and records them in the audit trail with
//! their reasons.

use unanimo_core::{AbortReason, Decision, TransactionId, in_one_line};
use unanimo_proto::{Outcome, v1};

use super::{ClusterOperator, OperatorError};

impl ClusterOperator {
    /// Aborts a transaction that waits for votes. Returns a report.
    pub async fn abort(&self, transaction: TransactionId, reason: String) -> Result<String, OperatorError> {
        let request = v1::AbortVotingRequest {
            cluster: String::new(),
            transaction: transaction.to_string(),
            reason,
        };
        let reply = self.leader().await?.abort_voting(request).await?;
        match Outcome::try_from(reply.outcome) {
            Ok(Outcome(Decision::Commit)) => Err(OperatorError::Committed(transaction)),
            Ok(Outcome(Decision::Abort(AbortReason::Requested))) => {
                Ok(format!("transaction {transaction} is aborted\n"))
            }
            // The abort reason may be free text from a service, and may have several lines.
            Ok(Outcome(Decision::Abort(why))) => Ok(format!(
                "transaction {transaction} was already aborted: {}\n",
                in_one_line(&why.to_string())
            )),
            Err(_) => Ok(format!("transaction {transaction} has ended\n")),
        }
    }

    /// Marks a decision as applied at a participant whose data an operator has changed by hand, or ends the
    /// delivery of an abort to a participant that is gone. Returns a report.
    pub async fn settle(
        &self,
        transaction: TransactionId,
        participant: String,
        reason: String,
    ) -> Result<String, OperatorError> {
        let text = format!("transaction {transaction} no longer waits for {participant}\n");
        let request = v1::SettleBranchRequest {
            cluster: String::new(),
            transaction: transaction.to_string(),
            participant,
            reason,
        };
        self.leader().await?.settle_branch(request).await?;
        Ok(text)
    }
}
