//! The banks' accounts: how they are opened, and summed for the audit.

use std::path::Path;

use bank_transfer::BoxError;
use bank_transfer::banks::database::Database;
use futures::future::try_join_all;
use reference_bank::{AccountId, Cents};
use unanimo_harness::DatabaseProduct;
use unanimo_postgres::Escrow;

use super::operations::BANK;
use super::settings::{BankKind, Storage};

/// Accounts at each bank: enough that payments seldom conflict.
pub(crate) const ACCOUNTS: u32 = 10_000;
/// Balance of each account: more than any run can withdraw.
pub(crate) const OPENING_BALANCE: Cents = Cents::new(1_000_000_000).unwrap();

/// The key makes a plain change idempotent, and lets a reservation find its row.
const LEDGER_KEY: &str = "alter table ledger add primary key (transaction)";

/// Only an escrow pays for these columns.
const ESCROW_COLUMNS: &str = "
    alter table accounts
        add pending_debits bigint not null default 0, add pending_credits bigint not null default 0,
        add check (balance_cents - pending_debits >= 0)";

/// MariaDB and MySQL cannot update and insert in one statement, except through a trigger. It is on a table of
/// its own, because a reservation inserts into the ledger and updates the account in separate steps.
const POSTINGS: [&str; 2] = [
    "create table postings like ledger",
    "create trigger post before insert on postings for each row begin
        update accounts set balance_cents = balance_cents + new.amount_cents
            where account = new.credited and balance_cents + new.amount_cents >= 0;
        if row_count() = 0 then signal sqlstate '45000'; end if;
    end",
];
/// The SQLSTATE with which that trigger refuses a change.
pub(super) const POSTING_REFUSED: &str = "45000";

/// The first `count` accounts of a bank, with their opening balances.
pub(crate) fn accounts(count: u32) -> impl Iterator<Item = (AccountId, Cents)> {
    (0..count).map(|number| (AccountId::new(BANK, number), OPENING_BALANCE))
}

/// An escrow changes the same two tables as a plain statement. Both enter a debit as a negative credit.
pub(super) fn escrow() -> Escrow {
    Escrow::new("accounts", "account", "balance_cents")
        .ledger("ledger", ["transaction", "credited", "amount_cents"])
}

/// Starts a server with `count` accounts for each bank, inside `parent`. Empty if the banks need no server.
/// The servers have their default durability settings, so their commits are forced writes.
pub(crate) async fn start_databases(
    storage: Storage,
    kind: Option<BankKind>,
    parent: &Path,
    banks: u16,
    count: u32,
) -> Result<Vec<Database>, BoxError> {
    let (product, settings): (_, &[_]) = match storage {
        Storage::Journal => return Ok(Vec::new()),
        // Enough connections for large pools: plain transactions use a pool of their own.
        Storage::Postgres => (
            DatabaseProduct::Postgres,
            &[("max_prepared_transactions", "1024"), ("max_connections", "300")],
        ),
        // The servers' defaults. The harness would set a smaller size, for tests.
        Storage::MariaDb => (DatabaseProduct::MariaDb, &[("innodb-log-file-size", "96M")]),
        Storage::MySql => (DatabaseProduct::MySql, &[("innodb-log-file-size", "100M")]),
    };
    let mut changes = vec![LEDGER_KEY];
    changes.extend((kind == Some(BankKind::Escrow)).then_some(ESCROW_COLUMNS));
    if product != DatabaseProduct::Postgres {
        changes.extend(POSTINGS);
    }
    let changes = &changes;
    let start = |bank: u16| async move {
        let folder = parent.join(format!("{product}-{bank:02}"));
        let database = Database::start(product, folder, settings, accounts(count)).await?;
        for change in changes {
            database.execute(change).await?;
        }
        Ok::<_, BoxError>(database)
    };
    try_join_all((0..banks).map(start)).await
}

/// The sum of all balances in a database, and the number of applied changes.
pub(crate) async fn totals(database: &Database) -> Result<(u64, u64), BoxError> {
    let mut changes = database.number("select count(*) from ledger").await?;
    if database.server.product != DatabaseProduct::Postgres {
        changes += database.number("select count(*) from postings").await?;
    }
    Ok((
        database.number("select sum(balance_cents) from accounts").await?,
        changes,
    ))
}
