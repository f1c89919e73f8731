//! The bank's own gRPC service: converts messages, and calls the bank.

use reference_bank::bank::Bank;
use reference_bank::bank_with_audits::BankWithAudits;
use reference_bank::wire::bank_server;
use reference_bank::{AccountId, BankError, Cents, MAX_PAGE, Operation, wire};
use tonic::{Request, Response, Status};
use unanimo_participant::Participant;

/// Serves `bank.v1.Bank`.
pub(super) struct BankService {
    /// The bank. None if its accounts are in a database, whose tables the audit reads directly.
    pub(super) bank: Option<BankWithAudits>,
    /// The bank's side of the commit protocol.
    pub(super) participant: Participant,
}

impl BankService {
    fn accounts(&self) -> Result<&Bank, Status> {
        Ok(self.with_audits()?.bank())
    }

    fn with_audits(&self) -> Result<&BankWithAudits, Status> {
        let elsewhere = || Status::failed_precondition("the accounts are in a database; read its tables");
        self.bank.as_ref().ok_or_else(elsewhere)
    }
}

fn status(error: BankError) -> Status {
    match error {
        BankError::Refused { what } => Status::failed_precondition(what),
        fatal => Status::internal(fatal.to_string()),
    }
}

#[tonic::async_trait]
impl bank_server::Bank for BankService {
    async fn load_accounts(
        &self,
        request: Request<wire::LoadAccountsRequest>,
    ) -> Result<Response<wire::LoadAccountsReply>, Status> {
        let accounts: Result<Vec<_>, Status> =
            request.into_inner().accounts.into_iter().map(account).collect();
        self.accounts()?.load(&accounts?).await.map_err(status)?;
        Ok(Response::new(wire::LoadAccountsReply {}))
    }

    async fn get_totals(
        &self,
        _: Request<wire::GetTotalsRequest>,
    ) -> Result<Response<wire::GetTotalsReply>, Status> {
        let bank = self.accounts()?.clone();
        // Runs on a blocking thread, because reading millions of entries would stall a worker for longer than
        // the keepalive timeout.
        let totals = tokio::task::spawn_blocking(move || bank.totals()).await;
        let totals = totals
            .map_err(|error| Status::from_error(error.into()))?
            .map_err(status)?;
        Ok(Response::new(wire::GetTotalsReply {
            accounts: totals.accounts,
            balance_cents: u64::try_from(totals.balance).map_err(|_| {
                Status::out_of_range(format!(
                    "total balance overflows 64 bits: {} cents",
                    totals.balance
                ))
            })?,
            ledger_entries: totals.ledger_entries,
        }))
    }

    async fn list_accounts(
        &self,
        request: Request<wire::ListAccountsRequest>,
    ) -> Result<Response<wire::ListAccountsReply>, Status> {
        let request = request.into_inner();
        let after = page_after::<AccountId, _>(&request.after)?;
        let accounts = self
            .accounts()?
            .accounts(after, page_limit(request.limit))
            .map_err(status)?;
        let account = |(account, balance): (AccountId, Cents)| wire::Account {
            account: account.to_string(),
            balance_cents: balance.get(),
        };
        Ok(Response::new(wire::ListAccountsReply {
            accounts: accounts.into_iter().map(account).collect(),
        }))
    }

    async fn list_ledger(
        &self,
        request: Request<wire::ListLedgerRequest>,
    ) -> Result<Response<wire::ListLedgerReply>, Status> {
        let request = request.into_inner();
        let after = page_after(&request.after)?;
        let entries = self
            .accounts()?
            .ledger(after, page_limit(request.limit))
            .map_err(status)?;
        let entry = |(transaction, operation): (unanimo_core::TransactionId, Operation)| wire::LedgerEntry {
            transaction: transaction.to_string(),
            operation: Some(operation.to_wire()),
        };
        Ok(Response::new(wire::ListLedgerReply {
            entries: entries.into_iter().map(entry).collect(),
        }))
    }

    async fn list_audits(
        &self,
        request: Request<wire::ListAuditsRequest>,
    ) -> Result<Response<wire::ListAuditsReply>, Status> {
        let request = request.into_inner();
        let after = page_after(&request.after)?;
        let audits = self
            .with_audits()?
            .audits(after, page_limit(request.limit))
            .map_err(status)?;
        let entry = |(transaction, total_cents): (unanimo_core::TransactionId, u64)| wire::AuditEntry {
            transaction: transaction.to_string(),
            total_cents,
        };
        Ok(Response::new(wire::ListAuditsReply {
            entries: audits.into_iter().map(entry).collect(),
        }))
    }

    async fn get_statistics(
        &self,
        _: Request<wire::GetStatisticsRequest>,
    ) -> Result<Response<wire::GetStatisticsReply>, Status> {
        let statistics = self.participant.statistics();
        let count = |(time, branches): (std::time::Duration, u64)| wire::InDoubtCount {
            milliseconds: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
            branches,
        };
        Ok(Response::new(wire::GetStatisticsReply {
            in_flight: statistics.in_flight as u64,
            in_doubt: statistics.in_doubt as u64,
            violations: statistics.violations,
            committed: statistics.committed,
            aborted: statistics.aborted,
            in_doubt_times: statistics
                .in_doubt_times
                .counts()
                .into_iter()
                .map(count)
                .collect(),
        }))
    }
}

fn account(message: wire::Account) -> Result<(AccountId, Cents), Status> {
    let account = message.account.parse().map_err(|error| {
        let shortened: String = message.account.chars().take(40).collect();
        Status::invalid_argument(format!("account {shortened:?} {error}"))
    })?;
    let balance = Cents::new(message.balance_cents).ok_or_else(|| {
        Status::invalid_argument(format!(
            "a balance of {} cents is too large",
            message.balance_cents
        ))
    })?;
    Ok((account, balance))
}

/// Parses a pagination cursor. An empty cursor selects the first page.
fn page_after<T, E>(after: &str) -> Result<Option<T>, Status>
where
    T: std::str::FromStr<Err = E>,
    E: std::fmt::Display,
{
    if after.is_empty() {
        return Ok(None);
    }
    after
        .parse()
        .map(Some)
        .map_err(|error: E| Status::invalid_argument(format!("field after: {error}")))
}

fn page_limit(limit: u32) -> usize {
    if limit == 0 {
        MAX_PAGE
    } else {
        MAX_PAGE.min(limit as usize)
    }
}
