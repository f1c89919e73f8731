//! The bank on MariaDB or MySQL: the operations of
//! [`BankWithAudits`](reference_bank::bank_with_audits::BankWithAudits) as reservations. `mariadb.sql` has
//! its tables.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use reference_bank::audit_locks::{AuditLocks, TRANSFER_TIMEOUT, wait_for_cut};
use reference_bank::holds::Refusal;
use reference_bank::{AccountId, BankName, BankRequest, Cents, Operation};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use unanimo_core::{Timestamp, TransactionId};
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{self, Conn, params};
use unanimo_mariadb::{
    BatchEntry, BatchReservation, BoxError, ConnectError, MariaDb, Reservation, Reservations, Sql, Vote,
};
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{
    BindingTable, Durable, LockHolder, ParticipantOptions, Preparation, ResourceError, ResourceManager,
    Settlement,
};
use unanimo_transport::{Clock as _, SystemClock};

/// How long a bank waits for its server, which may be restarting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Deadlock timeout: an audit votes No after waiting this long, because a transfer prepared here may be
/// waiting for the audit at the other bank.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(1);
const AUDIT_RETRY_INTERVAL: Duration = Duration::from_millis(5);

const AUDIT_LOCK_BUSY: &str = "busy: an audit holds the lock";
const TRANSFERS_BUSY: &str = "busy: transfers are in flight";

/// A bank whose accounts are in MariaDB.
pub(crate) struct MariaDbBank {
    reservations: Reservations<Accounts>,
    url: String,
    /// This process's audits that wait for transfers or hold the gate. The gate is a database row that serves
    /// as the audit lock. The gate alone would be correct, but transfers would have to poll it.
    audits: Mutex<AuditLocks>,
    audit_ended: Notify,
}

impl MariaDbBank {
    /// Connects to the server, and retries for up to `CONNECT_TIMEOUT` while the server is down.
    pub(crate) async fn connect(url: &str, participant: &ParticipantOptions) -> Result<Self, ConnectError> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let server = loop {
            match MariaDb::connect(url, participant).await {
                Err(ConnectError::Connection(error)) if Instant::now() < deadline => {
                    tracing::warn!(%error, "cannot connect to MariaDB; retrying");
                    sleep(RETRY_INTERVAL).await;
                }
                connected => break connected?,
            }
        };
        // Only one bank takes batches, so that the audit covers both kinds of service.
        let reservations = match participant.name == BankName::North.participant() {
            true => server.batch_reservation(Accounts),
            false => server.reservation(Accounts),
        };
        Ok(Self {
            reservations,
            url: url.to_owned(),
            audits: Mutex::default(),
            audit_ended: Notify::new(),
        })
    }

    /// Waits until no audit blocks the transfer, or until the deadline.
    async fn wait_for_audits(&self, transfer: TransactionId, deadline: Instant) {
        loop {
            // Subscribed before the check, so that no release is missed.
            let audit_ended = self.audit_ended.notified();
            if !self.audits().has_to_wait(transfer) || timeout_at(deadline, audit_ended).await.is_err() {
                return;
            }
        }
    }

    /// Publishes the cut in the database. Until the audit times out, all processes of the bank refuse
    /// transfers that started after the cut.
    async fn announce(&self, cut: Timestamp) -> Result<(), mysql_async::Error> {
        let mut connection = Conn::from_url(&self.url).await?;
        // The server may have autocommit disabled by default.
        connection.query_drop("set autocommit = 1").await?;
        let announce = "update gate set cut_ms = ?, cut_until = now(3) + interval ? microsecond";
        let duration_us = (cut.since(SystemClock.now()) + AUDIT_TIMEOUT).as_micros() as u64;
        connection
            .exec_drop(announce, (cut.unix_ms(), duration_us))
            .await?;
        connection.disconnect().await
    }

    /// Prepares the operation as a reservation, with retries until the deadline: the server may be
    /// restarting, an audit at another process may hold the gate, or prepared transfers may block an audit.
    async fn reserve(
        &self,
        transaction: TransactionId,
        operation: Bytes,
        deadline: Instant,
        retry_interval: Duration,
    ) -> Result<Preparation, ResourceError> {
        loop {
            match self.reservations.prepare(transaction, operation.clone()).await {
                Err(ResourceError::Unavailable { .. }) if Instant::now() < deadline => {
                    // The server may have committed a reservation whose reply was lost.
                    while self.reservations.abort(transaction, None).await.is_err()
                        && Instant::now() < deadline
                    {
                        sleep(RETRY_INTERVAL).await;
                    }
                }
                Ok(Preparation::NoWith(reason))
                    if matches!(reason.text(), AUDIT_LOCK_BUSY | TRANSFERS_BUSY)
                        && Instant::now() < deadline => {}
                prepared => return prepared,
            }
            sleep(retry_interval).await;
        }
    }

    fn release(&self, transaction: TransactionId) {
        self.audits().release(transaction);
        self.audit_ended.notify_waiters();
    }

    fn audits(&self) -> MutexGuard<'_, AuditLocks> {
        self.audits.lock()
    }
}

