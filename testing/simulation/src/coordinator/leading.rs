//! Leadership of a node: readiness, checks for a quorum, and the sweep for unfinished deliveries.

use crate::event::Event;
use crate::message::RefusalReason;
use crate::node::Node;
use crate::schedule::{MS, Time};
use crate::state::Continuation;
use crate::world::{Timer, World};

/// Interval of the leader's quorum checks.
const CHECK_INTERVAL: Time = 100 * MS;
/// Interval of the sweep for decisions with missing acknowledgements and no active delivery.
const SWEEP_INTERVAL: Time = 2_000 * MS;

impl World {
    /// Updates a leader's readiness. It becomes ready once it has applied all earlier decisions, and stays
    /// ready while a quorum answers.
    pub(crate) fn check_leadership(&mut self, node_index: usize) {
        if !self.leads(node_index) {
            return;
        }
        let has_quorum = self.has_quorum(node_index);
        let node = &mut self.coordinators[node_index];
        if !has_quorum {
            self.clear_readiness(node_index, "quorum lost");
        } else if node.driver.ready.is_none() && !node.driver.is_checking_readiness {
            node.driver.is_checking_readiness = true;
            let term = node.replica.term;
            self.barrier(node_index, Continuation::Ready { term });
        }
        self.set_timer(Node::Coordinator(node_index as u8), CHECK_INTERVAL, Timer::Check);
    }

    pub(super) fn ready(&mut self, node_index: usize, term: u64) {
        let monotonic = self.monotonic(node_index);
        let driver = &mut self.coordinators[node_index].driver;
        driver.is_checking_readiness = false;
        if driver.ready.replace(term) == Some(term) {
            return;
        }
        driver.time.become_leader(term, monotonic);
        let node = Node::Coordinator(node_index as u8);
        self.observer.record_event(&Event::Ready { node, term });
        self.set_timer(node, 1, Timer::Tick { term });
        self.sweep(node_index, term);
    }

    /// Drops all active transactions, which the next leader takes over.
    pub(crate) fn clear_readiness(&mut self, node_index: usize, why: &'static str) {
        let driver = &mut self.coordinators[node_index].driver;
        driver.is_checking_readiness = false;
        if driver.ready.take().is_none() {
            return;
        }
        let runs = std::mem::take(&mut driver.runs);
        let node = Node::Coordinator(node_index as u8);
        self.observer.record_event(&Event::Unready { node, why });
        for (caller, _) in runs.into_values().flat_map(|run| run.waiting) {
            self.refuse(node_index, &caller, RefusalReason::Unknown);
        }
    }

    /// Resumes decisions that members have yet to acknowledge: those of earlier leaders, and those whose
    /// delivery was parked.
    pub(super) fn sweep(&mut self, node_index: usize, term: u64) {
        let mut delay = SWEEP_INTERVAL;
        let records = self.coordinators[node_index].replica.table.records().iter();
        let open = records.filter(|(_, record)| !record.is_ended());
        let open: Vec<_> = open.map(|(id, record)| (*id, record.clone())).collect();
        for (id, record) in open {
            let driver = &self.coordinators[node_index].driver;
            if driver.ready != Some(term) {
                return;
            }
            if driver.completing() >= self.knobs.completing {
                delay = CHECK_INTERVAL;
                break;
            }
            self.resume(node_index, id, record);
        }
        if self.coordinators[node_index].driver.ready == Some(term) {
            self.set_timer(Node::Coordinator(node_index as u8), delay, Timer::Sweep { term });
        }
    }
}
