//! Power failures of nodes, at any step.

use unanimo_core::Position;
use unanimo_core::registration::RegistrationPurpose;
use unanimo_core::table::{Addresses, RegistryEntry};

use super::{Clock, ScheduledEvent, World};
use crate::counters::{FaultCounter, Sometimes};
use crate::event::Event;
use crate::node::Node;
use crate::schedule::MS;

/// The host of a node: its incarnation, its clocks and its pending faults.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) incarnation: u32,
    pub(crate) is_up: bool,
    pub(crate) clock: Clock,
    pub(super) armed: Option<ScheduledCrash>,
    /// If set, the next sync fails, and the node then stays down for this many milliseconds.
    pub(super) next_sync_fails: Option<u64>,
}

/// A crash scheduled after a number of steps.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScheduledCrash {
    pub(super) after: u64,
    pub(super) down_ms: u64,
    pub(super) keep: u64,
}

impl Host {
    pub(super) const fn new(clock: Clock) -> Self {
        Self {
            incarnation: 0,
            is_up: false,
            clock,
            armed: None,
            next_sync_fails: None,
        }
    }
}

impl World {
    pub(super) fn arm(&mut self, node: Node, armed: ScheduledCrash) {
        if armed.after == 0 && self.incarnation(node).1 {
            self.crash(node, armed.down_ms, armed.keep);
        } else if let Some(host) = self.hosts.get_mut(&node) {
            host.armed = Some(armed);
        }
    }

    /// Counts a step of the node. True if the node crashes after it.
    pub(crate) fn crash_point(&mut self, node: Node) -> bool {
        let Some(host) = self.hosts.get_mut(&node) else {
            return false;
        };
        let Some(armed) = &mut host.armed else {
            return false;
        };
        if armed.after > 1 {
            armed.after -= 1;
            return false;
        }
        let ScheduledCrash { down_ms, keep, .. } = *armed;
        host.armed = None;
        if self.incarnation(node).1 {
            self.observer.fault(FaultCounter::CrashAtAStep);
            self.crash(node, down_ms, keep);
        }
        true
    }

    /// Cuts the node's power. It loses its unsynced data, except `keep` thousandths.
    pub(crate) fn crash(&mut self, node: Node, down_ms: u64, keep: u64) {
        let (incarnation, is_up) = self.incarnation(node);
        if !is_up {
            return;
        }
        self.observer.fault(FaultCounter::Crashes);
        if let Some(host) = self.hosts.get_mut(&node) {
            host.is_up = false;
        }
        match node {
            Node::Coordinator(index) => self.crash_coordinator(usize::from(index), keep),
            Node::Participant(index) => self.crash_participant(usize::from(index), keep),
            Node::Initiator(_) => {}
        }
        let at = self.now + down_ms.max(1) * MS;
        self.queue.put(at, ScheduledEvent::Start { node, incarnation });
    }

    /// Called when a sync completes. Returns true if the sync fails; the node then stops, and is restarted
    /// later.
    pub(crate) fn sync_fails(&mut self, node: Node) -> bool {
        let host = self.hosts.get_mut(&node);
        let Some(down_ms) = host.and_then(|host| host.next_sync_fails.take()) else {
            return false;
        };
        self.observer.fault(FaultCounter::FailedSync);
        self.observer.record_event(&Event::SyncFailed { node });
        self.observer.sometimes(Sometimes::DiskFailedAndNodeStopped);
        self.crash(node, down_ms, 0);
        true
    }

    /// The registration of a participant. If processes share its journal, each process has its own address. A
    /// process that continues its predecessor's generation writes a journal record for its new address, and
    /// so registers with a later position.
    pub(crate) fn registration(&self, index: usize) -> RegistryEntry {
        let (me, node) = (Node::Participant(index as u8), &self.participants[index]);
        let mut witness = node.start;
        if node.purpose() == RegistrationPurpose::Renewal {
            witness.position = Position(node.disks.used.journal.durable());
        }
        let addresses = match self.knobs.shared_journal {
            0 => Addresses::One(format!("{me}:{}", node.disks.count)),
            _ => Addresses::Shared([format!("{me}:{}", self.incarnation(me).0)].into()),
        };
        RegistryEntry { addresses, witness }
    }

    pub(super) fn start_node(&mut self, node: Node, incarnation: u32) {
        let host = self.hosts.get_mut(&node);
        let Some(host) = host.filter(|host| host.incarnation == incarnation && !host.is_up) else {
            return;
        };
        host.incarnation += 1;
        host.is_up = true;
        let incarnation = host.incarnation;
        self.observer.record_event(&Event::Started { node, incarnation });
        match node {
            Node::Coordinator(index) => self.watch_for_leader(usize::from(index)),
            Node::Participant(index) => self.start_participant(usize::from(index)),
            Node::Initiator(_) => {}
        }
    }
}