impl ResourceManager for MariaDbBank {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let mut deadline = Instant::now() + TRANSFER_TIMEOUT;
        let mut retry_interval = RETRY_INTERVAL;
        match BankRequest::decode(&operation) {
            Ok(BankRequest::Move(_)) => self.wait_for_audits(transaction, deadline).await,
            Ok(BankRequest::Audit { cut }) => {
                if let Err(reason) = self.audits().announce(transaction, cut) {
                    return Ok(Preparation::No { reason });
                }
                if let Err(error) = self.announce(cut).await {
                    self.release(transaction);
                    return Err(ResourceError::unavailable(error));
                }
                wait_for_cut(cut).await;
                (deadline, retry_interval) = (Instant::now() + AUDIT_TIMEOUT, AUDIT_RETRY_INTERVAL);
            }
            // `reserve` reports malformed operations.
            Ok(BankRequest::Check { .. }) | Err(_) => {}
        }
        let prepared = self
            .reserve(transaction, operation, deadline, retry_interval)
            .await;
        if !matches!(prepared, Ok(Preparation::Yes { .. })) {
            self.release(transaction);
        }
        prepared
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        let committed = self.reservations.commit(transaction, redo).await?;
        self.release(transaction);
        Ok(committed)
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.reservations.abort(transaction, redo).await?;
        self.release(transaction);
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.reservations.restore(transaction, redo).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.reservations.prepared().await
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.reservations.forget(transactions).await
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        self.reservations.settle(transaction, settlement).await?;
        self.release(transaction);
        Ok(())
    }

    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        let audits = self.audits().blocking_audits(transaction).collect::<Vec<_>>();
        Ok(audits.into_iter().map(LockHolder::Transaction).collect())
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.reservations.binding_table()
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        self.reservations.shared_journal()
    }
}

/// The bank's operations on its tables.
struct Accounts;

impl Reservation for Accounts {
    /// A [`BankRequest`] in its own encoding.
    type Operation = Vec<u8>;

    fn read(operation: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(operation.to_vec())
    }

