//! Checks for tables that are a logical copy of another PostgreSQL server's.
//!
//! While a subscription or `pg_restore` fills the tables, a relay would miss messages or send those that the
//! origin sends, too, and a consumer would repeat effects whose marks have not arrived. Afterwards a sequence
//! may be behind its table, because a subscription copies none, and new messages would overtake the copied
//! ones. On MariaDB an inserted row advances the counter of its table.

use unanimo_sql::{BoxError, Dialect, Sql, Value};

/// Returns a row if a subscription has yet to copy one of the tables in `$1`, or is running. A disabled one
/// is harmless after its copy.
const FIND_SUBSCRIBED: &str = "select 1 from pg_subscription_rel \
     where srrelid in (select to_regclass(name)::oid from unnest(string_to_array($1::text, ' ')) name) \
     and (srsubstate not in ('r', 's') or srsubid in (select subid from pg_stat_subscription where pid is not null))";

/// Returns a row if one of the tables in `$1` has no primary key, which `pg_restore` adds after the rows and
/// the sequences.
const FIND_KEYLESS: &str = "select 1 from unnest(string_to_array($1::text, ' ')) name where to_regclass(name) is not null \
     and not exists (select from pg_index where indrelid = to_regclass(name)::oid and indisprimary)";

/// Returns a row if the table exists, and the role may read it. A sender's role may be allowed only to
/// insert.
const FIND_TABLE: &str = "select 1 where has_table_privilege(to_regclass($1::text)::oid, 'select')";

/// The column that orders the messages of a table.
pub(crate) struct Sequence {
    table: &'static str,
    column: &'static str,
    /// Returns a row if the sequence is behind, and the role may see that.
    find_behind: &'static str,
    /// Advances it, if the role may. Adds a margin, so that it does not set back a sequence that others draw
    /// from meanwhile.
    advance: &'static str,
}

macro_rules! sequence {
    ($table:literal, $column:literal) => {
        Sequence {
            table: $table,
            column: $column,
            find_behind: sequence!("1", $table, $column, ""),
            advance: sequence!("setval(id, highest + 10000)", $table, $column, " and has_sequence_privilege(id, 'update')"),
        }
    };
    ($result:literal, $table:literal, $column:literal, $condition:literal) => {
        concat!(
            "select ", $result, " from (select pg_get_serial_sequence('", $table, "', '", $column, "')::regclass as id, ",
            "(select max(", $column, ") from ", $table, ") as highest) state ",
            "where case when has_sequence_privilege(id, 'select, usage') then highest > coalesce(pg_sequence_last_value(id), 0) end",
            $condition
        )
    };
}

pub(crate) const OUTBOX_POSITIONS: Sequence = sequence!("unanimo_outbox", "position");
pub(crate) const LETTER_NUMBERS: Sequence = sequence!("unanimo_dead_letters", "number");

impl Sequence {
    /// Advances the sequence past the rows of its table, if that exists.
    pub(crate) async fn catch_up(&self, sql: &mut impl Sql) -> Result<(), BoxError> {
        let (table, column) = (self.table, self.column);
        if sql.dialect() != Dialect::Postgres
            || sql.execute(FIND_TABLE, &[Value::Text(table)]).await? == 0
            || sql.execute(self.find_behind, &[]).await? == 0
        {
            return Ok(());
        }
        if sql.execute(self.advance, &[]).await? == 0 && sql.execute(self.find_behind, &[]).await? > 0 {
            return Err(format!(
                "the sequence of {table} is behind its rows, as after a logical copy, so new messages would overtake them. As the table's \
                 owner, run: select setval(pg_get_serial_sequence('{table}', '{column}'), max({column})) from {table}"
            )
            .into());
        }
        tracing::info!(%table, "advanced a sequence that was behind its table, as after a logical copy");
        Ok(())
    }
}

/// Fails while one of these tables, whose names are separated by spaces, is being filled. Ignores those that
/// do not exist.
pub(crate) async fn refuse_unfinished_copy(sql: &mut impl Sql, tables: &str) -> Result<(), BoxError> {
    if sql.dialect() != Dialect::Postgres {
        return Ok(());
    }
    let tables = [Value::Text(tables)];
    if sql.execute(FIND_SUBSCRIBED, &tables).await? > 0 {
        return Err("a logical subscription still fills the tables of messages: let it catch up, and then disable or drop it".into());
    }
    if sql.execute(FIND_KEYLESS, &tables).await? > 0 {
        return Err(
            "a table of messages has no primary key, as during pg_restore: let the restore finish".into(),
        );
    }
    Ok(())
}
