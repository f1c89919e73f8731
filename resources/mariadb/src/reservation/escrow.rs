//! The statements of MariaDB and MySQL for escrow. They are the library's own, so the session needs no reset
//! after them.
//!
//! Both statements name the key's index. Otherwise the server might scan a small table, and lock its rows in
//! another order.

use std::collections::{BTreeMap, BTreeSet};

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, params};
use unanimo_core::Reason;
use unanimo_participant::database::reservations::escrow::{
    Amounts, BalanceRows, Balances, Column, ColumnType, Constraint, Escrow, EscrowError, EscrowTable,
    LedgerRow,
};
use unanimo_sql::mariadb::target::Target;

use super::steps::MariaDbSteps;
use crate::branch::table::bytes_literal;
use crate::connections::failure::{Failure, unavailable, with_timeout};

/// Parameters: the database, or null for the current one, and the table.
const READ_COLUMNS: &str = "select c.column_name, c.data_type, c.column_type, c.is_nullable, \
     (select t.engine from information_schema.tables t where t.table_schema = coalesce(:base, database()) and t.table_name = :name), \
     (select min(single.name) from (select index_name as name, min(column_name) as part from information_schema.statistics \
     where table_schema = coalesce(:base, database()) and table_name = :name and non_unique = 0 \
     group by index_name having count(*) = 1 and count(sub_part) = 0) single where single.part = c.column_name), \
     c.character_maximum_length \
     from information_schema.columns c where c.table_schema = coalesce(:base, database()) and c.table_name = :name";

/// A row of [`READ_COLUMNS`].
type ColumnRow = (
    String,
    String,
    String,
    String,
    Option<String>,
    Option<String>,
    Option<u64>,
);

/// Checks the tables of the service.
pub(crate) async fn check_tables(target: &Target, escrow: Escrow) -> Result<EscrowTable, EscrowError> {
    escrow.check_settings()?;
    let mut connection = target.connect().await.map_err(unavailable)?;
    let columns = read_columns(&mut connection, &escrow.table).await?;
    let ledger = match &escrow.ledger {
        Some((ledger, _)) => read_columns(&mut connection, ledger).await?,
        None => Vec::new(),
    };
    let table = EscrowTable::new(escrow, &columns, &ledger)?;
    let constraints = read_constraints(&mut connection, &table.escrow.table).await?;
    // Ignores a failed disconnect, because this connection is not used again.
    let _ = with_timeout(connection.disconnect()).await;
    table.check_constraints(&constraints, identifier)?;
    Ok(table)
}

/// The table's check constraints, from its definition, because the two servers' catalogues
/// differ. MySQL's `NOT ENFORCED` stays in the text, which then matches no bound.
async fn read_constraints(connection: &mut Conn, table: &str) -> Result<Vec<Constraint>, EscrowError> {
    let show = connection.query_first(format!("show create table {}", table_name(table)));
    let row: Option<(String, String)> = with_timeout(show).await?.map_err(unavailable)?;
    let (_, definition) = row.unwrap_or_default();
    let read = |line: &str| {
        let (_, condition) = line.strip_prefix("  CONSTRAINT ")?.split_once(" CHECK ")?;
        Some(Constraint::Condition(condition.trim_end_matches(',').to_owned()))
    };
    Ok(definition.lines().filter_map(read).collect())
}

async fn read_columns(connection: &mut Conn, table: &str) -> Result<Vec<Column>, EscrowError> {
    let (base, name) = table
        .split_once('.')
        .map_or((None, table), |(base, name)| (Some(base), name));
    let rows = connection.exec(READ_COLUMNS, params! { base, name });
    let rows: Vec<ColumnRow> = with_timeout(rows).await?.map_err(unavailable)?;
    let read = |(name, type_, full_type, is_nullable, engine, unique_index, length): ColumnRow| {
        if engine.as_deref() != Some("InnoDB") {
            return Err(EscrowError::Unsuitable(format!(
                "{table} must be a table of the engine InnoDB"
            )));
        }
        Ok(Column {
            name,
            type_: column_type(&type_, &full_type, length),
            is_nullable: is_nullable == "YES",
            unique_index,
        })
    };
    rows.into_iter().map(read).collect()
}

