//! The resource manager of a store that keeps its cells in its data folder. It supports reads, appends and
//! lock queues, so that checkers can observe its isolation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use thiserror::Error;
use tokio::sync::Notify;
use tokio::time::Instant;
use unanimo_core::participant::must_apply;
use unanimo_core::{Reason, TransactionId};
use unanimo_participant::{Durable, Preparation, ResourceError, ResourceManager};
use unanimo_table::{Batch, Checkpointer, Table, TableError};

use super::locks::Locks;
use super::run::Run;
use super::steps::{apply_step, required_locks};
use crate::wire::{Cell, Effect, Step, Steps, step};

/// Timeout for each lock: a few times the duration of a transaction.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// Lock timeout of a transaction that waits for an older one. Every deadlock contains such a transaction, so
/// this shorter timeout breaks the deadlock before the other transactions time out.
const LOCK_TIMEOUT_OF_YOUNGER: Duration = Duration::from_millis(200);
/// The reason in a No vote after a lock timeout.
pub(crate) const LOCKED: &str = "a cell is locked by another transaction";

/// Whether a reason or an error reports a lock conflict: a store's own, or a deadlock that the leader has found.
pub(crate) fn is_lock_conflict(text: &str) -> bool {
    text.contains(LOCKED) || text.contains("busy: deadlock")
}
/// Entries in one page of a listing.
const PAGE: usize = 500;
/// Key prefixes of cells and effects in the table.
const CELL: u8 = b'c';
const EFFECT: u8 = b'e';
/// Key prefix of the time at which a prepared branch received its decision: eight bytes of Unix milliseconds.
pub(crate) const DECISION_TIME: u8 = b'h';

/// The resource manager of one participant. A clone is another handle.
#[derive(Clone)]
pub struct Cells {
    table: Arc<dyn Table>,
    checkpointer: Checkpointer,
    state: Arc<Mutex<CellsState>>,
    released: Arc<Notify>,
}

#[derive(Default)]
struct CellsState {
    locks: Locks,
    /// Uncommitted writes of each transaction, by cell.
    written: BTreeMap<TransactionId, BTreeMap<String, Cell>>,
}

/// Why the cells cannot be read or written.
#[derive(Debug, Error)]
pub enum CellsError {
    /// The table failed. The last change may or may not be on disk.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The table has an entry that no version of the store writes.
    #[error("the cells are damaged: {0}")]
    Damaged(String),
}

impl From<CellsError> for ResourceError {
    fn from(error: CellsError) -> Self {
        Self::failed(error)
    }
}

impl Cells {
    /// Opens the cells in this table, with the table's checkpointer.
    pub fn new(table: Arc<dyn Table>, checkpointer: Checkpointer) -> Self {
        Self {
            table,
            checkpointer,
            state: Arc::default(),
            released: Arc::default(),
        }
    }

    /// Reads a cell, including the transaction's uncommitted writes. The transaction has to hold a lock on
    /// the cell.
    pub fn seen_by(&self, transaction: TransactionId, name: &str) -> Result<Cell, CellsError> {
        let state = self.lock();
        let own = state.written.get(&transaction).and_then(|cells| cells.get(name));
        match own {
            Some(cell) => Ok(cell.clone()),
            None => self.cell(name),
        }
    }

    /// The number of transactions with locks.
    pub fn holding(&self) -> usize {
        self.lock().locks.holding()
    }

    /// The next page of cells, starting after the cell named `after`.
    pub fn cells(&self, after: &str) -> Result<Vec<Cell>, CellsError> {
        let from = match after {
            "" => vec![CELL],
            after => [&cell_key(after)[..], &[0]].concat(),
        };
        let page = self.table.scan(&from, Some(&[CELL + 1]), PAGE)?;
        page.into_iter().map(|(_, value)| decode(&value)).collect()
    }

