//! The auditor: periodically reads the sum of all accounts in a transaction, while transfers run.

use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};
use unanimo_core::{Operation as BranchOperation, ParticipantId, TransactionId};
use unanimo_transport::{Clock as _, SystemClock};

use super::application::Application;
use super::load::{SubmitOutcome, submit};
use super::progress::Progress;
use crate::BankName;
use crate::banks::bank_request::BankRequest;

/// How far in the future an audit sets its cut, the time from which new transfers wait for the audit. The
/// offset is about the time that the request takes to reach the banks.
const CUT_AHEAD: Duration = Duration::from_millis(15);

/// An audit that was submitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubmittedAudit {
    /// The id under which the audit's outcome can be queried.
    pub transaction: TransactionId,
    /// The outcome that the auditor received. The sums that the audit read are stored at the banks.
    pub received: SubmitOutcome,
}

/// Audits periodically until the load ends. A refused audit is not retried, because the next one follows
/// soon.
pub(crate) async fn audit_periodically(
    application: Application,
    every: Duration,
    timeout: Duration,
    progress: &Progress,
) -> Vec<SubmittedAudit> {
    let mut reached = progress.subscribe();
    let mut audits = Vec::new();
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // Both futures are cancel-safe.
        tokio::select! {
            _ = reached.wait_for(|reached| reached.over) => return audits,
            _ = ticks.tick() => {}
        }
        let client = application.client().await;
        let transaction = client.new_transaction();
        let received = submit(&client, transaction, branches(), timeout).await;
        audits.push(SubmittedAudit {
            transaction,
            received,
        });
    }
}

fn branches() -> Vec<(ParticipantId, BranchOperation)> {
    let cut = SystemClock.now().after(CUT_AHEAD);
    let branch = |bank: BankName| {
        let operation = BranchOperation::new(BankRequest::Audit { cut }.encode());
        (bank.participant(), operation)
    };
    BankName::ALL.into_iter().map(branch).collect()
}