fn column_type(type_: &str, full_type: &str, length: Option<u64>) -> ColumnType {
    let bits = match type_ {
        "tinyint" => 8,
        "smallint" => 16,
        "mediumint" => 24,
        "int" => 32,
        "bigint" => 64,
        "char" | "varchar" => return ColumnType::Text(length.unwrap_or_default()),
        "uuid" => return ColumnType::Uuid,
        "binary" if full_type == "binary(16)" => return ColumnType::BinaryUuid,
        _ => return ColumnType::Other,
    };
    let highest = i64::MAX >> (64 - bits);
    match full_type.contains("unsigned") {
        true => ColumnType::Integer(0, highest.saturating_mul(2).saturating_add(1)),
        false => ColumnType::Integer(-highest - 1, highest),
    }
}

fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

fn table_name(table: &str) -> String {
    table.split('.').map(identifier).collect::<Vec<_>>().join(".")
}

/// A key as an SQL literal. Text is hexadecimal, which reads the same in every `sql_mode`.
fn literal(table: &EscrowTable, key: &str) -> String {
    match table.key_type {
        ColumnType::Integer(..) => key.to_owned(),
        ColumnType::Uuid => format!("'{key}'"),
        ColumnType::Text(_) | ColumnType::BinaryUuid | ColumnType::Other => {
            format!("_utf8mb4 {}", bytes_literal(key.as_bytes()))
        }
    }
}

/// The table with its index, and the condition for these keys.
fn rows<'a>(table: &EscrowTable, keys: impl Iterator<Item = &'a &'a str>) -> (String, String) {
    let keys: Vec<String> = keys.map(|key| literal(table, key)).collect();
    let (name, index) = (table_name(&table.escrow.table), identifier(&table.key_index));
    let condition = format!("{} in ({})", identifier(&table.escrow.key), keys.join(", "));
    (format!("{name} force index ({index})"), condition)
}

fn update(table: &EscrowTable, changes: &BTreeMap<&str, Amounts>) -> String {
    let (key, mut assignments) = (identifier(&table.escrow.key), Vec::new());
    for (index, name) in table.escrow.amounts.iter().enumerate() {
        let changed = changes.iter().filter(|(_, change)| change[index] != 0);
        let cases =
            changed.map(|(key, change)| format!("when {} then {}", literal(table, key), change[index]));
        let (cases, name) = (cases.collect::<Vec<_>>().join(" "), identifier(name));
        if !cases.is_empty() {
            assignments.push(format!("{name} = {name} + case {key} {cases} else 0 end"));
        }
    }
    let (source, condition) = rows(table, changes.keys());
    format!("update {source} set {} where {condition}", assignments.join(", "))
}

fn insert(table: &EscrowTable, (ledger, columns): &(String, [String; 3]), rows: &[LedgerRow]) -> String {
    let values = |row: &LedgerRow| {
        let transaction = match table.transaction_type {
            Some(ColumnType::BinaryUuid) => format!("x'{}'", row.transaction.to_string().replace('-', "")),
            _ => format!("'{}'", row.transaction),
        };
        format!("({transaction}, {}, {})", literal(table, &row.key), row.amount)
    };
    let columns = columns.each_ref().map(|name| identifier(name)).join(", ");
    let values = rows.iter().map(values).collect::<Vec<_>>().join(", ");
    format!("insert into {} ({columns}) values {values}", table_name(ledger))
}

fn read_balance(row: mysql_async::Row) -> Option<(String, Amounts)> {
    let amount = |index: usize| row.get_opt(index)?.ok();
    Some((row.get_opt(0)?.ok()?, [amount(1)?, amount(2)?, amount(3)?]))
}

impl BalanceRows for MariaDbSteps<'_> {
    type Failure = Failure;

    async fn lock_balances(
        &mut self,
        table: &EscrowTable,
        keys: &BTreeSet<&str>,
    ) -> Result<Balances, Failure> {
        let (key, (source, condition)) = (identifier(&table.escrow.key), rows(table, keys.iter()));
        let amounts = table
            .escrow
            .amounts
            .each_ref()
            .map(|name| identifier(name))
            .join(", ");
        let lock =
            format!("select {key}, {amounts} from {source} where {condition} order by {key} for update");
        let balances: Option<Balances> = self
            .session
            .rows(&lock)
            .await?
            .into_iter()
            .map(read_balance)
            .collect();
        balances.ok_or_else(|| Reason::failed("an amount of escrow is not an integer").into())
    }

    async fn add_to_balances(
        &mut self,
        table: &EscrowTable,
        changes: &BTreeMap<&str, Amounts>,
        ledger: &[LedgerRow],
    ) -> Result<(), Failure> {
        let mut statements = update(table, changes);
        if let (Some(names), false) = (&table.escrow.ledger, ledger.is_empty()) {
            statements = format!("{statements}; {}", insert(table, names, ledger));
        }
        self.session.run(&statements).await
    }
}
