//! Cells in MariaDB, in XA transactions. `mariadb.sql` has the tables.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tonic::Status;
use unanimo_core::{Reason, TransactionId};
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{self, Conn, Params, Row};
use unanimo_mariadb::{ConnectError, MariaDb, MariaDbOptions, Sql, Vote, Xa};
use unanimo_participant::{Enlistment, ParticipantOptions};

use super::{PAGE, effects_of, list_from_text, list_to_text};
use crate::store::LOCKED;
use crate::store::backend::{Backend, BoxError};
use crate::store::run::Run;
use crate::store::steps::{apply_all, cells_read, required_locks};
use crate::wire::{Cell, Effect, Step};

/// Error codes of lock conflicts: a lock timeout, a deadlock, and a row that has changed since it was read.
const LOCK_CONFLICTS: [u16; 3] = [1205, 1213, 1020];

#[derive(Clone)]
pub(in crate::store) struct MariaDbCells {
    pub(in crate::store) xa: Xa,
    tables: Tables,
}

/// Reads the tables outside any transaction.
#[derive(Clone)]
pub(super) struct Tables {
    url: String,
}

impl MariaDbCells {
    pub(in crate::store) async fn connect(
        url: &str,
        participant: &ParticipantOptions,
    ) -> Result<Self, ConnectError> {
        let mut options = MariaDbOptions::new(url, participant);
        options.sweep_pause = Duration::from_secs(1);
        let xa = MariaDb::connect_with(options).await?.xa().await?;
        Ok(Self {
            xa: xa.operation_bytes(run),
            tables: Tables::new(url),
        })
    }
}

impl Tables {
    pub(super) fn new(url: &str) -> Self {
        let url = url.to_owned();
        Self { url }
    }

    /// Runs a query. Opens a new connection each time, because the server may have been restarted.
    pub(super) async fn rows(
        &self,
        query: &str,
        parameters: impl Into<Params> + Send,
    ) -> Result<Vec<Row>, BoxError> {
        let mut connection = Conn::from_url(&self.url).await?;
        let rows = connection.exec(query, parameters.into()).await?;
        connection.disconnect().await?;
        Ok(rows)
    }

    pub(super) async fn list_cells(&self, after: &str) -> Result<Vec<Cell>, BoxError> {
        let page = format!("select name, number, list from cells where name > ? order by name limit {PAGE}");
        self.rows(&page, (after,)).await?.into_iter().map(cell).collect()
    }

    pub(super) async fn list_effects(&self, after: Option<TransactionId>) -> Result<Vec<Effect>, BoxError> {
        let page = format!(
            "select effects.transaction, steps from effects join (select distinct transaction from effects \
             where transaction > ? order by transaction limit {PAGE}) as page on page.transaction = effects.transaction \
             order by effects.transaction, number"
        );
        let after = after.map(|after| after.to_string()).unwrap_or_default();
        let rows = self.rows(&page, (after,)).await?;
        let row = |row| Ok::<(String, Vec<u8>), BoxError>(mysql_async::from_row_opt(row)?);
        effects_of(rows.into_iter().map(row).collect::<Result<Vec<_>, _>>()?)
    }
}

impl Backend for MariaDbCells {
    async fn join(&self, enlistment: &Enlistment, steps: Vec<Step>) -> Result<Vec<Cell>, Status> {
        let joined = self.xa.join(enlistment, async move |mut sql: Sql| {
            execute_steps(&mut sql, &Run::joined(steps)).await
        });
        Ok(joined.await?)
    }

    async fn list_cells(&self, after: &str) -> Result<Vec<Cell>, BoxError> {
        self.tables.list_cells(after).await
    }

    async fn list_effects(&self, after: Option<TransactionId>) -> Result<Vec<Effect>, BoxError> {
        self.tables.list_effects(after).await
    }

    async fn count_holding(&self) -> Result<u64, BoxError> {
        let mut connection = Conn::from_url(&self.tables.url).await?;
        let prepared: Vec<Row> = connection.query("xa recover").await?;
        connection.disconnect().await?;
        Ok(prepared.len() as u64)
    }
}

async fn run(mut sql: Sql, operation: Bytes) -> Result<Vote, BoxError> {
    match Run::begin(sql.transaction(), &operation) {
        Ok(run) => run.vote(execute_steps(&mut sql, &run).await),
        Err(reason) => Ok(reason.into()),
    }
}

/// Executes steps, and returns the cells that they read. After an error the branch votes No.
async fn execute_steps(sql: &mut Sql, run: &Run) -> Result<Vec<Cell>, BoxError> {
    let steps = &run.steps;
    let mut cells = lock(sql, steps).await.map_err(refusal)?;
    for name in apply_all(&mut cells, steps)? {
        let Cell { number, list, .. } = &cells[&name];
        let update = "update cells set number = ?, list = ? where name = ?";
        sql.exec_drop(update, (number, list_to_text(list), &name)).await?;
    }
    let insert = "insert into effects (transaction, steps) values (?, ?)";
    let transaction = sql.transaction().to_string();
    sql.exec_drop(insert, (transaction, run.record())).await?;
    Ok(cells_read(&cells, steps))
}

/// Locks the cells of these steps, and reads them.
async fn lock(sql: &mut Sql, steps: &[Step]) -> Result<BTreeMap<String, Cell>, BoxError> {
    let names: Vec<String> = required_locks(steps).into_iter().map(|(name, _)| name).collect();
    let list = |value: &str| vec![value; names.len()].join(", ");
    let lock = format!(
        "update cells set locked = locked + 1 where name in ({})",
        list("?")
    );
    sql.exec_drop(lock.as_str(), names.clone()).await?;
    if sql.affected_rows() < names.len() as u64 {
        let insert = format!("insert ignore into cells (name) values {}", list("(?)"));
        sql.exec_drop(insert, names.clone()).await?;
        sql.exec_drop(lock, names.clone()).await?;
    }
    let read = format!(
        "select name, number, list from cells where name in ({})",
        list("?")
    );
    let rows: Vec<Row> = sql.exec(read, names).await?;
    let cells = rows
        .into_iter()
        .map(|row| cell(row).map(|cell| (cell.name.clone(), cell)));
    cells.collect()
}

pub(super) fn cell(row: Row) -> Result<Cell, BoxError> {
    let (name, number, list): (String, i64, String) = mysql_async::from_row_opt(row)?;
    Ok(Cell {
        name,
        number,
        list: list_from_text(&list)?,
    })
}

/// Maps a lock conflict to `LOCKED`, the reason with which every kind of store votes No on a conflict.
pub(super) fn refusal(error: BoxError) -> BoxError {
    match error.downcast_ref::<mysql_async::Error>() {
        Some(mysql_async::Error::Server(refused)) if LOCK_CONFLICTS.contains(&refused.code) => {
            Reason::busy(format!("{LOCKED} ({})", refused.code)).into()
        }
        _ => error,
    }
}
