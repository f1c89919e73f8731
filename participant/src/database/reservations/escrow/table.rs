//! Checks the service's tables for escrow, at the start, so that no `confirm` finds a number that does not
//! fit.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Escrow, EscrowError};

/// Maximum bytes of a key of the text type. No database indexes much more.
const MAX_KEY_BYTES: usize = 3072;

/// The type of a column, as far as escrow tells types apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnType {
    /// A whole number with this lowest and highest value.
    Integer(i64, i64),
    /// At most this number of characters.
    Text(u64),
    /// The database's own type for UUIDs.
    Uuid,
    /// Sixteen bytes, in which MySQL's users store UUIDs.
    BinaryUuid,
    /// Any other type.
    Other,
}

/// A column, as the database's catalogue describes it.
pub struct Column {
    /// Its name.
    pub name: String,
    /// Its type.
    pub type_: ColumnType,
    /// Whether it may be null.
    pub is_nullable: bool,
    /// The name of a unique index on this column alone.
    pub unique_index: Option<String>,
}

/// An [`Escrow`] whose tables are suitable. Its names have only letters, digits and underscores, and a dot
/// after a schema.
pub struct EscrowTable {
    /// The service's settings.
    pub escrow: Escrow,
    /// The type of the key: an integer, text or a UUID.
    pub key_type: ColumnType,
    /// The name of the key's unique index.
    pub key_index: String,
    /// The type of the ledger's column for the transaction's id.
    pub transaction_type: Option<ColumnType>,
    /// The lowest and the highest value of the balance's column.
    pub(super) range: (i64, i64),
    /// The highest value of the columns for pending amounts.
    pub(super) max_pending: i64,
    /// Whether the columns for the pending debits and credits are unsigned.
    pub(super) is_pending_unsigned: [bool; 2],
    /// The highest amount that the ledger can store, with either sign.
    pub(super) max_amount: i64,
}

fn unsuitable<T>(text: String) -> Result<T, EscrowError> {
    Err(EscrowError::Unsuitable(text))
}

impl Escrow {
    /// Checks the settings that need no database, before a name becomes part of a statement.
    #[doc(hidden)]
    pub fn check_settings(&self) -> Result<(), EscrowError> {
        let ledger = self.ledger.iter();
        let tables = ledger.clone().map(|(table, _)| table).chain([&self.table]);
        let columns = ledger.flat_map(|(_, columns)| columns);
        let columns = columns.chain(&self.amounts).chain([&self.key]);
        let names = tables.flat_map(|table| table.splitn(2, '.'));
        for name in names.chain(columns.map(String::as_str)) {
            if name.is_empty() || !name.chars().all(|one| one.is_alphanumeric() || one == '_') {
                return unsuitable(format!(
                    "the name {name:?} may have only letters, digits and underscores"
                ));
            }
        }
        if BTreeSet::from_iter(self.amounts.iter().chain([&self.key])).len() < 4 {
            return unsuitable("the key, the balance and the pending amounts need four columns".to_owned());
        }
        if self.minimum > self.maximum {
            let (minimum, maximum) = (self.minimum, self.maximum);
            return unsuitable(format!("the minimum {minimum} exceeds the maximum {maximum}"));
        }
        Ok(())
    }
}

/// A table with its columns, which are empty if it does not exist.
struct Catalogue<'a>(&'a str, &'a [Column]);

impl Catalogue<'_> {
    fn column(&self, name: &str) -> Result<&Column, EscrowError> {
        let Self(table, columns) = self;
        match columns.iter().find(|column| column.name == name) {
            Some(column) => Ok(column),
            None if columns.is_empty() => unsuitable(format!("there is no table {table}")),
            None => unsuitable(format!("the table {table} has no column {name}")),
        }
    }

    /// The range of a column for amounts.
    fn range(&self, name: &str) -> Result<(i64, i64), EscrowError> {
        match self.column(name) {
            Ok(Column {
                type_: ColumnType::Integer(lowest, highest),
                is_nullable: false,
                ..
            }) => Ok((*lowest, *highest)),
            Ok(_) => unsuitable(format!(
                "{}.{name} must be an integer column that is not null",
                self.0
            )),
            Err(_) => unsuitable(format!(
                "a column is missing: alter table {} add column {name} bigint not null default 0",
                self.0
            )),
        }
    }
}

