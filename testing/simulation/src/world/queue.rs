//! The event queue. Time jumps from one event to the next.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use unanimo_core::{BranchEffect, TransactionId};

use crate::message::Envelope;
use crate::node::Node;
use crate::schedule::Time;
use crate::state::RunId;

#[derive(Clone, Debug)]
pub(crate) enum ScheduledEvent {
    Deliver(Box<Envelope>),
    /// A timer of one incarnation of a node, ignored after that incarnation has ended.
    Timer {
        node: Node,
        incarnation: u32,
        timer: Timer,
    },
    Fault(usize),
    Work(usize),
    /// Starts a node that is down, unless it has restarted since this event was scheduled.
    Start {
        node: Node,
        incarnation: u32,
    },
    /// Ends a network cut between two nodes, the isolation of a node, or a slowdown.
    FaultEnded {
        repair: Repair,
    },
    FaultsStop,
    /// Checks whether everything has finished.
    PollHealing,
}

/// The fault that ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    Cut { from: Node, to: Node },
    Isolation(Node),
    Slowness { node: Node, times: u64 },
}

#[derive(Clone, Debug)]
pub(crate) enum Timer {
    // Coordinators.
    Election,
    Heartbeat {
        term: u64,
    },
    LogSynced {
        upto: u64,
    },
    /// The timeout of a proposal.
    ProposalDue {
        term: u64,
        index: u64,
    },
    Apply,
    Check,
    Sweep {
        term: u64,
    },
    Tick {
        term: u64,
    },
    Deadline {
        run: RunId,
    },
    /// Timeout or retry of calls to members.
    Retry {
        run: RunId,
    },
    // Participants.
    Synced {
        upto: u64,
    },
    WorkDone {
        transaction: TransactionId,
        work: Box<BranchEffect>,
    },
    Register,
    Inquire,
    JoinExpires {
        transaction: TransactionId,
    },
    Forget,
    // Initiators.
    CallTimedOut {
        call: u64,
    },
    CallNext {
        call: u64,
    },
}

/// Future events; simultaneous ones keep their insertion order.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The time, sequence number and slot of each event. The events themselves stay in `events`, so that the
    /// heap moves only small entries.
    heap: BinaryHeap<Reverse<(Time, u64, usize)>>,
    events: Vec<Option<ScheduledEvent>>,
    /// The unused indices of `events`.
    free: Vec<usize>,
    order: u64,
}

impl Queue {
    pub(crate) fn put(&mut self, at: Time, event: ScheduledEvent) {
        self.order += 1;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[slot] = Some(event);
        self.heap.push(Reverse((at, self.order, slot)));
    }

    pub(crate) fn next(&mut self) -> Option<(Time, ScheduledEvent)> {
        let Reverse((at, _, slot)) = self.heap.pop()?;
        self.free.push(slot);
        self.events[slot].take().map(|event| (at, event))
    }
}
