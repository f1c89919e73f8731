//! A ring of daily tables for deduplication marks.
//!
//! Old marks are deleted by truncating the table of a day, which needs no scan, and does not block the marks
//! of recent messages. On MariaDB the partitions of a single table would share a lock. The set of tables is
//! fixed, so a late clean-up does no harm.

use std::sync::LazyLock;

use unanimo_sql::{BoxError, Dialect, FORCE_SYNCHRONOUS_COMMIT, Sql, Value};

use super::mark::{Mark, PERIOD};

/// Number of tables: one for each day of `in_use` with the longest window, plus some spare days in which the
/// oldest table is truncated.
pub(super) const TABLES: i64 = 40;

/// The initial count of an alias, which duplicates do not raise to zero.
const ALIAS: i32 = -1_000_000_000;

/// The statements for the table of a day.
pub(super) struct DayTable {
    pub(super) name: String,
    /// Inserts the mark. Changes one row if the message is new. On PostgreSQL its conflict target makes it
    /// fail without the primary key, which `pg_restore` adds after the rows: every message would count as
    /// new.
    insert: String,
    /// As `insert`, for an alias and its mark, each with the consumer. An alias has a negative count of
    /// deliveries, which tells it from the mark of a bare UUID.
    insert_with_alias: String,
    /// Counts a duplicate in the row of a bare UUID, unless that is an alias. Such a row is the mark of this
    /// UUID for all sources.
    count_bare: String,
    /// Counts a duplicate in the mark's row. None if `insert` does so.
    count: Option<String>,
    /// Returns a row if the table has a mark.
    pub(super) find: String,
    /// Returns a row if the table is not empty.
    pub(super) find_any: String,
    pub(super) truncate: String,
}

static POSTGRES: LazyLock<Vec<DayTable>> = LazyLock::new(|| create(Dialect::Postgres));
static MARIADB: LazyLock<Vec<DayTable>> = LazyLock::new(|| create(Dialect::MariaDb));

pub(super) fn all(dialect: Dialect) -> &'static [DayTable] {
    match dialect {
        Dialect::Postgres => &POSTGRES,
        Dialect::MariaDb => &MARIADB,
    }
}

/// The tables with a consumer's marks and dead letters, separated by spaces.
pub(crate) fn table_names() -> String {
    let days = all(Dialect::Postgres).iter().map(|table| table.name.as_str());
    let names: Vec<&str> = days
        .chain(["unanimo_blocked_keys", "unanimo_dead_letters"])
        .collect();
    names.join(" ")
}

pub(super) fn of_day(dialect: Dialect, day: i64) -> &'static DayTable {
    &all(dialect)[index(day)]
}

/// The tables of these days, without duplicates.
pub(super) fn of_days(dialect: Dialect, days: &[i64]) -> impl Iterator<Item = &'static DayTable> {
    let mut indexes: Vec<usize> = Vec::with_capacity(days.len());
    for index in days.iter().map(|day| index(*day)) {
        if !indexes.contains(&index) {
            indexes.push(index);
        }
    }
    indexes.into_iter().map(move |index| &all(dialect)[index])
}

/// The tables whose marks have expired today, for a window of this many days.
pub(super) fn expired(dialect: Dialect, today: i64, window: i64) -> impl Iterator<Item = &'static DayTable> {
    let used: Vec<usize> = in_use(today, window).map(index).collect();
    let all = all(dialect).iter().enumerate();
    all.filter(move |(index, _)| !used.contains(index))
        .map(|(_, table)| table)
}

/// The days whose marks are needed. Each end has two days of margin: one for clock skew, and one because an
/// id dated within a day of today is marked only in the table of its date.
fn in_use(today: i64, window: i64) -> impl Iterator<Item = i64> {
    today - window - 2..=today + PERIOD + 2
}

/// The index of the table that a day uses.
fn index(day: i64) -> usize {
    // The conversion cannot fail, because the remainder is below the number of tables.
    usize::try_from(day.rem_euclid(TABLES)).unwrap_or_default()
}

fn create(dialect: Dialect) -> Vec<DayTable> {
    (0..TABLES).map(|number| DayTable::new(dialect, number)).collect()
}