impl EscrowTable {
    /// Checks the columns of the service's table and of its ledger.
    ///
    /// # Errors
    ///
    /// A column is missing or unsuitable.
    pub fn new(escrow: Escrow, columns: &[Column], ledger: &[Column]) -> Result<Self, EscrowError> {
        let (table, name) = (Catalogue(&escrow.table, columns), &escrow.table);
        let key = table.column(&escrow.key)?;
        if matches!(key.type_, ColumnType::BinaryUuid | ColumnType::Other) {
            return unsuitable(format!("{name}.{} must be an integer, text or a UUID", key.name));
        }
        let Some(key_index) = key.unique_index.clone() else {
            return unsuitable(format!(
                "{name}.{} needs a primary key or a unique index of its own",
                key.name
            ));
        };
        let [balance, debits, credits] = &escrow.amounts;
        let (range, pending) = (
            table.range(balance)?,
            [table.range(debits)?, table.range(credits)?],
        );
        let mut checked = Self {
            key_type: key.type_,
            key_index,
            transaction_type: None,
            range,
            max_pending: pending[0].1.min(pending[1].1),
            is_pending_unsigned: pending.map(|(lowest, _)| lowest == 0),
            max_amount: i64::MAX,
            escrow: escrow.clone(),
        };
        if let Some((name, columns)) = &escrow.ledger {
            checked.add_ledger(&Catalogue(name, ledger), columns)?;
        }
        Ok(checked)
    }

    fn add_ledger(&mut self, ledger: &Catalogue<'_>, columns: &[String; 3]) -> Result<(), EscrowError> {
        let (name, [transaction, key, amount]) = (ledger.0, columns);
        let transaction_type = ledger.column(transaction)?.type_;
        if matches!(
            transaction_type,
            ColumnType::Integer(..) | ColumnType::Text(..36) | ColumnType::Other
        ) {
            return unsuitable(format!(
                "{name}.{transaction} must be a UUID, or text of at least 36 characters"
            ));
        }
        let holds_keys = match (ledger.column(key)?.type_, self.key_type) {
            (ColumnType::Integer(low, high), ColumnType::Integer(lowest, highest)) => {
                low <= lowest && high >= highest
            }
            (ColumnType::Text(length), ColumnType::Text(longest)) => {
                length >= longest.min(MAX_KEY_BYTES as u64)
            }
            (own, keys) => own == keys,
        };
        if !holds_keys {
            return unsuitable(format!(
                "{name}.{key} must have the type of {}, and at least its size",
                self.escrow.key
            ));
        }
        let (lowest, highest) = ledger.range(amount)?;
        if lowest == 0 {
            return unsuitable(format!(
                "{name}.{amount} must be signed, because debits are negative"
            ));
        }
        (self.transaction_type, self.max_amount) = (Some(transaction_type), highest);
        Ok(())
    }

    /// A key as the database prints it. None if no row can have it: the database would fail the whole batch.
    pub(super) fn key_text(&self, key: &Value) -> Option<String> {
        let text = match key {
            Value::String(text) => text.clone(),
            Value::Number(number) if !number.is_f64() => number.to_string(),
            _ => return None,
        };
        match self.key_type {
            ColumnType::Integer(..) => text.parse::<i64>().ok().map(|number| number.to_string()),
            ColumnType::Text(_) => (text.len() <= MAX_KEY_BYTES && !text.contains('\0')).then_some(text),
            ColumnType::Uuid => is_uuid(&text).then(|| text.to_ascii_lowercase()),
            ColumnType::BinaryUuid | ColumnType::Other => None,
        }
    }
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.chars().all(|one| one == '-' || one.is_ascii_hexdigit())
}
