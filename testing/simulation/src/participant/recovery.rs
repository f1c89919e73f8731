//! Recovery: restores branches and holds from the journal before any traffic, and registers with the cluster,
//! reporting the journal's end position.

use std::time::Duration;

use unanimo_core::participant::{JournalState, Recovery};
use unanimo_core::registration::{RegistrationReply, RegistrationVerdict};
use unanimo_core::table::{Command, Witness};
use unanimo_core::{BranchPhase, Position, Record, TransactionId};

use crate::counters::Sometimes;
use crate::event::Event;
use crate::message::CoordinatorRequest;
use crate::node::Node;
use crate::schedule::MS;
use crate::state::{BranchEntry, Participant};
use crate::world::{Timer, World};

/// Retry interval of a registration.
const REGISTRATION_RETRY_MS: u64 = 200;

impl World {
    pub(crate) fn crash_participant(&mut self, node_index: usize, keep: u64) {
        let node = &mut self.participants[node_index];
        if !node.is_serving {
            self.observer.sometimes(Sometimes::CrashedInRecovery);
        }
        for entry in node.branches.values() {
            self.observer.sometimes(match entry.branch.phase() {
                BranchPhase::Prepared(_) => Sometimes::CrashedBetweenVoteAndDecision,
                BranchPhase::Promising(_) => Sometimes::CrashedBeforeThePromiseWasOnDisk,
                BranchPhase::Joined { .. } => Sometimes::JoinedWorkLostInACrash,
                _ => continue,
            });
        }
        let disks = std::mem::take(&mut node.disks);
        *node = Participant::new(&self.knobs, disks);
        let disk = &mut node.disks.used;
        let durable = disk.journal.durable();
        let journal_tail = Some(disk.journal.crash(keep));
        disk.bank.crash();
        let (node, lost) = (Node::Participant(node_index as u8), 0);
        self.observer.record_event(&Event::Crashed {
            node,
            journal_tail,
            lost,
        });
        self.report_records_on_disk(node_index, durable + 1);
    }

    /// Reports the records on disk from this position on.
    fn report_records_on_disk(&mut self, node_index: usize, from: u64) {
        let at = node_index as u8;
        let records = self.participants[node_index].disks.used.journal.records();
        for (Position(position), record) in records.filter(|(position, _)| position.0 >= from) {
            self.observer
                .record_event(&Event::OnDisk { at, position, record });
        }
    }

    /// Replaces the disk by its old copy, if there is one and the newest disk is in use.
    pub(crate) fn fall_back(&mut self, node_index: usize, down_ms: u64) {
        if self.participants[node_index].disks.can_fall_back() {
            self.crash(Node::Participant(node_index as u8), down_ms, 1000);
            if self.participants[node_index].disks.fall_back() {
                self.report_disk_replaced(node_index, true);
            }
        }
    }

    fn report_disk_replaced(&mut self, node_index: usize, old: bool) {
        let (at, disk) = (node_index as u8, &self.participants[node_index].disks.used);
        let end = if old { disk.journal.end() } else { 0 };
        let node = Node::Participant(at);
        self.observer
            .record_event(&Event::DiskReplaced { node, end, old });
        self.report_records_on_disk(node_index, 0);
    }

    pub(crate) fn start_participant(&mut self, node_index: usize) {
        let (at, me) = (node_index as u8, Node::Participant(node_index as u8));
        if self.crash_point(me) {
            return;
        }
        let ((incarnation, _), now) = (self.incarnation(me), Duration::from_micros(self.now));
        let node = &mut self.participants[node_index];
        let runs_from_a_copy = node.disks.runs_from_a_copy();
        let (journal, bank) = (&node.disks.used.journal, &mut node.disks.used.bank);
        let mut recovery = Recovery::default();
        for (position, record) in journal.records() {
            node.durable.apply(position, record);
            if let Err(contradiction) = recovery.apply(position, record.clone()) {
                return self.observer.alarm(me, contradiction.transaction, &contradiction);
            }
        }
        let state = node.durable.state;
        // The incarnation replaces a generation's random bits, so that starts from copies of one disk get
        // different generations.
        node.process = state.generation.next(incarnation);
        let can_continue = self.knobs.shared_journal > 0 && state.registration.position().is_none();
        node.is_unlisted = can_continue && journal.end() > 0 && !runs_from_a_copy;
        node.start = Witness {
            generation: if node.is_unlisted {
                state.generation
            } else {
                node.process
            },
            position: state.registered_position(Position(journal.end())),
        };
        node.watermark = state.watermark();
        for recovered in recovery.into_branches() {
            let transaction = recovered.branch.transaction();
            // Restores the holds of prepared branches before any traffic (R3).
            if let Some(redo) = recovered.redo_to_restore() {
                bank.restore(transaction, redo);
                self.observer.record_event(&Event::Restored { at, transaction });
            }
            let promised_at = recovered.branch.in_doubt().map(|promise| {
                node.in_doubt
                    .note_recovered(transaction, promise.prepared_at, now);
                recovered.position
            });
            if promised_at.is_some() || !node.watermark.closes(transaction) {
                let entry = BranchEntry {
                    branch: recovered.branch,
                    promised_at,
                    callers: Vec::new(),
                };
                node.branches.insert(transaction, entry);
            }
        }
        let (cluster, generation, identity) = (self.cluster.clone(), node.start.generation, None);
        let record = match node.is_unlisted {
            true => Record::Registered { generation, identity },
            false => Record::Started { cluster, generation },
        };
        self.write(node_index, record, true);
        self.inquire(node_index);
        self.forget(node_index);
        self.crash_point(me);
    }

