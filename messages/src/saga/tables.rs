//! The table of sagas, and its statements.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use unanimo_sql::loan::Loan;
use unanimo_sql::schema::SAGAS;
use unanimo_sql::{BoxError, Connection, Dialect, Row, Sql, Statement, Value};

use super::plan::after;
use super::record::{Manifest, Record, Status};

/// The table of sagas, as SQL for a migration. Sagas also need [`consumer_tables`](crate::consumer_tables)
/// and those of the [outbox](crate::Outbox::migration).
pub fn saga_tables(dialect: Dialect) -> String {
    SAGAS.script(dialect)
}

/// Creates or migrates the table of sagas. Several processes may call this concurrently.
///
/// # Errors
///
/// The role may not create tables: run [`saga_tables`] as another role.
pub async fn create_saga_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
    SAGAS.create(sql).await
}

const INSERT_POSTGRES: &str = "insert into unanimo_sagas (saga, id, status, step, since, revision, effects, state, due) \
     values ($1, $2, 'running', $3, $4, 0, $5, $6, $7) on conflict (saga, id) do nothing";

/// A durability barrier for a duplicate insert. The row lock is written to the WAL, so the commit waits until
/// the synchronous standbys have the saga, whose own commit may have been interrupted.
const CONFIRM_POSTGRES: &str = "select from unanimo_sagas where saga = $1 and id = $2 for key share";

/// MariaDB reports two changed rows if the saga existed.
const INSERT_MARIADB: &str = "insert into unanimo_sagas (saga, id, status, step, since, revision, effects, state, due) \
     values (?, ?, 'running', ?, ?, 0, ?, ?, ?) on duplicate key update begun = begun + 1";

/// A query that locks a saga, with the columns that [`read`] expects. PostgreSQL's lock does not conflict
/// with [`CONFIRM_POSTGRES`], so a duplicate `begin` neither blocks a step nor deadlocks with it.
macro_rules! lock {
    ($condition:literal, $wait:literal) => {
        Statement::new(concat!(
            "select id, status, step, since, revision, effects, reason, state from unanimo_sagas where ",
            $condition,
            " for no key update",
            $wait
        ))
    };
}

static LOCK: Statement = lock!("saga = $1 and id = $2", "");

static UPDATE: Statement = Statement::new(
    "update unanimo_sagas set status = $1, step = $2, since = $3, revision = $4, effects = $5, reason = $6, state = $7, due = $8 \
     where saga = $9 and id = $10",
);

static SET_EFFECTS: Statement =
    Statement::new("update unanimo_sagas set effects = $1 where saga = $2 and id = $3");

/// Begins the current step anew.
pub(super) static SET_SINCE: Statement =
    Statement::new("update unanimo_sagas set since = $1 where saga = $2 and id = $3");

/// Raises the revision, which makes earlier commands outdated.
pub(super) static SET_REVISION: Statement =
    Statement::new("update unanimo_sagas set revision = $1 where saga = $2 and id = $3");

/// Sagas that have not ended, and are due. `is true` keeps PostgreSQL from using the index of statuses, with
/// which it would read all running sagas of this name if the name is missing from the planner's statistics.
pub(super) static DUE: Statement = Statement::new(
    "select id from unanimo_sagas where saga = $1 and due <= $2 and (status in ('running', 'compensating')) is true \
     order by due limit $3",
);

/// Locks a saga that is due. Returns no row if another process has woken the saga, or has locked it for a
/// step. That process checks the deadline when the step ends.
pub(super) static LOCK_DUE: Statement = lock!(
    "saga = $1 and id = $2 and due <= $3 and status in ('running', 'compensating')",
    " skip locked"
);

/// Sets when a saga is due again.
pub(super) static SET_DUE: Statement =
    Statement::new("update unanimo_sagas set due = $1 where saga = $2 and id = $3");

/// Deletes by `ctid`, because a delete by key would scan all sagas of this name if the name is missing from
/// the planner's statistics. The condition is repeated because a `ctid` is not unique in a partitioned table,
/// and `is true` keeps the planner from using an index for it.
const FORGET_POSTGRES: &str = "delete from unanimo_sagas where ctid = any(array(\
     select ctid from unanimo_sagas where saga = $1 and due <= $2 and status in ('finished', 'compensated') \
     order by due limit 1000 for update skip locked)) \
     and (saga = $1 and due <= $2 and status in ('finished', 'compensated')) is true";

