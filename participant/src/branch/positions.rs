//! The position and the watermark of the participant's journal, for both a data folder and a shared journal.

use std::sync::Arc;

use unanimo_core::participant::commit_witness;
use unanimo_core::table::Witness;
use unanimo_core::{Position, TransactionId};

use super::dependencies::Dependencies;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::SharedJournalClient;
use crate::storage::Store;

pub(super) struct JournalPositions {
    start: Witness,
    store: Arc<Store>,
    shared: Option<Arc<SharedJournalClient>>,
    lifecycle: Arc<Lifecycle>,
}

impl JournalPositions {
    pub(super) fn new(dependencies: &Dependencies) -> Self {
        Self {
            start: dependencies.start,
            store: Arc::clone(&dependencies.store),
            shared: dependencies.calls.shared().cloned(),
            lifecycle: Arc::clone(&dependencies.lifecycle),
        }
    }

    /// The current generation, and a durable position of the journal.
    pub(super) fn start(&self) -> Witness {
        self.shared
            .as_ref()
            .map_or(self.start, |shared| shared.current_witness())
    }

    /// The witness of an acknowledged Commit (R11).
    pub(super) fn commit_witness(&self) -> Option<Witness> {
        let is_registered = self.lifecycle.is_registered();
        if let Some(shared) = &self.shared {
            return is_registered.then(|| shared.current_witness());
        }
        let durable = Position(self.store.durable().get());
        commit_witness(is_registered, self.start.generation, durable)
    }

    /// The watermark: transactions below it are closed, and may be forgotten.
    pub(super) fn closed_below(&self) -> Option<TransactionId> {
        let shared = self.shared.as_ref().and_then(|shared| shared.closed());
        self.store.closed_below().max(shared)
    }
}
