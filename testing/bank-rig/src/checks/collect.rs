//! Collects the evidence for the audit: over the wire, and from the files of the banks.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use reference_bank::audit::Records;
use reference_bank::audit_locks::SubmittedAudit;
use reference_bank::transfer::SubmittedTransfer;
use reference_bank::{AccountId, BankName, Cents, MAX_PAGE, Operation, opening_balances, wire};
use thiserror::Error;
use tokio::time::timeout;
use tonic::{Response, Status};
use unanimo_client::{CallError, Client, Decision, TransactionId};
use unanimo_core::Timestamp;
use unanimo_harness::ProcessError;

use crate::banks::files::{BankFiles, BankFilesError};
use crate::checks::Evidence;
use crate::cluster::BankCluster;
use crate::cluster::database::{DatabaseError, Databases, Tables};
use crate::cluster::faults::InjectedFaults;
use crate::cluster::observer::Observer;

/// Timeout of one query; a page of a ledger takes a few milliseconds.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Concurrent queries of outcomes.
const CONCURRENCY: usize = 64;

/// The evidence is incomplete, so nothing can be concluded about any transfer.
#[derive(Debug, Error)]
pub enum EvidenceError {
    /// A query of a bank failed, or its reply is malformed.
    #[error("cannot query {bank}: {problem}")]
    Bank {
        /// The bank that was queried.
        bank: BankName,
        /// The call's error, or a description of the malformed reply.
        problem: String,
    },
    /// A bank's database cannot be read.
    #[error(transparent)]
    Database(#[from] DatabaseError),
    /// A bank cannot be terminated.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// A bank's files cannot be read.
    #[error("cannot inspect the files of {bank}: {source}")]
    Files {
        /// The bank that owns the files.
        bank: BankName,
        /// Why the files cannot be read.
        source: BankFilesError,
    },
    /// The coordinators do not answer.
    #[error("cannot query the outcome of transaction {transaction}: {source}")]
    Coordinators {
        /// The transaction whose outcome was queried.
        transaction: TransactionId,
        /// The error of the call to the coordinators.
        source: CallError,
    },
}

/// Opens the accounts of each bank that has no database.
pub async fn load_accounts(observer: &Observer, databases: &Databases) -> Result<(), EvidenceError> {
    for bank in BankName::ALL {
        if databases.contains_key(&bank) {
            continue;
        }
        let account = |(account, balance): (AccountId, Cents)| wire::Account {
            account: account.to_string(),
            balance_cents: balance.get(),
        };
        let request = wire::LoadAccountsRequest {
            accounts: opening_balances(bank).map(account).collect(),
        };
        let mut client = observer.bank(bank);
        call_bank(bank, client.load_accounts(request)).await?;
    }
    Ok(())
}

/// Queries all processes. All transactions have to be finished.
///
/// # Errors
///
/// If a bank, a database or the cluster does not answer.
pub async fn collect(
    observer: &Observer,
    client: &Client,
    databases: &Databases,
    submitted: Vec<SubmittedTransfer>,
    audits: Vec<SubmittedAudit>,
    injected: &InjectedFaults,
) -> Result<Evidence, EvidenceError> {
    let transfers = submitted.iter().map(|submitted| submitted.transaction);
    let all = transfers
        .chain(audits.iter().map(|audit| audit.transaction))
        .collect();
    let mut evidence = Evidence {
        records: Records {
            opening: BankName::ALL.into_iter().flat_map(opening_balances).collect(),
            recorded: query_decisions(client, all).await?,
            submitted,
            ..Records::default()
        },
        audits,
        ..Evidence::default()
    };
    for bank in BankName::ALL {
        let tables = match databases.get(&bank) {
            // Reads the database directly, not through the bank's program.
            Some(database) => database.read().await?,
            None => Tables {
                accounts: query_accounts(observer, bank).await?,
                ledger: query_ledger(observer, bank).await?,
                sums: query_sums(observer, bank).await?,
                ..Tables::default()
            },
        };
        evidence.records.closing.extend(tables.accounts);
        evidence.records.ledgers.insert(bank, tables.ledger);
        evidence.sums.insert(bank, tables.sums);
        evidence.repeated.insert(bank, tables.repeated);
        let mut refused = injected.refused_messages.get(&bank).copied().unwrap_or(0);
        for mut client in observer.processes_of(bank) {
            let statistics = call_bank(bank, client.get_statistics(wire::GetStatisticsRequest {})).await?;
            refused += statistics.violations;
        }
        evidence.refused_messages.insert(bank, refused);
    }
    Ok(evidence)
}

async fn query_decisions(
    client: &Client,
    transactions: Vec<TransactionId>,
) -> Result<BTreeMap<TransactionId, Decision>, EvidenceError> {
    let asked = transactions.into_iter().map(|transaction| async move {
        let outcome = client.outcome(transaction, TIMEOUT).await;
        let decision = outcome.map_err(|source| EvidenceError::Coordinators { transaction, source })?;
        Ok(decision.map(|decision| (transaction, decision)))
    });
    let decided = stream::iter(asked).buffer_unordered(CONCURRENCY);
    decided
        .try_filter_map(async |decided| Ok(decided))
        .try_collect()
        .await
}

async fn query_accounts(
    observer: &Observer,
    bank: BankName,
) -> Result<BTreeMap<AccountId, Cents>, EvidenceError> {
    let mut client = observer.bank(bank);
    let mut accounts = BTreeMap::new();
    let mut after = String::new();
    loop {
        let request = wire::ListAccountsRequest {
            after,
            limit: MAX_PAGE as u32,
        };
        let page = call_bank(bank, client.list_accounts(request)).await?.accounts;
        let Some(last) = page.last() else {
            return Ok(accounts);
        };
        after = last.account.clone();
        for entry in page {
            let account = entry.account.parse().map_err(|error| unreadable(bank, error))?;
            let balance =
                Cents::new(entry.balance_cents).ok_or_else(|| unreadable(bank, "a balance is too large"))?;
            accounts.insert(account, balance);
        }
    }
}

async fn query_ledger(
    observer: &Observer,
    bank: BankName,
) -> Result<BTreeMap<TransactionId, Operation>, EvidenceError> {
    let mut client = observer.bank(bank);
    let mut ledger = BTreeMap::new();
    let mut after = String::new();
    loop {
        let request = wire::ListLedgerRequest {
            after,
            limit: MAX_PAGE as u32,
        };
        let page = call_bank(bank, client.list_ledger(request)).await?.entries;
        let Some(last) = page.last() else {
            return Ok(ledger);
        };
        after = last.transaction.clone();
        for entry in page {
            let transaction = entry
                .transaction
                .parse()
                .map_err(|error| unreadable(bank, error))?;
            let operation = entry
                .operation
                .ok_or_else(|| unreadable(bank, "an entry has no operation"))?;
            ledger.insert(
                transaction,
                Operation::from_wire(&operation).map_err(|error| unreadable(bank, error))?,
            );
        }
    }
}

async fn query_sums(
    observer: &Observer,
    bank: BankName,
) -> Result<BTreeMap<TransactionId, u64>, EvidenceError> {
    let mut client = observer.bank(bank);
    let mut sums = BTreeMap::new();
    let mut after = String::new();
    loop {
        let request = wire::ListAuditsRequest {
            after,
            limit: MAX_PAGE as u32,
        };
        let page = call_bank(bank, client.list_audits(request)).await?.entries;
        let Some(last) = page.last() else { return Ok(sums) };
        after = last.transaction.clone();
        for entry in page {
            let transaction = entry.transaction.parse();
            let transaction = transaction.map_err(|error| unreadable(bank, error))?;
            sums.insert(transaction, entry.total_cents);
        }
    }
}

/// Terminates the banks and reads their files: the prepared branches, and when each decision arrived.
pub async fn read_bank_files(
    cluster: &mut BankCluster,
) -> Result<BTreeMap<BankName, BankFiles>, EvidenceError> {
    let mut files = BTreeMap::new();
    for bank in BankName::ALL {
        let mut folders = Vec::new();
        for role in cluster.addresses().processes_of(bank) {
            cluster.kill(role)?;
            folders.push(cluster.data(role));
        }
        files.insert(bank, read_folders(bank, folders).await?);
    }
    Ok(files)
}

/// Reads the files in the folders of a bank's processes, which must not be running.
pub async fn read_folders(bank: BankName, folders: Vec<PathBuf>) -> Result<BankFiles, EvidenceError> {
    let mut files = BankFiles::default();
    for folder in folders {
        // Runs on a blocking thread, because the files may be many megabytes long.
        let read = tokio::task::spawn_blocking(move || BankFiles::read(&folder)).await;
        match read {
            Ok(read) => files.add(read.map_err(|source| EvidenceError::Files { bank, source })?),
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }
    Ok(files)
}

/// The branches that each bank had promised before it voted No, and before any bank received a decision.
pub fn early_promises(
    files: &BTreeMap<BankName, BankFiles>,
) -> BTreeMap<BankName, BTreeMap<TransactionId, Timestamp>> {
    let banks = files.iter();
    banks
        .map(|(&bank, bank_files)| (bank, bank_files.before_decisions(files.values())))
        .collect()
}

async fn call_bank<A>(
    bank: BankName,
    call: impl Future<Output = Result<Response<A>, Status>>,
) -> Result<A, EvidenceError> {
    match timeout(TIMEOUT, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(unreadable(bank, status.message())),
        Err(_) => Err(unreadable(bank, format!("call timed out after {TIMEOUT:?}"))),
    }
}

fn unreadable(bank: BankName, problem: impl ToString) -> EvidenceError {
    EvidenceError::Bank {
        bank,
        problem: problem.to_string(),
    }
}
