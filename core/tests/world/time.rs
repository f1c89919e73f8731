//! Clocks, and the steps that depend on elapsed time: cluster time (R8), and the inquiries of branches in
//! doubt (R5). The model has no durations, so these are no part of the driver.

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_core::coordinator::{ClusterClock, WallClocks};
use unanimo_core::participant::InquirySchedule;
use unanimo_core::table::{Command, View as _};
use unanimo_core::{BranchPhase, Timestamp};

use super::World;
use crate::driver::{BranchEvent, Event, Member, Process};

/// The retention window of the cluster.
const WINDOW: Duration = Duration::from_secs(1);

/// Time in doubt before the first inquiry, and between two inquiries.
const INQUIRY_AFTER: Duration = Duration::from_millis(500);

/// All clocks begin at zero.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    wall: BTreeMap<Process, Timestamp>,
    /// The monotonic clock of each node, with what it knows of cluster time.
    nodes: BTreeMap<usize, (Duration, ClusterClock)>,
    /// The monotonic clock of each participant, with its branches in doubt.
    participants: BTreeMap<Member, (Duration, InquirySchedule)>,
}

impl Clocks {
    pub(super) fn now(&self, process: Process) -> Timestamp {
        self.wall.get(&process).copied().unwrap_or_default()
    }

    pub(super) fn set(&mut self, process: Process, now: Timestamp) {
        self.wall.insert(process, now);
    }

    pub(super) fn observe(&mut self, event: &Event<'_>) {
        match *event {
            Event::Branch(at, id, ref event) => {
                let now = self.now(Process::Participant(at));
                let (uptime, in_doubt) = self.participant(at);
                match event {
                    BranchEvent::Moved {
                        to: BranchPhase::Prepared(_),
                        ..
                    } => in_doubt.note_prepared(id, now, *uptime),
                    BranchEvent::Moved {
                        from: BranchPhase::Prepared(_),
                        ..
                    } => in_doubt.note_resolved(id),
                    BranchEvent::HoldsRestored => in_doubt.note_recovered(id, now, *uptime),
                    _ => {}
                }
            }
            Event::NodeCrashed(at) => drop(self.nodes.remove(&at.node)),
            Event::ParticipantCrashed { at, .. } => drop(self.participants.remove(&at)),
            _ => {}
        }
    }

    fn participant(&mut self, at: Member) -> &mut (Duration, InquirySchedule) {
        let started = (Duration::ZERO, InquirySchedule::new(INQUIRY_AFTER));
        self.participants.entry(at).or_insert(started)
    }
}

impl World<'_> {
    /// Advances a leader's monotonic clock. The leader reads the wall clocks of the nodes that are up, and
    /// advances the cluster time.
    pub(super) fn tick_node(&mut self, node: usize, elapsed: Duration) {
        let (clocks, at) = (&mut self.outside.clocks, self.cluster.node(node).run);
        let others = self
            .cluster
            .nodes()
            .filter(|other| other.is_up && other.run != at);
        let wall_clocks = WallClocks {
            own: clocks.now(Process::Node(node)),
            others: others
                .map(|other| clocks.now(Process::Node(other.run.node)))
                .collect(),
            voters: self.cluster.nodes().count(),
        };
        let (Ok(known), Ok(settings)) = (self.cluster.table.horizon(), self.cluster.table.settings());
        let (uptime, cluster_clock) = clocks.nodes.entry(node).or_default();
        *uptime += elapsed;
        match cluster_clock.next_horizon(&wall_clocks, known, (settings, WINDOW), *uptime) {
            Some(horizon) => self.driver().propose(node, Command::Advance(horizon)),
            None => self
                .driver()
                .remark(format_args!("{at} lacks the clocks of a majority")),
        }
    }

    /// Advances a participant's monotonic clock. The branches that are due inquire at this node.
    pub(super) fn tick_participant(&mut self, at: Member, elapsed: Duration, node: usize) {
        let (uptime, in_doubt) = self.outside.clocks.participant(at);
        *uptime += elapsed;
        for id in in_doubt.take_due(*uptime, INQUIRY_AFTER) {
            self.driver().ask(at, id, node);
        }
    }
}
