//! The bank on MariaDB or MySQL: the operations of
//! [`BankWithAudits`](reference_bank::bank_with_audits::BankWithAudits) as reservations. `mariadb.sql` has
//! its tables.

use reference_bank::holds::Refusal;
use reference_bank::{AccountId, BankName, BankRequest, Cents, Operation};
use tokio::time::{Instant, sleep};
use unanimo_core::TransactionId;
use unanimo_mariadb::mysql_async::params;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::{
    BatchEntry, BatchReservation, BoxError, ConnectError, MariaDb, Reservation, Reservations, Sql, Vote,
};
use unanimo_participant::ParticipantOptions;

use super::audited::{AUDIT_LOCK_BUSY, AuditedBank, CONNECT_TIMEOUT, RETRY_INTERVAL, TRANSFERS_BUSY};
use super::sql::{Statements, changes, check, ledger_accounts, refuse};

impl Statements for Sql {
    async fn add(&mut self, account: AccountId, cents: i64) -> Result<bool, BoxError> {
        let update = "update accounts set balance_cents = balance_cents + ? where account = ? and balance_cents + ? >= 0";
        self.exec_drop(update, (cents, account.to_string(), cents))
            .await?;
        Ok(self.affected_rows() == 1)
    }

    async fn record(&mut self, operation: Operation) -> Result<(), BoxError> {
        let transaction = self.transaction();
        record(self, transaction.to_string(), operation).await
    }

    async fn available(&mut self, account: AccountId) -> Result<Option<Cents>, BoxError> {
        let select = "select balance_cents - held_cents from accounts where account = ?";
        let available: Option<u64> = self.exec_first(select, (account.to_string(),)).await?;
        Ok(available.and_then(Cents::new))
    }
}

/// Connects a bank to its server, and waits while that is down.
pub(super) async fn connect(
    url: &str,
    participant: &ParticipantOptions,
) -> Result<AuditedBank<Reservations<Accounts>>, ConnectError> {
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
    Ok(AuditedBank::new(reservations, Some(url.to_owned())))
}

/// The bank's operations on its tables.
pub(super) struct Accounts;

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
        BankRequest::Check { account, at_least } => check(sql, account, at_least, Vote::ReadOnly).await,
        BankRequest::Audit { .. } => audit(sql, transaction.to_string()).await,
    }
}

async fn confirm(sql: &mut Sql, transaction: String, operation: &[u8]) -> Result<(), BoxError> {
    let BankRequest::Move(operation) = BankRequest::decode(operation)? else {
        let insert = "insert into audits select audit, total_cents from gate where audit = ?";
        sql.exec_drop(insert, (&transaction,)).await?;
        return open_gate(sql, transaction).await;
    };
    for (account, change) in changes(operation) {
        let pay = "update accounts set balance_cents = balance_cents + ?, held_cents = held_cents + ? where account = ?";
        sql.exec_drop(pay, (change, change.min(0), account.to_string()))
            .await?;
    }
    record(sql, transaction.clone(), operation).await?;
    forget_transfer(sql, transaction).await
}

/// Takes the transaction's id, because the SQL transaction of a batch has several.
async fn record(sql: &mut Sql, transaction: String, operation: Operation) -> Result<(), BoxError> {
    let [debited, credited] = ledger_accounts(operation);
    let row = (transaction, debited, credited, operation.amount().get());
    Ok(sql
        .exec_drop("insert into ledger values (?, ?, ?, ?)", row)
        .await?)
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

#[cfg(test)]
mod tests {
    use unanimo_core::Timestamp;
    use unanimo_harness::DatabaseProduct;
    use unanimo_participant::{Preparation, ResourceManager as _};
    use unanimo_transport::{Clock as _, SystemClock};

    use super::*;
    use crate::banks::database::Database;

    fn transaction(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 0)
    }

    #[tokio::test]
    async fn the_operations_of_a_bank_run_as_reservations() {
        let folder = tempfile::tempdir().unwrap();
        let started = Database::of_bank(BankName::South, DatabaseProduct::MariaDb, folder.path());
        let database = started.await.unwrap();
        let name = BankName::South.participant();
        let cluster = "test".parse().unwrap();
        let options = ParticipantOptions::new(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"], "/nowhere");
        let bank = connect(&database.server.url, &options).await.unwrap();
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

        for (remove, left) in [
            ("delete from unanimo_branches", 1),
            ("delete from transfers", 1),
            ("update accounts set held_cents = 0", 0),
        ] {
            database.execute(remove).await.unwrap();
            assert_eq!(database.prepared().await.unwrap(), left, "{remove}");
        }
    }
}
