//! PostgreSQL's statements for escrow. They are the library's own, so the session needs no reset after them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio_postgres::SimpleQueryRow;
use unanimo_participant::ResourceError;
use unanimo_participant::database::reservations::escrow::{
    Amounts, BalanceRows, Balances, Column, ColumnType, Constraint, Escrow, EscrowError, EscrowTable,
    LedgerRow,
};
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::quoting::{identifier, literal};

use super::statements::{array, prepare, run};
use super::steps::PostgresSteps;
use crate::connections::failure::Failure;
use crate::connections::statements::Statement;
use crate::server::Server;

/// Checks the tables of the service.
pub(crate) async fn check_tables(server: &Server, escrow: Escrow) -> Result<EscrowTable, EscrowError> {
    escrow.check_settings()?;
    let columns = read_columns(server, &escrow.table).await?;
    let ledger = match &escrow.ledger {
        Some((ledger, _)) => read_columns(server, ledger).await?,
        None => Vec::new(),
    };
    let table = EscrowTable::new(escrow, &columns, &ledger)?;
    table.check_constraints(&read_constraints(server, &table.escrow.table).await?, identifier)?;
    Ok(table)
}

/// The table's check constraints. One that is `NOT VALID` still binds every later change. Any other clause,
/// such as `NOT ENFORCED`, stays in the text, which then matches no bound.
async fn read_constraints(server: &Server, table: &str) -> Result<Vec<Constraint>, ResourceError> {
    let query = format!(
        "select case when not exists (select from pg_locks where relation = conrelid and mode = 'AccessExclusiveLock' \
         and database = (select oid from pg_database where datname = current_database())) \
         then pg_get_constraintdef(pg_constraint.oid) end, \
         (select string_agg(attname, ',') from pg_attribute where attrelid = conrelid and attnum = any(conkey)) \
         from pg_constraint where conrelid = to_regclass({}) and contype = 'c'",
        literal(&table_name(table))
    );
    let read = |row: &SimpleQueryRow| match column(Some(row), 0).strip_prefix("CHECK ") {
        Some(text) => Constraint::Condition(text.trim_end_matches(" NOT VALID").replace(" OR ", " or ")),
        None => Constraint::Columns(column(Some(row), 1).split(',').map(str::to_owned).collect()),
    };
    Ok(server.rows(&query).await?.iter().map(read).collect())
}

async fn read_columns(server: &Server, table: &str) -> Result<Vec<Column>, ResourceError> {
    let query = format!(
        "select attname, (case typtype when 'd' then typbasetype else atttypid end)::regtype, attnotnull, \
         (select min(indexrelid::regclass::text) from pg_index where indrelid = attrelid and indisunique and indisvalid \
         and indnkeyatts = 1 and indkey[0] = attnum and indpred is null), \
         information_schema._pg_char_max_length(information_schema._pg_truetypid(pg_attribute, pg_type), \
         information_schema._pg_truetypmod(pg_attribute, pg_type)) \
         from pg_attribute join pg_type on pg_type.oid = atttypid \
         where attrelid = to_regclass({}) and attnum > 0 and not attisdropped",
        literal(&table_name(table))
    );
    let read = |row: &SimpleQueryRow| {
        let [name, type_, is_required, index, length] = [0, 1, 2, 3, 4].map(|index| column(Some(row), index));
        Column {
            name: name.to_owned(),
            type_: match type_ {
                "smallint" => ColumnType::Integer(i16::MIN.into(), i16::MAX.into()),
                "integer" => ColumnType::Integer(i32::MIN.into(), i32::MAX.into()),
                "bigint" => ColumnType::Integer(i64::MIN, i64::MAX),
                "text" | "character varying" => ColumnType::Text(length.parse().unwrap_or(u64::MAX)),
                "uuid" => ColumnType::Uuid,
                _ => ColumnType::Other,
            },
            is_nullable: is_required != "t",
            unique_index: (!index.is_empty()).then(|| index.to_owned()),
        }
    };
    Ok(server.rows(&query).await?.iter().map(read).collect())
}

fn table_name(table: &str) -> String {
    table.split('.').map(identifier).collect::<Vec<_>>().join(".")
}

/// The type of an array of keys.
fn key_array(table: &EscrowTable) -> &'static str {
    match table.key_type {
        ColumnType::Integer(..) => "bigint[]",
        ColumnType::Uuid => "uuid[]",
        ColumnType::Text(_) | ColumnType::BinaryUuid | ColumnType::Other => "text[]",
    }
}