/// A plain `delete` would wait for the rows of running steps, even if its condition excludes them.
const FORGET_MARIADB: &str = "/*M! set statement sql_safe_updates = 0 for */ delete /*+ set_var(sql_safe_updates = 0) */ s \
     from (select saga, id from unanimo_sagas \
     where saga = ? and due <= ? and status in ('finished', 'compensated') order by due limit 1000 for update skip locked) ended \
     straight_join unanimo_sagas s force index (primary) on s.saga = ended.saga and s.id = ended.id";

/// The condition compares `due - since` with the limit, because `since + limit` would overflow for a large
/// limit.
const APPLY_LIMIT_POSTGRES: &str = "update unanimo_sagas set due = since + $1 where saga = $2 and id = any(array(\
     select id from unanimo_sagas where saga = $2 and status = 'running' and step = $3 and due - since > $4 \
     limit 1000 for no key update skip locked))";

const APPLY_LIMIT_MARIADB: &str = "/*M! set statement sql_safe_updates = 0 for */ update /*+ set_var(sql_safe_updates = 0) */ \
     (select saga, id, since + ? as deadline from unanimo_sagas \
     where saga = ? and status = 'running' and cast(step as binary) = ? and due - since > ? limit 1000 for update skip locked) late \
     straight_join unanimo_sagas s force index (primary) on s.saga = late.saga and s.id = late.id set s.due = late.deadline";

/// A query of sagas `s` and the blocked ordering keys `k` of their commands, with the columns that [`read`]
/// expects, the error and the time of the next attempt.
macro_rules! select {
    ($rest:literal) => {
        Statement::new(concat!(
            "select s.id, s.status, s.step, s.since, s.revision, s.effects, s.reason, s.state, k.error, k.due ",
            $rest
        ))
    };
}

pub(super) static FIND: Statement = select!(
    "from unanimo_sagas s left join unanimo_blocked_keys k on k.consumer = s.saga and k.lane = concat('saga ', s.id) \
     where s.saga = $1 and s.id = $2"
);

/// Lists the sagas with a status, except those that need an operator.
pub(super) static LIST: Statement = select!(
    "from unanimo_sagas s left join unanimo_blocked_keys k on k.consumer = s.saga and k.lane = concat('saga ', s.id) \
     where s.saga = $1 and s.status = $2 and s.id > $3 and (k.due is null or k.due < 9223372036854775807) order by s.id limit $4"
);

/// Lists the sagas that need an operator.
pub(super) static LIST_STOPPED: Statement = select!(
    "from unanimo_blocked_keys k join unanimo_sagas s on s.saga = k.consumer and s.id = substring(k.lane from 6) \
     where k.consumer = $1 and k.lane like 'saga %' and k.due = 9223372036854775807 and s.id > $2 order by s.id limit $3"
);

/// The next saga name, in alphabetical order. The query is a single look-up in the primary key, regardless of
/// the number of sagas.
pub(super) static NEXT_NAME: Statement =
    Statement::new("select saga from unanimo_sagas where saga > $1 order by saga limit 1");

/// The JSON in the column `effects`.
///
/// The manifest is here, and not in a column of its own, so that a process that knows no manifests fails to
/// read the row. It would otherwise call with keys that lack the nonce, and another process would repeat that
/// call with other keys.
#[derive(Deserialize, Serialize)]
#[serde(untagged)]
enum EffectsColumn {
    Plain(Vec<String>),
    WithManifest {
        effects: Vec<String>,
        manifest: Manifest,
    },
}

fn encode_effects(record: &Record) -> Result<String, BoxError> {
    let effects = record.effects.clone();
    let column = match record.manifest.clone() {
        Some(manifest) => EffectsColumn::WithManifest { effects, manifest },
        None => EffectsColumn::Plain(effects),
    };
    Ok(serde_json::to_string(&column)?)
}

/// Adds a saga before its first step. Returns false if there is one with this id.
pub(super) async fn insert(
    sql: &mut impl Sql,
    saga: &str,
    record: &Record,
    due: i64,
) -> Result<bool, BoxError> {
    let statement = match sql.dialect() {
        Dialect::Postgres => INSERT_POSTGRES,
        Dialect::MariaDb => INSERT_MARIADB,
    };
    let effects = encode_effects(record)?;
    let values = [
        Value::Text(saga),
        Value::Text(&record.id),
        Value::Text(&record.step),
        Value::Integer(record.since),
        Value::Text(&effects),
        Value::Bytes(&record.state),
        Value::Integer(due),
    ];
    let is_new = sql.execute(statement, &values).await? == 1;
    if !is_new && sql.dialect() == Dialect::Postgres {
        sql.execute(CONFIRM_POSTGRES, &values[..2]).await?;
    }
    Ok(is_new)
}

