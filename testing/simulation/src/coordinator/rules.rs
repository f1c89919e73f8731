//! Exposes a simulated node's state to the rules of [`unanimo_core::coordinator`].

use std::time::Duration;

use unanimo_core::coordinator::{Node, Refusal};
use unanimo_core::table::DecisionTable;
use unanimo_core::{Limits, Timestamp, TransactionId};

use crate::state::Coordinator;
use crate::world::World;

/// A read-only view of a node's state.
pub(super) struct Rules<'a> {
    node: &'a Coordinator,
    future_tolerance: Duration,
    majority_time: Option<Timestamp>,
}

impl Node for Rules<'_> {
    type Table = DecisionTable;
    type Error = Refusal;

    fn table(&self) -> &DecisionTable {
        &self.node.replica.table
    }

    fn is_active(&self, transaction: TransactionId) -> bool {
        self.node.driver.runs.contains_key(&transaction)
    }

    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn future_tolerance(&self) -> Duration {
        self.future_tolerance
    }

    fn majority_time(&self) -> Option<Timestamp> {
        self.majority_time
    }
}

impl World {
    pub(super) fn rules(&self, node_index: usize) -> Rules<'_> {
        let node = &self.coordinators[node_index];
        Rules {
            node,
            future_tolerance: Duration::from_millis(self.knobs.tolerance_ms),
            majority_time: node.driver.time.majority_time(self.monotonic(node_index)),
        }
    }
}