    /// The next page of effects (the steps that each committed transaction applied), starting after
    /// transaction `after`.
    pub fn effects(&self, after: Option<TransactionId>) -> Result<Vec<Effect>, CellsError> {
        let from = after.map_or_else(|| vec![EFFECT], |after| [&effect_key(after)[..], &[0]].concat());
        let page = self.table.scan(&from, Some(&[EFFECT + 1]), PAGE)?;
        page.into_iter().map(|(_, value)| decode(&value)).collect()
    }

    fn cell(&self, name: &str) -> Result<Cell, CellsError> {
        match self.table.get(&cell_key(name))? {
            Some(value) => decode(&value),
            None => Ok(Cell {
                name: name.to_owned(),
                ..Cell::default()
            }),
        }
    }

    /// Acquires locks in the order of cell names, with a timeout for each. Keeps the acquired locks while it
    /// waits for the next, because an audit would never find all cells free simultaneously.
    async fn take_locks(&self, transaction: TransactionId, steps: &[Step]) -> bool {
        let _guard = LockQueueGuard(self, transaction);
        for (cell, mode) in required_locks(steps) {
            let began = Instant::now();
            loop {
                let released = self.released.notified();
                let timeout = {
                    let mut state = self.lock();
                    if state.locks.take_or_wait(transaction, &cell, mode) {
                        break;
                    }
                    match state.locks.waits_for_older(transaction, &cell) {
                        true => LOCK_TIMEOUT_OF_YOUNGER,
                        false => LOCK_TIMEOUT,
                    }
                };
                if tokio::time::timeout_at(began + timeout, released).await.is_err() {
                    return false;
                }
            }
        }
        true
    }

    /// Executes steps, and buffers the changes as the transaction's uncommitted writes.
    fn execute_steps(
        &self,
        transaction: TransactionId,
        steps: &[Step],
    ) -> Result<Result<(), Reason>, CellsError> {
        for step in steps {
            let cell = match apply_step(self.seen_by(transaction, &step.cell)?, step) {
                Ok(Some(cell)) => cell,
                Ok(None) => continue,
                Err(reason) => return Ok(Err(reason)),
            };
            let mut state = self.lock();
            state
                .written
                .entry(transaction)
                .or_default()
                .insert(step.cell.clone(), cell);
        }
        Ok(Ok(()))
    }

    async fn promise(
        &self,
        transaction: TransactionId,
        earlier_steps: Vec<Step>,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let mut run = match Run::begin(transaction, &operation) {
            Ok(run) => run,
            Err(reason) => return Ok(Preparation::NoWith(reason)),
        };
        if !self.take_locks(transaction, &run.steps).await {
            return Ok(Preparation::NoWith(Reason::busy(LOCKED)));
        }
        if let Err(reason) = self.execute_steps(transaction, &run.steps)? {
            return Ok(Preparation::NoWith(run.explain(reason)));
        }
        run.steps = [earlier_steps, run.steps].concat();
        let redo = run.record().into();
        Ok(match run.output() {
            Some(result) => Preparation::YesWith { redo, result },
            None => Preparation::Yes { redo },
        })
    }

    fn apply(
        &self,
        transaction: TransactionId,
        Steps { steps, result, .. }: Steps,
    ) -> Result<(), CellsError> {
        let key = effect_key(transaction);
        // Commits are serialised, because each adds to the current value.
        let _state = self.lock();
        let known = self.table.get(&key)?;
        if must_apply(known.is_some()) {
            let mut cells: BTreeMap<String, Cell> = BTreeMap::new();
            for step in &steps {
                let cell = match cells.remove(&step.cell) {
                    Some(cell) => cell,
                    None => self.cell(&step.cell)?,
                };
                cells.insert(step.cell.clone(), apply_unchecked(cell, step));
            }
            let effect = Effect {
                transaction: transaction.to_string(),
                steps,
                times: 1 + u32::from(known.is_some()),
                result,
            };
            let mut batch = Batch::new();
            for (name, cell) in cells {
                batch.put(cell_key(&name), cell.encode_to_vec());
            }
            batch.put(key, effect.encode_to_vec());
            batch.put(decision_time_key(transaction), unix_ms().to_be_bytes());
            self.table.apply(batch)?;
        }
        Ok(())
    }

