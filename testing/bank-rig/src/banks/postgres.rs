//! The bank on PostgreSQL: the operations of
//! [`BankWithAudits`](reference_bank::bank_with_audits::BankWithAudits) as SQL. `postgres.sql` has its
//! tables.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use reference_bank::audit_locks::{AuditLocks, TRANSFER_TIMEOUT, busy, wait_for_cut};
use reference_bank::holds::Refusal;
use reference_bank::{AccountId, BankRequest, Cents, Operation};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use unanimo_core::TransactionId;
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{
    BindingTable, Durable, LockHolder, ParticipantOptions, Preparation, ResourceError, ResourceManager,
    Settlement,
};
use unanimo_postgres::{BoxError, ConnectError, Postgres, Sql, Vote};

/// Maximum branches in flight. The server needs as many slots for prepared transactions.
pub(crate) const IN_FLIGHT: usize = 2100;

/// How long a bank waits for its server, which may be restarting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A bank whose accounts are in PostgreSQL.
pub(crate) struct PostgresBank {
    postgres: Postgres,
    /// Audits that hold or wait for the table lock. The table lock alone would be correct, but most audits
    /// would deadlock across banks: the audit waits here for a prepared transfer, which waits for the audit
    /// at the other bank.
    audits: Mutex<AuditLocks>,
    audit_ended: Notify,
}

impl PostgresBank {
    /// Connects to the server, and waits while it is down.
    pub(crate) async fn connect(url: &str, participant: &ParticipantOptions) -> Result<Self, ConnectError> {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let postgres = loop {
            match Postgres::connect(url, participant).await {
                Err(ConnectError::Connection(error)) if Instant::now() < deadline => {
                    tracing::warn!(%error, "cannot connect to PostgreSQL; retrying");
                    sleep(RETRY_INTERVAL).await;
                }
                connected => break connected?,
            }
        };
        Ok(Self::new(postgres))
    }

    fn new(postgres: Postgres) -> Self {
        Self {
            postgres: postgres.operation_bytes(run),
            audits: Mutex::default(),
            audit_ended: Notify::new(),
        }
    }

    /// Waits until no audit blocks the transfer. False after a timeout.
    async fn wait_for_audits(&self, transfer: TransactionId) -> bool {
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        loop {
            // Subscribed before the check, so that no release is missed.
            let audit_ended = self.audit_ended.notified();
            if !self.audits().has_to_wait(transfer) {
                return true;
            }
            if timeout_at(deadline, audit_ended).await.is_err() {
                return false;
            }
        }
    }