impl DayTable {
    /// Inserts a mark, and returns whether this table lacked it.
    pub(super) async fn add(
        &'static self,
        sql: &mut impl Sql,
        consumer: &str,
        mark: &Mark,
    ) -> Result<bool, BoxError> {
        let key = [Value::Text(consumer), Value::Text(mark.id())];
        let is_new = match mark.alias() {
            None => sql.execute(&self.insert, &key).await? == 1,
            Some(alias) => {
                let values = [key[0], Value::Text(alias), key[0], key[1]];
                match sql.execute(&self.insert_with_alias, &values).await? {
                    2 => true,
                    // Only the bare UUID existed. PostgreSQL counts an existing row as none, and MariaDB as
                    // two.
                    1 | 3 => sql.execute(&self.count_bare, &values[..2]).await? == 0,
                    _ => false,
                }
            }
        };
        // The mark of the first delivery may be visible before it is durable. Because of this write, the
        // commit of the current transaction returns only when that mark is durable, too.
        if !is_new && let Some(count) = &self.count {
            sql.execute(count, &key).await?;
        }
        Ok(is_new)
    }

    fn new(dialect: Dialect, number: i64) -> Self {
        let name = format!("unanimo_inbox_{number:02}");
        let insert = format!("insert into {name} (consumer, message)");
        let (insert, count) = match dialect {
            Dialect::Postgres => (
                format!(
                    "{insert} select $1, $2 where {FORCE_SYNCHRONOUS_COMMIT} is not null on conflict (consumer, message) do nothing"
                ),
                Some(format!(
                    "update {name} set deliveries = deliveries + 1 where consumer = $1 and message = $2"
                )),
            ),
            // MariaDB reports two changed rows if the mark existed. `INSERT IGNORE` would hide errors.
            Dialect::MariaDb => (
                format!("{insert} values (?, ?) on duplicate key update deliveries = deliveries + 1"),
                None,
            ),
        };
        let insert_two = format!("insert into {name} (consumer, message, deliveries)");
        let count_bare = format!("update {name} set deliveries = deliveries + 1 where deliveries > 0");
        let (insert_with_alias, key) = match dialect {
            Dialect::Postgres => (
                format!(
                    "{insert_two} select * from (values ($1::text, $2::text, {ALIAS}), ($3::text, $4::text, 1)) marks \
                     where {FORCE_SYNCHRONOUS_COMMIT} is not null on conflict (consumer, message) do nothing"
                ),
                "consumer = $1 and message = $2",
            ),
            Dialect::MariaDb => (
                format!(
                    "{insert_two} values (?, ?, {ALIAS}), (?, ?, 1) on duplicate key update deliveries = deliveries + 1"
                ),
                "consumer = ? and message = ?",
            ),
        };
        Self {
            insert,
            insert_with_alias,
            count_bare: format!("{count_bare} and {key}"),
            count,
            find: format!("select 1 from {name} where {key}"),
            find_any: format!("select 1 from {name} limit 1"),
            truncate: format!("truncate table {name}"),
            name,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inbox::{DEFAULT_WINDOW, MAX_WINDOW};

    /// Whether the second delivery finds a mark of the first one, in a table that was not truncated between
    /// the two.
    fn is_detected(marks: [&Mark; 2], first: (i64, i64), second: (i64, i64), window: i64) -> bool {
        let indexes = |mark: &Mark, today| mark.days(today).into_iter().map(index).collect::<Vec<_>>();
        let (before, after) = (indexes(marks[0], first.1), indexes(marks[1], second.1));
        let is_kept = |index: &usize| {
            (first.0..=second.0).all(|today| in_use(today, window).any(|day| self::index(day) == *index))
        };
        before.iter().any(|index| after.contains(index) && is_kept(index))
    }

    #[test]
    fn a_duplicate_within_the_window_is_detected_for_any_message_time() {
        for window in [1, DEFAULT_WINDOW, MAX_WINDOW] {
            for first in 2 * PERIOD..4 * PERIOD {
                for second in first..=first + window {
                    for made in first - 30..first + 30 {
                        let mark = Mark::of_day(made, true);
                        let [stamped, restamped] = [made, second].map(|day| Mark::of_day(day, false));
                        // The service's clocks may differ by a day from each other and from the database's.
                        for (early, late) in [(0, 0), (0, 1), (1, 0), (-1, 0), (0, -1)] {
                            let (one, other) = ((first, first + early), (second, second + late));
                            assert!(
                                is_detected([&mark; 2], one, other, window)
                                    && is_detected([&stamped, &restamped], one, other, window),
                                "window {window}, made {made}, delivered {one:?} {other:?}"
                            );
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn some_tables_expire_each_day() {
        for today in 0..TABLES {
            let expired = expired(Dialect::Postgres, today, MAX_WINDOW).count();
            assert!(expired >= 3, "{expired}");
        }
        assert_eq!(of_days(Dialect::Postgres, &[3, 3 + TABLES, 4]).count(), 2);
    }
}