/// Locks the rows with the keys `$1`. Reads them as one list, with hexadecimal keys.
fn lock(table: &EscrowTable) -> Statement<Arc<String>> {
    let (name, key, keys) = (
        table_name(&table.escrow.table),
        identifier(&table.escrow.key),
        key_array(table),
    );
    let amounts = table
        .escrow
        .amounts
        .each_ref()
        .map(|name| identifier(name))
        .join(", ");
    Statement {
        name: "unanimo_escrow_lock",
        types: "text",
        sql: Arc::new(format!(
            "select string_agg(concat_ws(':', encode(convert_to({key}::text, 'UTF8'), 'hex'), {amounts}), ' ') \
             from (select {key}, {amounts} from {name} where {key} = any((select $1::{keys})::{keys}) \
             order by {key} for no key update) locked"
        )),
    }
}

/// Adds the lists `$2` to `$4` to the amounts of the rows with the keys `$1`.
fn update(table: &EscrowTable) -> Statement<Arc<String>> {
    let (name, key, keys) = (
        table_name(&table.escrow.table),
        identifier(&table.escrow.key),
        key_array(table),
    );
    let [balance, debits, credits] = table.escrow.amounts.each_ref().map(|name| identifier(name));
    Statement {
        name: "unanimo_escrow_update",
        types: "text, text, text, text",
        sql: Arc::new(format!(
            "update {name} own set {balance} = own.{balance} + added.balance, {debits} = own.{debits} + added.debits, \
             {credits} = own.{credits} + added.credits \
             from unnest((select $1::{keys}), (select $2::bigint[]), (select $3::bigint[]), (select $4::bigint[])) \
             added (key, balance, debits, credits) where own.{key} = added.key"
        )),
    }
}

/// Inserts the lists of transactions, keys and amounts into the ledger.
fn insert(table: &EscrowTable, ledger: &str, columns: &[String; 3]) -> Statement<Arc<String>> {
    let (name, keys) = (table_name(ledger), key_array(table));
    let columns = columns.each_ref().map(|name| identifier(name)).join(", ");
    Statement {
        name: "unanimo_escrow_insert",
        types: "text, text, text",
        sql: Arc::new(format!(
            "insert into {name} ({columns}) \
             select * from unnest((select $1::uuid[]), (select $2::{keys}), (select $3::bigint[]))"
        )),
    }
}

fn read_balance(row: &str) -> Option<(String, Amounts)> {
    let mut columns = row.split(':');
    let key = String::from_utf8(hex::decode(columns.next()?).ok()?).ok()?;
    let mut amount = || columns.next()?.parse().ok();
    Some((key, [amount()?, amount()?, amount()?]))
}

impl<D: Driver> BalanceRows for PostgresSteps<'_, D> {
    type Failure = Failure;

    async fn lock_balances(
        &mut self,
        table: &EscrowTable,
        keys: &BTreeSet<&str>,
    ) -> Result<Balances, Failure> {
        let lock = lock(table);
        prepare(self.session, &[&lock]).await?;
        let lock = lock.call(self.session.lease(), &[&array(keys)]);
        let rows = run(self.session, &lock).await?.concat();
        let balances: Option<Balances> = rows.split_whitespace().map(read_balance).collect();
        balances.ok_or_else(|| Failure::defect("an amount of escrow is not an integer"))
    }

    /// Only queues the statements, which share a round trip with the library's next ones.
    async fn add_to_balances(
        &mut self,
        table: &EscrowTable,
        changes: &BTreeMap<&str, Amounts>,
        ledger: &[LedgerRow],
    ) -> Result<(), Failure> {
        let update = update(table);
        prepare(self.session, &[&update]).await?;
        let [balances, debits, credits] =
            [0, 1, 2].map(|index| array(changes.values().map(|row| row[index])));
        let lists = [&array(changes.keys()), &balances, &debits, &credits];
        self.queued
            .push(update.call(self.session.lease(), &lists.map(String::as_str)));
        if let (Some((name, columns)), false) = (&table.escrow.ledger, ledger.is_empty()) {
            let insert = insert(table, name, columns);
            prepare(self.session, &[&insert]).await?;
            let transactions = array(ledger.iter().map(|row| row.transaction));
            let keys = array(ledger.iter().map(|row| &row.key));
            let amounts = array(ledger.iter().map(|row| row.amount));
            self.queued
                .push(insert.call(self.session.lease(), &[&transactions, &keys, &amounts]));
        }
        Ok(())
    }
}
