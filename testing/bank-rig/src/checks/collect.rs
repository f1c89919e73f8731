//! Collects the evidence for the audit: over the wire, and from the files of the banks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use reference_bank::audit::Records;
use reference_bank::audit_locks::SubmittedAudit;
use reference_bank::transfer::SubmittedTransfer;
use reference_bank::wire::bank_client::BankClient;
use reference_bank::{AccountId, BankName, Cents, MAX_PAGE, Operation, opening_balances, wire};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};
use unanimo_client::{Client, Decision, TransactionId};
use unanimo_core::{Timestamp, error_chain};

use crate::BoxError;
use crate::banks::database::{Databases, Tables};
use crate::banks::files::BankFiles;
use crate::checks::Evidence;
use crate::cluster::BankCluster;
use crate::cluster::faults::InjectedFaults;
use crate::cluster::observer::Observer;

/// Timeout of one query; a page of a ledger takes a few milliseconds.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Concurrent queries of outcomes.
const CONCURRENCY: usize = 64;

/// Opens the accounts of each bank that has no database.
pub async fn load_accounts(observer: &Observer, databases: &Databases) -> Result<(), BoxError> {
    for bank in BankName::ALL
        .into_iter()
        .filter(|bank| !databases.contains_key(bank))
    {
        let opened = open_accounts(observer.bank(bank), opening_balances(bank)).await;
        opened.map_err(|error| format!("cannot open the accounts of {bank}: {error}"))?;
    }
    Ok(())
}

/// Opens accounts at a bank on files.
pub async fn open_accounts(
    mut bank: BankClient<Channel>,
    accounts: impl Iterator<Item = (AccountId, Cents)>,
) -> Result<(), BoxError> {
    let accounts = accounts.map(|(account, balance)| wire::Account {
        account: account.to_string(),
        balance_cents: balance.get(),
    });
    let accounts = accounts.collect();
    call(bank.load_accounts(wire::LoadAccountsRequest { accounts }))
        .await
        .map(drop)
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
) -> Result<Evidence, BoxError> {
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
            Some(database) => database.read().await,
            None => query_tables(observer.bank(bank)).await,
        };
        let unreadable = |error| format!("cannot query {bank}: {error}");
        let tables = tables.map_err(unreadable)?;
        evidence.records.closing.extend(tables.accounts);
        evidence.records.ledgers.insert(bank, tables.ledger);
        evidence.sums.insert(bank, tables.sums);
        evidence.repeated.insert(bank, tables.repeated);
        let mut refused = injected.refused_messages.get(&bank).copied().unwrap_or(0);
        for mut client in observer.processes_of(bank) {
            let statistics = call(client.get_statistics(wire::GetStatisticsRequest {})).await;
            refused += statistics.map_err(unreadable)?.violations;
        }
        evidence.refused_messages.insert(bank, refused);
    }
    Ok(evidence)
}

async fn query_decisions(
    client: &Client,
    transactions: Vec<TransactionId>,
) -> Result<BTreeMap<TransactionId, Decision>, String> {
    let asked = transactions.into_iter().map(|transaction| async move {
        let outcome = client.outcome(transaction, TIMEOUT).await;
        let decision = outcome.map_err(|error| {
            format!(
                "cannot query the outcome of transaction {transaction}: {}",
                error_chain(&error)
            )
        })?;
        Ok(decision.map(|decision| (transaction, decision)))
    });
    let decided = stream::iter(asked).buffer_unordered(CONCURRENCY);
    decided
        .try_filter_map(async |decided| Ok(decided))
        .try_collect()
        .await
}

/// Lists the accounts, the ledger and the audits of a bank on files, page by page.
async fn query_tables(mut bank: BankClient<Channel>) -> Result<Tables, BoxError> {
    let (mut tables, limit) = (Tables::default(), MAX_PAGE as u32);
    loop {
        let after = last_key(&tables.accounts);
        let page = call(bank.list_accounts(wire::ListAccountsRequest { after, limit })).await?;
        if page.accounts.is_empty() {
            break;
        }
        for entry in page.accounts {
            let balance = Cents::new(entry.balance_cents).ok_or("a balance is too large")?;
            tables.accounts.insert(entry.account.parse()?, balance);
        }
    }
    loop {
        let after = last_key(&tables.ledger);
        let page = call(bank.list_ledger(wire::ListLedgerRequest { after, limit })).await?;
        if page.entries.is_empty() {
            break;
        }
        for entry in page.entries {
            let operation = Operation::from_wire(&entry.operation.ok_or("an entry has no operation")?)?;
            tables.ledger.insert(entry.transaction.parse()?, operation);
        }
    }
    loop {
        let after = last_key(&tables.sums);
        let page = call(bank.list_audits(wire::ListAuditsRequest { after, limit })).await?;
        if page.entries.is_empty() {
            return Ok(tables);
        }
        for entry in page.entries {
            tables.sums.insert(entry.transaction.parse()?, entry.total_cents);
        }
    }
}

/// The cursor of the next page. A bank lists its entries in the order of their keys.
fn last_key<V>(listed: &BTreeMap<impl ToString, V>) -> String {
    listed
        .keys()
        .next_back()
        .map(ToString::to_string)
        .unwrap_or_default()
}

/// Kills the banks and reads their files: the prepared branches, and when each decision arrived.
pub async fn read_bank_files(cluster: &mut BankCluster) -> Result<BTreeMap<BankName, BankFiles>, BoxError> {
    let mut files = BTreeMap::<_, BankFiles>::new();
    for bank in BankName::ALL {
        for role in cluster.processes_of(bank) {
            cluster.kill(role)?;
            let folder = cluster.data(role);
            // Runs on a blocking thread, because the files may be many megabytes long.
            let read = spawn_blocking(move || BankFiles::read(&folder)).await?;
            let read = read.map_err(|error| format!("cannot inspect the files of {role}: {error}"))?;
            files.entry(bank).or_default().add(read);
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

async fn call<A>(call: impl Future<Output = Result<Response<A>, Status>>) -> Result<A, BoxError> {
    match timeout(TIMEOUT, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(status.message().into()),
        Err(_) => Err(format!("call timed out after {TIMEOUT:?}").into()),
    }
}