    fn release_locks(&self, transaction: TransactionId) {
        let mut state = self.lock();
        state.written.remove(&transaction);
        state.locks.release(transaction);
        drop(state);
        self.released.notify_waiters();
    }

    fn lock(&self) -> MutexGuard<'_, CellsState> {
        self.state.lock()
    }
}

/// Applies a step of a prepared branch to a cell, without checking it again.
fn apply_unchecked(mut cell: Cell, step: &Step) -> Cell {
    match &step.action {
        Some(step::Action::Add(add)) => cell.number = cell.number.wrapping_add(add.delta),
        Some(step::Action::Append(value)) => cell.list.push(*value),
        Some(step::Action::Read(_)) | None => {}
    }
    cell
}

/// Drop guard: removes a transaction from all lock queues, even if its call is cancelled.
struct LockQueueGuard<'a>(&'a Cells, TransactionId);

impl Drop for LockQueueGuard<'_> {
    fn drop(&mut self) {
        let Self(cells, transaction) = self;
        cells.lock().locks.leave_queues(*transaction);
        cells.released.notify_waiters();
    }
}

fn cell_key(name: &str) -> Vec<u8> {
    [&[CELL], name.as_bytes()].concat()
}

fn effect_key(transaction: TransactionId) -> Vec<u8> {
    [&[EFFECT], &transaction.as_u128().to_be_bytes()[..]].concat()
}

fn decision_time_key(transaction: TransactionId) -> Vec<u8> {
    [&[DECISION_TIME], &transaction.as_u128().to_be_bytes()[..]].concat()
}

fn unix_ms() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn decode<M: prost::Message + Default>(value: &[u8]) -> Result<M, CellsError> {
    M::decode(value).map_err(|error| CellsError::Damaged(error.to_string()))
}

fn decode_redo(redo: &[u8]) -> Result<Vec<Step>, CellsError> {
    Ok(decode::<Steps>(redo)?.steps)
}

impl ResourceManager for Cells {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let preparation = self.promise(transaction, Vec::new(), operation).await?;
        if let Preparation::NoWith(_) = preparation {
            // The participant does not call `abort` after this No, so the acquired locks would leak.
            self.release_locks(transaction);
        }
        Ok(preparation)
    }

    async fn extend(
        &self,
        transaction: TransactionId,
        redo: Bytes,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.promise(transaction, decode_redo(&redo)?, operation).await
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.apply(transaction, decode(&redo)?)?;
        // The locks are released after the sync: otherwise the next prepare could rely on a change that a
        // crash undoes.
        self.checkpointer.wait_durable().await.map_err(CellsError::from)?;
        self.release_locks(transaction);
        Ok(Durable::Already)
    }

    async fn abort(&self, transaction: TransactionId, promised: Option<Bytes>) -> Result<(), ResourceError> {
        let key = decision_time_key(transaction);
        if promised.is_some() && self.table.get(&key).map_err(CellsError::from)?.is_none() {
            // The decision time is only evidence for the checkers, so it is not synced, and a crash may lose
            // it.
            let mut batch = Batch::new();
            batch.put(key, unix_ms().to_be_bytes());
            self.table.apply(batch).map_err(CellsError::from)?;
        }
        self.release_locks(transaction);
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        let steps = decode_redo(&redo)?;
        if self
            .table
            .get(&effect_key(transaction))
            .map_err(CellsError::from)?
            .is_some()
        {
            return Ok(());
        }
        // Does not check the balance again, because a Yes vote cannot be revoked.
        let mut state = self.lock();
        for (cell, mode) in required_locks(&steps) {
            state.locks.hold(transaction, &cell, mode);
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "cells_tests.rs"]
mod tests;