    async fn reserve(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<Vote, BoxError> {
        let transaction = sql.transaction();
        reserve(sql, transaction, operation).await
    }

    async fn confirm(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<(), BoxError> {
        let transaction = sql.transaction();
        confirm(sql, transaction.to_string(), operation).await
    }

    async fn cancel(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<(), BoxError> {
        let transaction = sql.transaction();
        cancel(sql, transaction.to_string(), operation).await
    }
}

/// Locks accounts in any order, so that batches also deadlock, and their operations run again alone.
impl BatchReservation<Sql> for Accounts {
    type Operation = Vec<u8>;

    fn read(operation: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(operation.to_vec())
    }

    async fn reserve(&self, sql: &mut Sql, batch: &[BatchEntry<Vec<u8>>]) -> Result<Vec<Vote>, BoxError> {
        let mut votes = Vec::new();
        for entry in batch {
            votes.push(reserve(sql, entry.transaction, &entry.operation).await?);
        }
        Ok(votes)
    }

    async fn confirm(&self, sql: &mut Sql, batch: &[BatchEntry<Vec<u8>>]) -> Result<(), BoxError> {
        for entry in batch {
            confirm(sql, entry.transaction.to_string(), &entry.operation).await?;
        }
        Ok(())
    }

    async fn cancel(&self, sql: &mut Sql, batch: &[BatchEntry<Vec<u8>>]) -> Result<(), BoxError> {
        for entry in batch {
            cancel(sql, entry.transaction.to_string(), &entry.operation).await?;
        }
        Ok(())
    }
}

async fn reserve(sql: &mut Sql, transaction: TransactionId, operation: &[u8]) -> Result<Vote, BoxError> {
    match BankRequest::decode(operation)? {
        BankRequest::Move(operation) => hold(sql, transaction, operation).await,
        BankRequest::Check { account, at_least } => match available(sql, account).await? {
            Some(available) if available >= at_least => Ok(Vote::ReadOnly),
            _ => refuse(sql, account, at_least).await,
        },
        BankRequest::Audit { .. } => audit(sql, transaction.to_string()).await,
    }
}

async fn confirm(sql: &mut Sql, transaction: String, operation: &[u8]) -> Result<(), BoxError> {
    let BankRequest::Move(operation) = BankRequest::decode(operation)? else {
        let insert = "insert into audits select audit, total_cents from gate where audit = ?";
        sql.exec_drop(insert, (&transaction,)).await?;
        return open_gate(sql, transaction).await;
    };
    let amount = operation.amount().get();
    for (account, change, held) in changes(operation) {
        let pay = "update accounts set balance_cents = balance_cents + ?, held_cents = held_cents - ? where account = ?";
        sql.exec_drop(pay, (change, held, account.to_string())).await?;
    }
    let [debited, credited] =
        [operation.debited(), operation.credited()].map(|account| account.map(|account| account.to_string()));
    let insert = "insert into ledger values (?, ?, ?, ?)";
    sql.exec_drop(insert, (&transaction, debited, credited, amount))
        .await?;
    forget_transfer(sql, transaction).await
}

async fn cancel(sql: &mut Sql, transaction: String, operation: &[u8]) -> Result<(), BoxError> {
    let BankRequest::Move(operation) = BankRequest::decode(operation)? else {
        return open_gate(sql, transaction).await;
    };
    if let Some(account) = operation.debited() {
        let free = "update accounts set held_cents = held_cents - ? where account = ?";
        sql.exec_drop(free, (operation.amount().get(), account.to_string()))
            .await?;
    }
    forget_transfer(sql, transaction).await
}

/// Holds the amount of a debit, and blocks audits until the decision.
async fn hold(sql: &mut Sql, transaction: TransactionId, operation: Operation) -> Result<Vote, BoxError> {
    let gate = "select audit is not null or coalesce(cut_until > now(3) and cut_ms <= ?, false) from gate lock in share mode";
    let started = transaction.timestamp().unix_ms();
    if sql.exec_first(gate, (started,)).await? != Some(false) {
        return Ok(Vote::no(AUDIT_LOCK_BUSY));
    }
    let amount = operation.amount();
    if let Some(account) = operation.debited() {
        let hold = "update accounts set held_cents = held_cents + :cents \
                    where account = :account and balance_cents - held_cents >= :cents";
        let values = params! { "cents" => amount.get(), "account" => account.to_string() };
        sql.exec_drop(hold, values).await?;
        if sql.affected_rows() == 0 {
            return refuse(sql, account, amount).await;
        }
    }
    if let Some(account) = operation.credited() {
        let select = "select balance_cents from accounts where account = ?";
        let balance: Option<u64> = sql.exec_first(select, (account.to_string(),)).await?;
        let Some(balance) = balance.and_then(Cents::new) else {
            return Ok(Vote::no(Refusal::UnknownAccount { account }.to_string()));
        };
        // Credits take no hold, so several prepared credits together can still exceed the maximum. That
        // requires more than `Cents::MAX` in both banks together, or credits without a debit.
        if balance.checked_add(amount).is_none() {
            return Ok(Vote::no(Refusal::BalanceTooLarge { account, amount }.to_string()));
        }
    }
    sql.exec_drop("insert into transfers values (?)", (transaction.to_string(),))
        .await?;
    Ok(Vote::Yes)
}

/// Reads the sum of all accounts if no transfer is prepared, and blocks new transfers until the audit's
/// decision.
async fn audit(sql: &mut Sql, transaction: String) -> Result<Vote, BoxError> {
    let gate = "select audit from gate for update";
    let audit: Option<Option<String>> = sql.query_first(gate).await?;
    let open: Option<u64> = sql.query_first("select count(*) from transfers").await?;
    if audit.flatten().is_some() {
        return Ok(Vote::no(AUDIT_LOCK_BUSY));
    }
    if open != Some(0) {
        return Ok(Vote::no(TRANSFERS_BUSY));
    }
    let close =
        "update gate set audit = ?, total_cents = (select coalesce(sum(balance_cents), 0) from accounts)";
    sql.exec_drop(close, (transaction,)).await?;
    Ok(Vote::Yes)
}

async fn open_gate(sql: &mut Sql, transaction: String) -> Result<(), BoxError> {
    let open = "update gate set audit = null, total_cents = null, cut_until = null where audit = ?";
    Ok(sql.exec_drop(open, (transaction,)).await?)
}

async fn forget_transfer(sql: &mut Sql, transaction: String) -> Result<(), BoxError> {
    let delete = "delete from transfers where transaction = ?";
    Ok(sql.exec_drop(delete, (transaction,)).await?)
}

/// The accounts of an operation, each with the amounts to add to `balance_cents` and to subtract from
/// `held_cents`. Sorted, because two transfers between the same accounts would deadlock otherwise.
fn changes(operation: Operation) -> Vec<(AccountId, i64, i64)> {
    let amount = operation.amount().get().cast_signed();
    let debited = operation.debited().map(|account| (account, -amount, amount));
    let credited = operation.credited().map(|account| (account, amount, 0));
    let mut changes: Vec<_> = debited.into_iter().chain(credited).collect();
    changes.sort_unstable();
    changes
}

async fn refuse(sql: &mut Sql, account: AccountId, needed: Cents) -> Result<Vote, BoxError> {
    let refusal = match available(sql, account).await? {
        None => Refusal::UnknownAccount { account },
        Some(available) => Refusal::InsufficientFunds {
            account,
            available,
            needed,
        },
    };
    Ok(Vote::no(refusal.to_string()))
}

async fn available(sql: &mut Sql, account: AccountId) -> Result<Option<Cents>, BoxError> {
    let select = "select balance_cents - held_cents from accounts where account = ?";
    let available: Option<u64> = sql.exec_first(select, (account.to_string(),)).await?;
    Ok(available.and_then(Cents::new))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::database::{Database, Product};

    fn transaction(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 0)
    }

    #[tokio::test]
    async fn the_operations_of_a_bank_run_as_reservations() {
        let folder = tempfile::tempdir().unwrap();
        let started = Database::start(BankName::South, Product::MariaDb, folder.path());
        let database = started.await.unwrap();
        let name = BankName::South.participant();
        let cluster = "test".parse().unwrap();
        let options = ParticipantOptions::new(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"], "/nowhere");
        let bank = MariaDbBank::connect(database.url(), &options).await.unwrap();
        let reserve = async |number, request: BankRequest| {
            bank.prepare(transaction(number), request.encode()).await.unwrap()
        };
        // Commits twice, as after a crash.
        let commit = async |number, prepared: Preparation| {
            let Preparation::Yes { redo } = prepared else {
                panic!("{prepared:?}")
            };
            for _ in 0..2 {
                bank.commit(transaction(number), redo.clone()).await.unwrap();
            }
        };

        let account = |number| AccountId::new(BankName::South, number);
        let amount = |cents| Cents::new(cents).unwrap();
        let (one, two, unknown) = (account(1), account(2), account(5000));
        let debit = |account, cents| {
            let amount = amount(cents);
            BankRequest::Move(Operation::Debit { account, amount })
        };
        let transfer = Operation::Transfer {
            from: two,
            to: one,
            amount: amount(500),
        };
        let audit = BankRequest::Audit {
            cut: SystemClock.now(),
        };
        // Exceeds the maximum by one cent, if the held amount counts as part of the balance.
        let credit = BankRequest::Move(Operation::Credit {
            account: one,
            amount: amount(Cents::MAX.get() - 99_999),
        });
        let held = reserve(1, debit(one, 60_000)).await;
        for (request, says) in [
            (debit(one, 40_001), "400.00 available, 400.01 is needed"),
            (debit(unknown, 1), "unknown account: south-005000"),
            (credit, "balance too large: south-000001"),
            (audit, "busy: transfers are in flight"),
        ] {
            let refused = reserve(2, request).await;
            assert!(
                matches!(&refused, Preparation::NoWith(reason) if reason.contains(says)),
                "{refused:?}"
            );
        }
        commit(1, held).await;
        reserve(3, debit(one, 40_000)).await;
        bank.abort(transaction(3), None).await.unwrap();
        commit(4, reserve(4, BankRequest::Move(transfer)).await).await;
        let at_least = amount(40_500);
        let check = BankRequest::Check {
            account: one,
            at_least,
        };
        assert_eq!(reserve(5, check).await, Preparation::ReadOnly);
        commit(6, reserve(6, audit).await).await;

        let tables = database.read().await.unwrap();
        let balances = [one, two].map(|account| tables.accounts[&account].get());
        assert_eq!(balances, [40_500, 99_500]);
        assert_eq!(tables.ledger.len(), 2);
        assert_eq!(tables.ledger[&transaction(4)], transfer);
        assert_eq!(tables.sums[&transaction(6)], 99_940_000);
        assert!(tables.repeated.is_empty());
        assert_eq!(database.prepared().await.unwrap(), 0);

        // A reservation counts as prepared until its branch row, its transfer row and its hold are all gone.
        reserve(7, debit(one, 1)).await;
        let mut sql = Conn::from_url(database.url()).await.unwrap();
        for (remove, left) in [
            ("delete from unanimo_branches", 1),
            ("delete from transfers", 1),
            ("update accounts set held_cents = 0", 0),
        ] {
            sql.query_drop(remove).await.unwrap();
            assert_eq!(database.prepared().await.unwrap(), left, "{remove}");
        }
    }
}