    /// Called after a sync, which may have made a Started, Registered or Closed record durable. `before` is
    /// the state before the sync.
    pub(super) fn after_sync(&mut self, node_index: usize, before: JournalState) {
        let (at, node) = (node_index as u8, &mut self.participants[node_index]);
        let (generation, state) = (node.start.generation, node.durable.state);
        if !std::mem::replace(&mut node.is_serving, true) {
            let holds = node.disks.used.bank.holds();
            let lacks_hold = |(id, entry): &(&TransactionId, &BranchEntry)| {
                entry.branch.in_doubt().is_some() && !holds.contains_key(id)
            };
            let without_hold = node.branches.iter().find(lacks_hold).map(|(id, _)| *id);
            self.observer.record_event(&Event::Serving {
                at,
                generation,
                without_hold,
            });
            self.register(node_index);
        }
        let node = &mut self.participants[node_index];
        if !node.is_registered && state.registration.position().is_none() {
            node.is_registered = true;
            node.disks.forget_newest();
            self.observer.record_event(&Event::Registered { at, generation });
        }
        if let Some(closed) = state.closed.filter(|closed| before.closed != Some(*closed)) {
            self.forget_closed(node_index, closed);
        }
    }

    /// Registers, with retries until the cluster confirms it, and then renews the registration.
    pub(super) fn register(&mut self, node_index: usize) {
        let node = &self.participants[node_index];
        let interval_ms = match node.is_registered && !node.is_unlisted {
            false => REGISTRATION_RETRY_MS,
            true if self.is_faulty && self.knobs.renewal_ms > 0 => self.knobs.renewal_ms,
            true => return,
        };
        let command = Command::Register {
            participant: self.ids[node_index].clone(),
            registration: self.registration(node_index),
        };
        self.call_coordinator(node_index, CoordinatorRequest::Register(command, node.purpose()));
        self.set_timer(
            Node::Participant(node_index as u8),
            interval_ms * MS,
            Timer::Register,
        );
    }

    pub(super) fn handle_registration_reply(
        &mut self,
        node_index: usize,
        offered: Witness,
        reply: RegistrationReply,
    ) {
        if let RegistrationReply::LaterPosition(_) = reply {
            self.observer.sometimes(Sometimes::RenewalOvertaken);
        }
        match reply.verdict(offered, self.registration(node_index).witness) {
            RegistrationVerdict::Confirmed => {
                let node = &mut self.participants[node_index];
                node.is_unlisted = false;
                if !node.is_registered {
                    let (generation, identity) = (offered.generation, None);
                    self.write(node_index, Record::Registered { generation, identity }, true);
                    self.crash_point(Node::Participant(node_index as u8));
                }
            }
            // The timer retries with the current end of the journal.
            RegistrationVerdict::Overtaken | RegistrationVerdict::Inconclusive => {}
            RegistrationVerdict::Refused | RegistrationVerdict::MissingPosition(_) => {
                self.stop_outdated(node_index)
            }
        }
    }

    /// Stops a participant that runs from an old copy of its data. An operator restores the newest disk.
    fn stop_outdated(&mut self, node_index: usize) {
        let node = Node::Participant(node_index as u8);
        self.observer.sometimes(Sometimes::OldCopyRefused);
        self.observer.record_event(&Event::Outdated { node });
        self.crash(node, 100, 1000);
        if self.participants[node_index].disks.restore_newest() {
            self.report_disk_replaced(node_index, false);
        }
    }
}
