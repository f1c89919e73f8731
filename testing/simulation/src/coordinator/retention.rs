//! Retention of decision records and idempotency keys (R7), by cluster time (R8).

use std::time::Duration;

use unanimo_core::Timestamp;
use unanimo_core::coordinator::{IdClocks, WallClocks};
use unanimo_core::table::{Command, DecisionRecord, View as _};

use crate::counters::Sometimes;
use crate::event::Event;
use crate::node::Node;
use crate::schedule::MS;
use crate::state::{Continuation, Coordinator};
use crate::world::{Timer, World};

impl World {
    pub(crate) fn id_clocks(&self, node_index: usize) -> IdClocks {
        let Coordinator { replica, driver } = &self.coordinators[node_index];
        let (Ok(horizon), Ok(settings)) = (replica.table.horizon(), replica.table.settings());
        IdClocks {
            wall_clock: self.wall_clock(Node::Coordinator(node_index as u8)),
            horizon,
            lag: driver.lag.measure(replica.applied, self.monotonic(node_index)),
            settings,
            tolerance: Duration::from_millis(self.knobs.tolerance_ms),
        }
    }

    /// Advances cluster time according to the clocks of the reachable nodes, and drops expired records and
    /// keys.
    pub(super) fn tick(&mut self, node_index: usize, term: u64) {
        if self.coordinators[node_index].driver.ready != Some(term) || !self.is_time_recorded {
            return;
        }
        let me = Node::Coordinator(node_index as u8);
        let in_reach =
            |other: &Node| self.incarnation(*other).1 && !self.is_cut(me, *other) && !self.is_cut(*other, me);
        let others = self.others(node_index).filter(in_reach);
        let clocks = WallClocks {
            own: self.wall_clock(me),
            others: others.map(|other| self.wall_clock(other)).collect(),
            voters: self.coordinators.len(),
        };
        let (window, monotonic) = (
            Duration::from_millis(self.knobs.window_ms),
            self.monotonic(node_index),
        );
        let Coordinator { replica, driver } = &mut self.coordinators[node_index];
        let Ok(known) = replica.table.horizon();
        if let Some(horizon) = driver.time.advance(&clocks, known, window, monotonic) {
            let (time, is_first) = (horizon.time, known.time == Timestamp::default());
            self.observer.record_event(&Event::TimeRead { time, is_first });
            let then = Continuation::Advance {
                proposed_at: monotonic,
            };
            self.propose(node_index, Some(Command::Advance(horizon)), Some(then));
        }
        self.drop_expired(node_index);
        self.set_timer(me, self.knobs.tick_ms * MS, Timer::Tick { term });
    }

    /// Proposes to drop all closed transactions and keys. The table keeps those that are still needed.
    fn drop_expired(&mut self, node_index: usize) {
        let table = &self.coordinators[node_index].replica.table;
        let Ok(horizon) = table.horizon();
        let closed = table.records().range(..horizon.watermark);
        let is_needed = |(_, record): (_, &DecisionRecord)| record.decision.is_commit() && !record.is_ended();
        if closed.clone().any(is_needed) {
            self.observer.sometimes(Sometimes::CommitKeptBeyondTheWindow);
        }
        let transactions: Vec<_> = closed.map(|(id, _)| *id).collect();
        let keys = table.bindings().iter();
        let keys = keys.map(|(key, bound)| (key.clone(), bound.transaction));
        let is_closed = |(_, transaction): &(_, _)| horizon.has_closed(*transaction);
        let keys: Vec<_> = keys.filter(is_closed).collect();
        if !transactions.is_empty() {
            self.propose(node_index, Some(Command::Forget { transactions }), None);
        }
        if !keys.is_empty() {
            self.propose(node_index, Some(Command::Release { keys }), None);
        }
    }
}
