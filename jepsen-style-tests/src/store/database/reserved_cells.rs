//! Cells that are protected by reservations instead of row locks, for a store on MariaDB without a data
//! folder.
//!
//! Preparing a branch commits a local database transaction, which releases its row locks. So each reserved
//! row stores the id of its global transaction until the decision.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;
use tonic::Status;
use unanimo_core::{Reason, TransactionId};
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{self, Row};
use unanimo_mariadb::{ConnectError, MariaDb, MariaDbOptions, Reservation, Reservations, Sql, Vote};
use unanimo_participant::{Enlistment, ParticipantOptions};

use super::mariadb::{Tables, cell, refusal};
use crate::store::backend::{Backend, BoxError};
use crate::store::run::Run;
use crate::store::steps::{apply_all, cells_read, required_locks};
use crate::store::{LOCKED, encode_steps};
use crate::wire::{Cell, Effect, Step, Steps};

/// Cells in MariaDB that transactions reserve. `mariadb.sql` has the tables.
#[derive(Clone)]
pub(in crate::store) struct ReservedCells {
    pub(in crate::store) reservations: Reservations<Rows>,
    tables: Tables,
}

/// The callbacks with which `unanimo_mariadb` reserves rows, and confirms or cancels a reservation.
pub(in crate::store) struct Rows;

impl ReservedCells {
    pub(in crate::store) async fn connect(
        url: &str,
        participant: &ParticipantOptions,
    ) -> Result<Self, ConnectError> {
        let mut options = MariaDbOptions::new(url, participant);
        options.sweep_pause = Duration::from_secs(1);
        let server = MariaDb::connect_with(options).await?;
        Ok(Self {
            reservations: server.reservation(Rows),
            tables: Tables::new(url),
        })
    }
}

impl Backend for ReservedCells {
    async fn join(&self, enlistment: &Enlistment, steps: Vec<Step>) -> Result<Vec<Cell>, Status> {
        let operation = encode_steps(steps.clone());
        enlistment.join(operation.into()).await?;
        let internal = |error: BoxError| Status::internal(error.to_string());
        // Reading outside the transaction is safe, because no transaction changes reserved cells before the
        // decision.
        let names = names(&steps);
        let rows = self.tables.rows(&select(&names), names.clone()).await;
        let mut cells = by_name(rows.map_err(internal)?).map_err(internal)?;
        for name in names {
            // The query misses the row of a new cell, because its insert is not committed yet.
            cells.entry(name.clone()).or_insert(Cell {
                name,
                ..Cell::default()
            });
        }
        apply_all(&mut cells, &steps).map_err(|error| internal(error.into()))?;
        Ok(cells_read(&cells, &steps))
    }

    async fn list_cells(&self, after: &str) -> Result<Vec<Cell>, BoxError> {
        self.tables.list_cells(after).await
    }

    async fn list_effects(&self, after: Option<TransactionId>) -> Result<Vec<Effect>, BoxError> {
        self.tables.list_effects(after).await
    }

    async fn count_holding(&self) -> Result<u64, BoxError> {
        // Also counts the holders in `cells`, to detect a reservation that the library has dropped without
        // `confirm` or `cancel`.
        let waiting = "select count(*) from (select transaction from unanimo_promises where waiting_since is not null \
                       union select holder from cells where holder is not null) holding";
        let rows = self.tables.rows(waiting, ()).await?;
        let row = rows.into_iter().next().ok_or("the server returned no count")?;
        let (count,): (u64,) = mysql_async::from_row_opt(row)?;
        Ok(count)
    }
}

impl Reservation for Rows {
    /// Encoded steps.
    type Operation = Vec<u8>;

    fn read(operation: &[u8]) -> Result<Vec<u8>, BoxError> {
        Ok(operation.to_vec())
    }

    async fn reserve(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<Vote, BoxError> {
        let run = match Run::repeatable(sql.transaction(), operation) {
            Ok(run) => run,
            Err(reason) => return Ok(reason.into()),
        };
        let taken = take(sql, &run.steps).await.map_err(refusal);
        // Only checks that the steps are possible: `confirm` applies them.
        run.vote(taken.and_then(|mut cells| Ok(apply_all(&mut cells, &run.steps)?)))
    }

    async fn confirm(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<(), BoxError> {
        let run = Run::repeatable(sql.transaction(), operation)?;
        let names = names(&run.steps);
        let mut cells = by_name(sql.exec(select(&names), names).await?)?;
        for name in apply_all(&mut cells, &run.steps)? {
            let Cell { number, list, .. } = &cells[&name];
            let update = "update cells set number = ?, list = ? where name = ?";
            sql.exec_drop(update, (number, super::list_to_text(list), &name))
                .await?;
        }
        let transaction = sql.transaction().to_string();
        let insert = "insert into effects (transaction, steps) values (?, ?)";
        sql.exec_drop(insert, (transaction, run.record())).await?;
        free(sql, &run.steps).await
    }

    async fn cancel(&self, sql: &mut Sql, operation: &Vec<u8>) -> Result<(), BoxError> {
        free(sql, &Steps::decode(operation.as_slice())?.steps).await
    }
}

/// Reserves the rows of these steps for the transaction, and reads them. Fails if another transaction has
/// reserved any of them.
async fn take(sql: &mut Sql, steps: &[Step]) -> Result<BTreeMap<String, Cell>, BoxError> {
    let names = names(steps);
    let wanted = names.len() as u64;
    let take = format!(
        "update cells set holder = ? where holder is null and name in ({})",
        placeholders(&names, "?")
    );
    let mut values = vec![sql.transaction().to_string()];
    values.extend(names.iter().cloned());
    sql.exec_drop(take.as_str(), values.clone()).await?;
    let mut taken = sql.affected_rows();
    let known: Vec<Row> = sql.exec(select(&names), names.clone()).await?;
    if (known.len() as u64) < wanted {
        let insert = format!(
            "insert ignore into cells (name) values {}",
            placeholders(&names, "(?)")
        );
        sql.exec_drop(insert, names.clone()).await?;
        sql.exec_drop(take, values).await?;
        taken += sql.affected_rows();
    }
    if taken < wanted {
        return Err(Reason::busy(LOCKED).into());
    }
    by_name(sql.exec(select(&names), names).await?)
}

/// Releases the transaction's reservations on the rows of these steps.
async fn free(sql: &mut Sql, steps: &[Step]) -> Result<(), BoxError> {
    let names = names(steps);
    let free = format!(
        "update cells set holder = null where holder = ? and name in ({})",
        placeholders(&names, "?")
    );
    let mut values = vec![sql.transaction().to_string()];
    values.extend(names);
    Ok(sql.exec_drop(free, values).await?)
}

fn names(steps: &[Step]) -> Vec<String> {
    required_locks(steps).into_iter().map(|(name, _)| name).collect()
}

fn select(names: &[String]) -> String {
    format!(
        "select name, number, list from cells where name in ({})",
        placeholders(names, "?")
    )
}

fn placeholders(names: &[String], placeholder: &str) -> String {
    vec![placeholder; names.len()].join(", ")
}

fn by_name(rows: Vec<Row>) -> Result<BTreeMap<String, Cell>, BoxError> {
    let cells = rows
        .into_iter()
        .map(|row| cell(row).map(|cell| (cell.name.clone(), cell)));
    cells.collect()
}
