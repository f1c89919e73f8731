//! The audit: every committed payment is applied exactly once at each of its banks, and no other one is.
//!
//! It compares counts and sums. The audit of `bank-transfer` follows each transaction, so it would have the load
//! keep every payment in memory, and it knows neither plain calls nor more than two banks.

use std::collections::BTreeMap;
use std::time::Duration;

use bank_transfer::BoxError;
use bank_transfer::banks::database::Database;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use reference_bank::wire::GetTotalsRequest;
use reference_bank::wire::bank_client::BankClient;
use tokio::time::timeout;
use unanimo_core::{Members, ParticipantId, TransactionId};

use crate::bank::tables::{ACCOUNTS, OPENING_BALANCE, totals};
use crate::load::{Calls, Payer};

/// Timeout of a request for an outcome, or for the totals of a bank.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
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

    /// Asks the cluster for the outcomes that the payer has not received.
    pub(super) async fn resolve_unknown(&mut self, payer: &Payer) -> Result<(), BoxError> {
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
        Ok(())
    }

    /// Checks the number of changes at each of the payer's banks, and the sum of all balances.
    pub(super) async fn compare(&self, payer: &Payer, databases: &[Database]) -> Result<(), BoxError> {
        let (mut found, mut changes, mut committed) = (0, Vec::new(), Vec::new());
        for (index, (bank, channel)) in payer.banks.iter().enumerate() {
            let (balance, applied) = match databases.get(index) {
                Some(database) => totals(database).await?,
                None => {
                    let mut client = BankClient::new(channel.clone());
                    let totals = timeout(CALL_TIMEOUT, client.get_totals(GetTotalsRequest {}))
                        .await??
                        .into_inner();
                    (totals.balance_cents, totals.ledger_entries)
                }
            };
            found += balance;
            changes.push(applied);
            committed.push(self.committed.get(bank).copied().unwrap_or(0));
        }
        let expected = changes.len() as u64 * u64::from(ACCOUNTS) * OPENING_BALANCE.get();
        if found == expected && changes == committed {
            return Ok(());
        }
        Err(format!(
            "the balances add up to {found} instead of {expected}; the banks should have {committed:?} changes, and they \
             have {changes:?}"
        )
        .into())
    }
}
