//! The bank on PostgreSQL: the operations of
//! [`BankWithAudits`](reference_bank::bank_with_audits::BankWithAudits) as SQL. `postgres.sql` has its
//! tables.

use bytes::Bytes;
use reference_bank::{AccountId, BankRequest, Cents, Operation};
use tokio::time::{Instant, sleep};
use unanimo_participant::ParticipantOptions;
use unanimo_postgres::{BoxError, ConnectError, Postgres, Sql, Vote};

use super::audited::{AuditedBank, CONNECT_TIMEOUT, RETRY_INTERVAL};
use super::sql::{Statements, changes, check, ledger_accounts, move_money};

impl Statements for Sql {
    async fn add(&mut self, account: AccountId, cents: i64) -> Result<bool, BoxError> {
        let update = "update accounts set balance_cents = balance_cents + $2 \
                      where account = $1 and balance_cents + $2 >= 0";
        Ok(self.execute(update, &[&account.to_string(), &cents]).await? == 1)
    }

    async fn record(&mut self, operation: Operation) -> Result<(), BoxError> {
        let insert = "insert into ledger values ($1::text::uuid, $2, $3, $4)";
        let (id, [debited, credited]) = (self.transaction().to_string(), ledger_accounts(operation));
        let amount = operation.amount().get().cast_signed();
        self.execute(insert, &[&id, &debited, &credited, &amount]).await?;
        Ok(())
    }

    async fn available(&mut self, account: AccountId) -> Result<Option<Cents>, BoxError> {
        let select = "select balance_cents from accounts where account = $1";
        let Some(row) = self.query_opt(select, &[&account.to_string()]).await? else {
            return Ok(None);
        };
        let balance: i64 = row.try_get(0)?;
        Ok(u64::try_from(balance).ok().and_then(Cents::new))
    }
}

/// Connects a bank to its server, and waits while that is down.
pub(super) async fn connect(
    url: &str,
    participant: &ParticipantOptions,
) -> Result<AuditedBank<Postgres>, ConnectError> {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    loop {
        match Postgres::connect(url, participant).await {
            Err(ConnectError::Connection(error)) if Instant::now() < deadline => {
                tracing::warn!(%error, "cannot connect to PostgreSQL; retrying");
                sleep(RETRY_INTERVAL).await;
            }
            connected => return connected.map(bank),
        }
    }
}

fn bank(postgres: Postgres) -> AuditedBank<Postgres> {
    AuditedBank::new(postgres.operation_bytes(run), None)
}

async fn run(sql: &mut Sql, operation: Bytes) -> Result<Vote, BoxError> {
    match BankRequest::decode(&operation)? {
        BankRequest::Move(operation) => {
            // Advisory locks are granted in arrival order. With row locks alone, transfers on a busy account
            // would starve for seconds, and keep the other bank in doubt.
            for (account, _) in changes(operation) {
                let lock = "select pg_advisory_xact_lock(hashtextextended($1, 0))";
                sql.execute(lock, &[&account.to_string()]).await?;
            }
            move_money(sql, operation).await
        }
        // The branch writes nothing, so the adapter turns its Yes into ReadOnly.
        BankRequest::Check { account, at_least } => check(sql, account, at_least, Vote::Yes).await,
        BankRequest::Audit { .. } => audit(sql).await,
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use reference_bank::BankName;
    use unanimo_core::{Timestamp, TransactionId};
    use unanimo_harness::DatabaseProduct;
    use unanimo_participant::{Preparation, ResourceManager as _};
    use unanimo_postgres::PostgresOptions;
    use unanimo_transport::{Clock as _, SystemClock};

    use super::*;
    use crate::banks::database::{Database, IN_FLIGHT};

    fn transaction(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 0)
    }

    /// Runs an operation, and commits it if the bank votes Yes. Returns `committed`, or the vote if it is not
    /// Yes.
    async fn answer(bank: &AuditedBank<Postgres>, number: u64, request: BankRequest) -> String {
        let transaction = transaction(number);
        let prepared = bank.prepare(transaction, request.encode()).await.unwrap();
        commit(bank, transaction, prepared).await
    }

    /// Like [`answer`], for an operation on which `prepare` has already been called.
    async fn commit(
        bank: &AuditedBank<Postgres>,
        transaction: TransactionId,
        prepared: Preparation,
    ) -> String {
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
        let database = Database::of_bank(BankName::North, DatabaseProduct::Postgres, folder).await;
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
        let mut options = PostgresOptions::new(&database.server.url, &participant);
        (options.lock_timeout, options.operation_timeout) = (TIMEOUT, TIMEOUT);
        let bank = Arc::new(bank(Postgres::connect_with(options).await.unwrap()));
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
        let bank = connect(&database.server.url, &options).await.unwrap();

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