/// Deletes some ended sagas whose retention has passed.
pub(super) async fn forget(sql: &mut impl Sql, saga: &str, now: i64) -> Result<(), BoxError> {
    let statement = match sql.dialect() {
        Dialect::Postgres => FORGET_POSTGRES,
        Dialect::MariaDb => FORGET_MARIADB,
    };
    let values = [Value::Text(saga), Value::Integer(now)];
    sql.execute(statement, &values).await?;
    Ok(())
}

/// For up to 1000 sagas at `step` that are due after the step's deadline, moves the due time to that
/// deadline. Returns whether there may be more.
pub(super) async fn apply_limit(
    sql: &mut impl Sql,
    saga: &str,
    step: &str,
    limit: Duration,
) -> Result<bool, BoxError> {
    let statement = match sql.dialect() {
        Dialect::Postgres => APPLY_LIMIT_POSTGRES,
        Dialect::MariaDb => APPLY_LIMIT_MARIADB,
    };
    let limit = Value::Integer(after(0, limit));
    let values = [limit, Value::Text(saga), Value::Text(step), limit];
    Ok(sql.execute(statement, &values).await? == 1000)
}

/// Reads a saga, and locks it until the end of the SQL transaction.
pub(super) async fn lock(
    sql: &mut impl Connection,
    saga: &str,
    id: &str,
) -> Result<Option<Record>, BoxError> {
    let query = LOCK.text(sql.dialect());
    let rows = sql.query(query, &[Value::Text(saga), Value::Text(id)]).await?;
    rows.first().map(read).transpose()
}

/// Stores a saga that is locked.
pub(super) async fn update(
    sql: &mut impl Sql,
    saga: &str,
    record: &Record,
    due: i64,
) -> Result<(), BoxError> {
    let effects = encode_effects(record)?;
    let values = [
        Value::Text(record.status.name()),
        Value::Text(&record.step),
        Value::Integer(record.since),
        Value::Integer(record.revision),
        Value::Text(&effects),
        Value::OptionalText(record.reason.as_deref()),
        Value::Bytes(&record.state),
        Value::Integer(due),
        Value::Text(saga),
        Value::Text(&record.id),
    ];
    // Each update raises the revision, so MariaDB counts the row as changed.
    match sql.execute(UPDATE.text(sql.dialect()), &values).await? {
        0 => Err(
            "the saga's row is missing after its step: a step must not delete it, and must restore the role, the search_path and the \
             current database"
                .into(),
        ),
        _ => Ok(()),
    }
}

/// Stores only the effects of a saga that is locked, and commits.
pub(super) async fn commit_effects(
    loan: Loan<impl Connection>,
    saga: &str,
    record: &Record,
) -> Result<(), BoxError> {
    let effects = encode_effects(record)?;
    let values = [Value::Text(&effects), Value::Text(saga), Value::Text(&record.id)];
    let statement = SET_EFFECTS.text(loan.dialect());
    loan.commit_with(statement, &values).await
}

/// Reads a row that begins with the columns of [`LOCK`].
pub(super) fn read(row: &Row) -> Result<Record, BoxError> {
    let text = |index| row.text(index).unwrap_or_default();
    let status = Status::of_name(&text(1)).ok_or_else(|| {
        format!(
            "the saga {} has the unknown status {:?}: it was written by a later version of unanimo-messages",
            text(0),
            text(1)
        )
    })?;
    let (effects, manifest) = match serde_json::from_str(&text(5)) {
        Ok(EffectsColumn::Plain(effects)) => (effects, None),
        Ok(EffectsColumn::WithManifest { effects, manifest }) => (effects, Some(manifest)),
        Err(_) => {
            let id = text(0);
            let cause = "it was written by a later version of unanimo-messages";
            return Err(format!("the saga {id} has effects in an unknown format: {cause}").into());
        }
    };
    Ok(Record {
        id: text(0),
        status,
        step: text(2),
        since: row.integer(3),
        revision: row.integer(4),
        effects,
        reason: row.text(6),
        state: row.bytes(7).unwrap_or_default(),
        manifest,
    })
}
