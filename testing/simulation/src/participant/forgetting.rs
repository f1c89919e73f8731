//! Forgets closed transactions (R7): makes the watermark durable, then drops finished branches below it and
//! releases the start of the journal.

use unanimo_core::Record;
use unanimo_core::participant::DurableWatermark;

use crate::event::Event;
use crate::node::Node;
use crate::schedule::MS;
use crate::world::{Timer, World};

impl World {
    /// If the watermark has risen and the cluster has registered this generation, makes the watermark
    /// durable. Schedules the next check.
    pub(super) fn forget(&mut self, node_index: usize) {
        let node = &self.participants[node_index];
        let rises = node.watermark > node.durable.state.watermark();
        if let Some(below) = node.watermark.below().filter(|_| rises && node.is_registered) {
            let record = Record::Closed {
                cluster: self.cluster.clone(),
                generation: node.start.generation,
                identity: None,
                below,
            };
            self.write(node_index, record, true);
        }
        let delay = self.knobs.forget_pause_ms * MS;
        self.set_timer(Node::Participant(node_index as u8), delay, Timer::Forget);
    }

    pub(super) fn forget_closed(&mut self, node_index: usize, closed: DurableWatermark) {
        let (at, below) = (node_index as u8, closed.below);
        self.observer.record_event(&Event::Closed { at, below });
        let node = &mut self.participants[node_index];
        node.branches
            .retain(|id, entry| *id >= below || !entry.branch.is_finished());
        let needed = node.durable.retention.first_needed(below);
        let journal = &mut node.disks.used.journal;
        journal.release_before(closed.release_before(needed).0);
    }
}
