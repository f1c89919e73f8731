//! The interface between the service of a store and its cells, which are in a table or in a database.

use std::collections::BTreeMap;

use tonic::Status;
use unanimo_core::TransactionId;
use unanimo_participant::Enlistment;

use super::steps::cells_read;
use super::{Cells, encode_steps};
use crate::wire::{Cell, Effect, Step};

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The storage of a store's cells, as its service uses it.
pub(super) trait Backend: Clone + Send + Sync + 'static {
    /// Executes steps of an interactive transaction, and returns the cells that they read.
    fn join(
        &self,
        enlistment: &Enlistment,
        steps: Vec<Step>,
    ) -> impl Future<Output = Result<Vec<Cell>, Status>> + Send;

    /// The next page of cells, starting after the cell named `after`.
    fn list_cells(&self, after: &str) -> impl Future<Output = Result<Vec<Cell>, BoxError>> + Send;

    /// The next page of effects (the steps that each committed transaction applied), starting after
    /// transaction `after`.
    fn list_effects(
        &self,
        after: Option<TransactionId>,
    ) -> impl Future<Output = Result<Vec<Effect>, BoxError>> + Send;

    /// The number of transactions that keep locks until their decision.
    fn count_holding(&self) -> impl Future<Output = Result<u64, BoxError>> + Send;
}

impl Backend for Cells {
    async fn join(&self, enlistment: &Enlistment, steps: Vec<Step>) -> Result<Vec<Cell>, Status> {
        let operation = encode_steps(steps.clone());
        enlistment.join(operation.into()).await?;
        let mut cells = BTreeMap::new();
        for step in &steps {
            let cell = self.seen_by(enlistment.transaction(), &step.cell);
            let cell = cell.map_err(|error| Status::internal(error.to_string()))?;
            cells.insert(step.cell.clone(), cell);
        }
        Ok(cells_read(&cells, &steps))
    }

    async fn list_cells(&self, after: &str) -> Result<Vec<Cell>, BoxError> {
        Ok(self.cells(after)?)
    }

    async fn list_effects(&self, after: Option<TransactionId>) -> Result<Vec<Effect>, BoxError> {
        Ok(self.effects(after)?)
    }

    async fn count_holding(&self) -> Result<u64, BoxError> {
        Ok(self.holding() as u64)
    }
}