    /// Runs an operation, with retries while the server restarts.
    async fn prepare_when_up(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        loop {
            match self.postgres.prepare(transaction, operation.clone()).await {
                Err(ResourceError::Unavailable { .. }) if Instant::now() < deadline => {}
                prepared => return prepared,
            }
            // The server may still have the transaction of the lost connection.
            while self.postgres.abort(transaction, None).await.is_err() && Instant::now() < deadline {
                sleep(RETRY_INTERVAL).await;
            }
            sleep(RETRY_INTERVAL).await;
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

impl ResourceManager for PostgresBank {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        match BankRequest::decode(&operation) {
            Ok(BankRequest::Move(_)) if !self.wait_for_audits(transaction).await => {
                return Ok(busy("an audit holds the lock"));
            }
            Ok(BankRequest::Audit { cut }) => {
                if let Err(reason) = self.audits().announce(transaction, cut) {
                    return Ok(Preparation::No { reason });
                }
                wait_for_cut(cut).await;
            }
            // `run` reports malformed operations.
            Ok(BankRequest::Move(_) | BankRequest::Check { .. }) | Err(_) => {}
        }
        let prepared = self.prepare_when_up(transaction, operation).await;
        if !matches!(prepared, Ok(Preparation::Yes { .. })) {
            self.release(transaction);
        }
        prepared
    }

    async fn vote(&self, transaction: TransactionId, redo: Bytes) -> Result<Preparation, ResourceError> {
        self.postgres.vote(transaction, redo).await
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        let committed = self.postgres.commit(transaction, redo).await?;
        self.release(transaction);
        Ok(committed)
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.postgres.abort(transaction, redo).await?;
        self.release(transaction);
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.postgres.restore(transaction, redo).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.postgres.prepared().await
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.postgres.forget(transactions).await
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        self.postgres.settle(transaction, settlement).await?;
        self.release(transaction);
        Ok(())
    }

    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        let audits: Vec<_> = self.audits().blocking_audits(transaction).collect();
        if audits.is_empty() {
            return self.postgres.lock_holders(transaction).await;
        }
        Ok(audits.into_iter().map(LockHolder::Transaction).collect())
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.postgres.binding_table()
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        self.postgres.shared_journal()
    }
}

async fn run(sql: &mut Sql, operation: Bytes) -> Result<Vote, BoxError> {
    match BankRequest::decode(&operation)? {
        BankRequest::Move(operation) => move_money(sql, operation).await,
        BankRequest::Check { account, at_least } => check(sql, account, at_least).await,
        BankRequest::Audit { .. } => audit(sql).await,
    }
}

/// Changes the balances and writes the ledger.
async fn move_money(sql: &Sql, operation: Operation) -> Result<Vote, BoxError> {
    let amount = i64::try_from(operation.amount().get())?;
    let (debited, credited) = (operation.debited(), operation.credited());
    let mut changes = [(debited, -amount), (credited, amount)];
    // Locks the accounts in sorted order; otherwise two transfers between the same accounts would deadlock.
    changes.sort_unstable();
    for (account, change) in changes {
        let Some(account) = account else { continue };
        // Advisory locks are granted in arrival order. With row locks alone, transfers on a busy account
        // would starve for seconds, and keep the other bank in doubt.
        let update = "update accounts set balance_cents = balance_cents + $2 \
                      from pg_advisory_xact_lock(hashtextextended($1, 0)) \
                      where account = $1 and balance_cents + $2 >= 0";
        if sql.execute(update, &[&account.to_string(), &change]).await? == 0 {
            return refuse(sql, account, operation.amount()).await;
        }
    }
    let [debited, credited] = [debited, credited].map(|account| account.map(|account| account.to_string()));
    let insert = "insert into ledger values ($1::text::uuid, $2, $3, $4)";
    sql.execute(
        insert,
        &[&sql.transaction().to_string(), &debited, &credited, &amount],
    )
    .await?;
    Ok(Vote::Yes)
}

/// Checks that an amount is available. The branch writes nothing, so the adapter turns its Yes into ReadOnly.
async fn check(sql: &Sql, account: AccountId, at_least: Cents) -> Result<Vote, BoxError> {
    match balance(sql, account).await? {
        Some(balance) if balance >= at_least => Ok(Vote::Yes),
        _ => refuse(sql, account, at_least).await,
    }
}

/// Reads the sum of all accounts. The table lock waits for prepared transfers, blocks new ones, and is held
/// until the decision.
async fn audit(sql: &Sql) -> Result<Vote, BoxError> {
    // Shorter than the lock timeout of transfers, so that the audit fails first.
    let lock = "set local lock_timeout = '250ms'; lock table accounts in share mode";
    sql.client().batch_execute(lock).await?;
    let insert = "insert into audits select $1::text::uuid, coalesce(sum(balance_cents), 0) from accounts";
    sql.execute(insert, &[&sql.transaction().to_string()]).await?;
    Ok(Vote::Yes)
}

async fn refuse(sql: &Sql, account: AccountId, needed: Cents) -> Result<Vote, BoxError> {
    let refusal = match balance(sql, account).await? {
        None => Refusal::UnknownAccount { account },
        Some(available) => Refusal::InsufficientFunds {
            account,
            available,
            needed,
        },
    };
    Ok(Vote::no(refusal.to_string()))
}

async fn balance(sql: &Sql, account: AccountId) -> Result<Option<Cents>, BoxError> {
    let select = "select balance_cents from accounts where account = $1";
    let Some(row) = sql.query_opt(select, &[&account.to_string()]).await? else {
        return Ok(None);
    };
    let balance: i64 = row.try_get(0)?;
    Ok(u64::try_from(balance).ok().and_then(Cents::new))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::database::{Database, Product};
    use reference_bank::BankName;
    use unanimo_core::Timestamp;
    use unanimo_postgres::PostgresOptions;
    use unanimo_transport::{Clock as _, SystemClock};

    fn transaction(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 0)
    }

    /// Runs an operation, and commits it if the bank votes Yes. Returns `committed`, or the vote if it is not
    /// Yes.
    async fn answer(bank: &PostgresBank, number: u64, request: BankRequest) -> String {
        let transaction = transaction(number);
        let prepared = bank.prepare(transaction, request.encode()).await.unwrap();
        commit(bank, transaction, prepared).await
    }

    /// Like [`answer`], for an operation on which `prepare` has already been called.
    async fn commit(bank: &PostgresBank, transaction: TransactionId, prepared: Preparation) -> String {
        let Preparation::Yes { redo } = prepared else {
            return format!("{prepared:?}");
        };
        match bank.vote(transaction, redo).await.unwrap() {
            Preparation::Yes { redo } => {
                // Commits twice, as after a crash.
                for _ in 0..2 {
                    bank.commit(transaction, redo.clone()).await.unwrap();
                }
                "committed".to_owned()
            }
            other => format!("{other:?}"),
        }
    }

