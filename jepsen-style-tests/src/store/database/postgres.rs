//! Cells in PostgreSQL. `postgres.sql` has the tables.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tonic::Status;
use unanimo_core::{Reason, TransactionId};
use unanimo_participant::{Enlistment, ParticipantOptions};
use unanimo_postgres::tokio_postgres::types::ToSql;
use unanimo_postgres::tokio_postgres::{self, NoTls, Row};
use unanimo_postgres::{ConnectError, Postgres, PostgresOptions, Sql, Vote};

use super::{OWNER, PAGE, effects_of, list_from_text, list_to_text};
use crate::store::LOCKED;
use crate::store::backend::{Backend, BoxError};
use crate::store::locks::LockMode;
use crate::store::run::Run;
use crate::store::steps::{apply_all, cells_read, required_locks};
use crate::wire::{Cell, Effect, Step};

/// SQLSTATE codes of lock conflicts: a lock timeout, a deadlock, and a serialisation failure.
const LOCK_CONFLICTS: [&str; 3] = ["55P03", "40P01", "40001"];

#[derive(Clone)]
pub(in crate::store) struct PostgresCells {
    pub(in crate::store) postgres: Postgres,
    url: String,
}

impl PostgresCells {
    pub(in crate::store) async fn connect(
        url: &str,
        participant: &ParticipantOptions,
    ) -> Result<Self, ConnectError> {
        let mut options = PostgresOptions::new(url, participant);
        options.role = Some(OWNER.to_owned());
        options.sweep_pause = Duration::from_secs(1);
        let postgres = Postgres::connect_with(options).await?;
        Ok(Self {
            postgres: postgres.operation_bytes(run),
            url: url.to_owned(),
        })
    }

    /// Runs a query outside any transaction. Opens a new connection each time, because the server may have
    /// been restarted.
    async fn rows(&self, query: &str, parameters: &[&(dyn ToSql + Sync)]) -> Result<Vec<Row>, BoxError> {
        let (client, connection) = tokio_postgres::connect(&self.url, NoTls).await?;
        // The connection task ends when the client is dropped, and its errors surface in the client's calls.
        tokio::spawn(connection);
        Ok(client.query(query, parameters).await?)
    }
}

impl Backend for PostgresCells {
    async fn join(&self, enlistment: &Enlistment, steps: Vec<Step>) -> Result<Vec<Cell>, Status> {
        let joined = self.postgres.join(enlistment, async move |sql: &mut Sql| {
            execute_steps(sql, &Run::joined(steps)).await
        });
        Ok(joined.await?)
    }

    async fn list_cells(&self, after: &str) -> Result<Vec<Cell>, BoxError> {
        let page = format!("select name, number, list from cells where name > $1 order by name limit {PAGE}");
        let rows = self.rows(&page, &[&after]).await?;
        rows.iter().map(cell).collect()
    }

    async fn list_effects(&self, after: Option<TransactionId>) -> Result<Vec<Effect>, BoxError> {
        let page = format!(
            "select transaction, steps from effects where transaction in (select distinct transaction from effects \
             where transaction > $1 order by transaction limit {PAGE}) order by transaction, number"
        );
        let after = after.map(|after| after.to_string()).unwrap_or_default();
        let rows = self.rows(&page, &[&after]).await?;
        let row = |row: &Row| Ok::<(String, Vec<u8>), BoxError>((row.try_get(0)?, row.try_get(1)?));
        effects_of(rows.iter().map(row).collect::<Result<Vec<_>, _>>()?)
    }

    async fn count_holding(&self) -> Result<u64, BoxError> {
        let rows = self.rows("select count(*) from pg_prepared_xacts", &[]).await?;
        let count: i64 = rows.first().ok_or("the server returned no count")?.try_get(0)?;
        Ok(count.unsigned_abs())
    }
}

async fn run(sql: &mut Sql, operation: Bytes) -> Result<Vote, BoxError> {
    match Run::begin(sql.transaction(), &operation) {
        Ok(run) => run.vote(execute_steps(sql, &run).await),
        Err(reason) => Ok(reason.into()),
    }
}

/// Executes steps, and returns the cells that they read. After an error the branch votes No.
async fn execute_steps(sql: &Sql, run: &Run) -> Result<Vec<Cell>, BoxError> {
    let steps = &run.steps;
    let mut cells = lock(sql, steps).await.map_err(refusal)?;
    for name in apply_all(&mut cells, steps)? {
        let Cell { number, list, .. } = &cells[&name];
        let update = "update cells set number = $2, list = $3 where name = $1";
        sql.execute(update, &[&name, number, &list_to_text(list)]).await?;
    }
    let insert = "insert into effects (transaction, steps) values ($1, $2)";
    sql.execute(insert, &[&sql.transaction().to_string(), &run.record()])
        .await?;
    Ok(cells_read(&cells, steps))
}

/// Locks the cells of these steps in the order of their names, and reads them.
async fn lock(sql: &Sql, steps: &[Step]) -> Result<BTreeMap<String, Cell>, BoxError> {
    let (names, modes): (Vec<String>, Vec<LockMode>) = required_locks(steps).into_iter().unzip();
    let mode = match modes.contains(&LockMode::Write) {
        true => "update",
        false => "share",
    };
    let lock = format!("select name, number, list from cells where name = any($1) order by name for {mode}");
    let mut rows = sql.query(&lock, &[&names]).await?;
    if rows.len() < names.len() {
        let insert = "insert into cells (name) select unnest($1::text[]) on conflict do nothing";
        sql.execute(insert, &[&names]).await?;
        rows = sql.query(&lock, &[&names]).await?;
    }
    let cells = rows
        .iter()
        .map(|row| cell(row).map(|cell| (cell.name.clone(), cell)));
    cells.collect()
}

fn cell(row: &Row) -> Result<Cell, BoxError> {
    Ok(Cell {
        name: row.try_get(0)?,
        number: row.try_get(1)?,
        list: list_from_text(row.try_get(2)?)?,
    })
}

/// Maps a lock conflict to `LOCKED`, the reason with which every kind of store votes No on a conflict.
fn refusal(error: BoxError) -> BoxError {
    let refused = error.downcast_ref::<tokio_postgres::Error>();
    match refused.and_then(tokio_postgres::Error::code) {
        Some(code) if LOCK_CONFLICTS.contains(&code.code()) => {
            Reason::busy(format!("{LOCKED} ({})", code.code())).into()
        }
        _ => error,
    }
}
