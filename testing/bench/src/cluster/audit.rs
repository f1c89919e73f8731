//! The audit: every committed payment is applied exactly once at each of its banks, and no other one is.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::{Instant, sleep};
use tonic::Request;
use unanimo_core::{Members, ParticipantId, TransactionId};

use super::observer::Observer;
use super::testbed::{ACCOUNTS, CALL_TIMEOUT, OPENING_BALANCE, Problem, bank_failed};
use crate::load::{Calls, Payer};
use crate::wire::GetTotalsRequest;
use crate::wire::bank_client::BankClient;

/// How long the banks may lag behind the decisions. One that was restarted has to recover first.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Concurrent requests for outcomes.
const REQUESTS: usize = 256;

/// The payments that the banks have to account for.
#[derive(Default)]
pub(crate) struct Audit {
    /// Committed payments of each bank.
    committed: BTreeMap<ParticipantId, u64>,
    /// Payments without an outcome, in groups that have the same banks.
    unknown: Vec<(Vec<ParticipantId>, Vec<TransactionId>)>,
}

impl Audit {
    /// Adds the payments that this payer has made between its banks.
    pub(crate) fn count(&mut self, payer: &Payer, calls: &Calls) {
        let banks: Vec<_> = payer.banks.iter().map(|(bank, _)| bank.clone()).collect();
        self.add(&banks, calls.committed.len());
        if !calls.unknown.is_empty() {
            self.unknown.push((banks, calls.unknown.clone()));
        }
    }

    fn add(&mut self, banks: &[ParticipantId], payments: usize) {
        for bank in banks {
            *self.committed.entry(bank.clone()).or_default() += payments as u64;
        }
    }

    /// Checks the number of changes at each of the payer's banks, and the sum of all balances.
    pub(super) async fn check(&mut self, payer: &Payer, observer: &Observer) -> Result<(), Problem> {
        for (banks, transactions) in std::mem::take(&mut self.unknown) {
            // An abort returns the decision if there is one, and otherwise rules out a later commit.
            let nobody = Members::default();
            let decisions =
                stream::iter(transactions).map(|id| payer.client.abort(id, &nobody, CALL_TIMEOUT));
            let decisions: Vec<_> = decisions.buffer_unordered(REQUESTS).try_collect().await?;
            self.add(
                &banks,
                decisions.iter().filter(|decision| decision.is_commit()).count(),
            );
        }
        observer.wait_until_idle().await?;
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            match self.compare(payer).await {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                compared => return compared,
            }
        }
    }

    async fn compare(&self, payer: &Payer) -> Result<(), Problem> {
        let (mut found, mut changes, mut committed) = (0, Vec::new(), Vec::new());
        for (bank, channel) in &payer.banks {
            let mut request = Request::new(GetTotalsRequest {});
            request.set_timeout(CALL_TIMEOUT);
            let totals = BankClient::new(channel.clone()).get_totals(request).await;
            let totals = totals.map_err(|status| bank_failed(bank, status))?.into_inner();
            found += totals.balance;
            changes.push(totals.changes);
            committed.push(self.committed.get(bank).copied().unwrap_or(0));
        }
        let expected = changes.len() as u64 * u64::from(ACCOUNTS) * OPENING_BALANCE;
        if found == expected && changes == committed {
            return Ok(());
        }
        Err(Problem::AuditMismatch {
            found,
            expected,
            committed,
            changes,
        })
    }
}