    /// Starts a server, and returns the options of a participant for it.
    async fn start_database(folder: &std::path::Path) -> (Database, ParticipantOptions) {
        let database = Database::start(BankName::North, Product::Postgres, folder).await;
        let mut options = ParticipantOptions::new(
            "test".parse().unwrap(),
            BankName::North.participant(),
            "127.0.0.1:9",
            ["127.0.0.1:9"],
            "/nowhere",
        );
        options.in_flight = IN_FLIGHT;
        (database.unwrap(), options)
    }

    #[tokio::test]
    async fn transfers_get_a_busy_account_in_arrival_order() {
        const WAITERS: u64 = 12;
        const TIMEOUT: Duration = Duration::from_secs(60);
        let folder = tempfile::tempdir().unwrap();
        let (database, participant) = start_database(folder.path()).await;
        let mut options = PostgresOptions::new(database.url(), &participant);
        (options.lock_timeout, options.operation_timeout) = (TIMEOUT, TIMEOUT);
        let bank = Arc::new(PostgresBank::new(Postgres::connect_with(options).await.unwrap()));
        let (account, amount) = (AccountId::new(BankName::North, 1), Cents::new(1).unwrap());
        let debit = move || BankRequest::Move(Operation::Debit { account, amount }).encode();
        let holder = bank.prepare(transaction(100), debit()).await.unwrap();
        assert!(matches!(holder, Preparation::Yes { .. }));

        let (granted, order) = std::sync::mpsc::channel();
        let mut waiters = tokio::task::JoinSet::new();
        let deadline = Instant::now() + TIMEOUT;
        for number in 1..=WAITERS {
            let (waiter, granted, id) = (Arc::clone(&bank), granted.clone(), transaction(number));
            waiters.spawn(async move {
                let prepared = waiter.prepare(id, debit()).await.unwrap();
                granted.send(number).unwrap();
                commit(&waiter, id, prepared).await
            });
            while bank.lock_holders(id).await.unwrap().is_empty() {
                assert!(
                    Instant::now() < deadline,
                    "transfer {number} does not wait for the lock"
                );
                tokio::task::yield_now().await;
            }
        }
        assert_eq!(commit(&bank, transaction(100), holder).await, "committed");
        assert_eq!(waiters.join_all().await, ["committed"; WAITERS as usize]);
        assert_eq!(Vec::from_iter(order.try_iter()), Vec::from_iter(1..=WAITERS));
    }

    #[tokio::test]
    async fn the_operations_of_a_bank_run_as_sql() {
        let folder = tempfile::tempdir().unwrap();
        let (database, options) = start_database(folder.path()).await;
        let bank = PostgresBank::connect(database.url(), &options).await.unwrap();

        let account = |number| AccountId::new(BankName::North, number);
        let amount = |cents| Cents::new(cents).unwrap();
        let (one, two, unknown) = (account(1), account(2), account(5000));
        let debit = |account, cents| {
            let amount = amount(cents);
            BankRequest::Move(Operation::Debit { account, amount })
        };
        let check = |cents| BankRequest::Check {
            account: one,
            at_least: amount(cents),
        };
        let transfer = Operation::Transfer {
            from: two,
            to: one,
            amount: amount(500),
        };
        let audit = |ahead| BankRequest::Audit {
            cut: SystemClock.now().after(Duration::from_secs(ahead)),
        };
        let cases = [
            (
                debit(one, 100_001),
                "insufficient funds: north-000001 has 1000.00 available, 1000.01 is needed",
            ),
            (debit(one, 100_000), "committed"),
            (debit(unknown, 1), "unknown account: north-005000"),
            (BankRequest::Move(transfer), "committed"),
            (check(500), "ReadOnly"),
            (check(501), "insufficient funds"),
            (audit(0), "committed"),
            (audit(60), "malformed operation: the cut is"),
        ];
        for (number, (request, says)) in (1..).zip(cases) {
            let answer = answer(&bank, number, request).await;
            assert!(answer.contains(says), "{request:?}: {answer}");
        }

        let tables = database.read().await.unwrap();
        let balances = [one, two].map(|account| tables.accounts[&account].get());
        assert_eq!(balances, [500, 99_500]);
        assert_eq!(tables.ledger.len(), 2);
        assert_eq!(tables.ledger[&transaction(4)], transfer);
        assert_eq!(tables.sums[&transaction(7)], 99_900_000);
        assert!(tables.repeated.is_empty());
        assert_eq!(database.prepared().await.unwrap(), 0);
    }
}
