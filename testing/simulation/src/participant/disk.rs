//! A participant's journal: writes, syncs, and the release of old records.
//!
//! A failed sync stops the participant (R10). To forget closed transactions (R7), it first makes the
//! watermark durable. Only then does it drop the finished branches below the watermark, and release the start
//! of the journal.

use unanimo_core::participant::DurableWatermark;
use unanimo_core::{BranchInput, Position, Record, TransactionId};

use crate::event::Event;
use crate::node::Node;
use crate::schedule::MS;
use crate::world::{Timer, World};

impl World {
    /// Writes the record. The branch waits for a forced record to be durable before its next input; it does
    /// not wait for other records.
    pub(super) fn record(&mut self, node_index: usize, id: TransactionId, record: Record) {
        let (is_promise, is_forced) = (matches!(record, Record::Prepared(..)), record.must_be_durable());
        let position = self.write(node_index, record, is_forced);
        let node = &mut self.participants[node_index];
        if is_promise && let Some(entry) = node.branches.get_mut(&id) {
            entry.promised_at = Some(Position(position));
        }
        if is_forced {
            node.recording.insert(position, id);
        } else {
            self.step_branch(node_index, id, BranchInput::Recorded, None);
        }
    }

    pub(super) fn write(&mut self, node_index: usize, record: Record, forced: bool) -> u64 {
        let node = &mut self.participants[node_index];
        let Position(position) = node.disks.used.journal.append(record);
        if forced {
            node.forced_upto = position;
        }
        if let Some(record) = node.disks.used.journal.record_at(position) {
            self.observer.record_event(&Event::Written {
                at: node_index as u8,
                position,
                record,
                forced,
            });
        }
        self.sync(node_index);
        position
    }

    /// Starts a sync of all written records, unless one is running or no forced record needs it.
    fn sync(&mut self, node_index: usize) {
        let node = &mut self.participants[node_index];
        let journal = &node.disks.used.journal;
        if node.syncing.is_some() || node.forced_upto <= journal.durable() {
            return;
        }
        let upto = journal.end();
        node.syncing = Some(upto);
        let range = (self.knobs.sync_min_us, self.knobs.sync_max_us);
        let me = Node::Participant(node_index as u8);
        let duration = self.duration_at(me, "sync", upto, range);
        self.set_timer(me, duration, Timer::Synced { upto });
    }

    pub(super) fn finish_sync(&mut self, node_index: usize, upto: u64) {
        let (at, me) = (node_index as u8, Node::Participant(node_index as u8));
        if self.sync_fails(me) {
            return;
        }
        let node = &mut self.participants[node_index];
        node.syncing = None;
        let (before, journal) = (node.durable.state, &mut node.disks.used.journal);
        let from = journal.durable() + 1;
        journal.note_synced(upto);
        self.observer.record_event(&Event::Synced { at, upto });
        let records = (from..=upto).filter_map(|position| Some((position, journal.record_at(position)?)));
        for (position, record) in records {
            node.durable.apply(Position(position), record);
            self.observer
                .record_event(&Event::OnDisk { at, position, record });
        }
        if self.crash_point(me) {
            return;
        }
        self.after_sync(node_index, before);
        let node = &mut self.participants[node_index];
        let waiting = node.recording.split_off(&(upto + 1));
        for id in std::mem::replace(&mut node.recording, waiting).into_values() {
            self.step_branch(node_index, id, BranchInput::Recorded, None);
        }
        self.sync(node_index);
    }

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
