//! Steps that depend on elapsed time: cluster time (R8), the watermark at a participant (R7), and inquiries
//! of branches in doubt (R5).

use std::time::Duration;

use unanimo_core::coordinator::WallClocks;
use unanimo_core::participant::{Admission, Watermark};
use unanimo_core::table::{Command, View as _};
use unanimo_core::{BranchInput, ParticipantId, TransactionId};

use super::World;
use super::message::{Address, Message};
use super::names::transaction_name;

/// The retention window of the cluster.
const WINDOW: Duration = Duration::from_secs(1);

/// Time in doubt before the first inquiry, and between two inquiries.
pub(super) const INQUIRY_AFTER: Duration = Duration::from_millis(500);

impl World {
    /// Advances a leader's monotonic clock. The leader reads the wall clocks of the nodes that are up, and
    /// advances the cluster time.
    pub(crate) fn tick_coordinator(&mut self, node: usize, elapsed: Duration) {
        let others = self
            .coordinators
            .iter()
            .filter(|other| other.up && other.node_run.node != node);
        let clocks = WallClocks {
            own: self.coordinator(node).now,
            others: others.map(|other| other.now).collect(),
            voters: self.coordinators.len(),
        };
        let (Ok(known), Ok(settings)) = (self.raft.table().horizon(), self.raft.table().settings());
        let leader = self.coordinator_mut(node);
        leader.uptime += elapsed;
        let at = leader.node_run;
        match leader
            .cluster_clock
            .next_horizon(&clocks, known, (settings, WINDOW), leader.uptime)
        {
            Some(horizon) => self.propose(at, Command::Advance(horizon)),
            None => self.remark(format!("{at} lacks the clocks of a majority")),
        }
    }

    /// Advances a participant's monotonic clock. The branches that are due inquire at this node.
    pub(crate) fn tick_participant(&mut self, at: &ParticipantId, elapsed: Duration, node: usize) {
        let participant = self.participant_mut(at);
        participant.uptime += elapsed;
        for id in participant.in_doubt.take_due(participant.uptime, INQUIRY_AFTER) {
            self.ask(at, id, node);
        }
    }

    /// A participant receives the watermark of the cluster.
    pub(crate) fn send_watermark(&mut self, at: &ParticipantId) {
        let Ok(horizon) = self.raft.table().horizon();
        let participant = self.participant_mut(at);
        let raise = participant
            .watermark
            .raise(horizon.known_watermark(), participant.now);
        self.remark(format!("{at} receives the watermark: {raise:?}"));
    }

    /// Applies the watermark to a coordinator's message. Returns whether the message reaches its branch. In
    /// scripts, participants never forget a branch, so they have no durable watermark.
    pub(super) fn admit(
        &mut self,
        at: &ParticipantId,
        from: &Address,
        id: TransactionId,
        input: &BranchInput,
    ) -> bool {
        let participant = self.participant(at);
        if participant.branches.contains_key(&id) {
            return true;
        }
        match participant
            .watermark
            .admit(id, input, participant.now, Watermark::default)
        {
            Admission::Step => return true,
            Admission::Acknowledge => {
                self.reply(at, from.clone(), id, Message::Acknowledged { witness: None })
            }
            refusal @ (Admission::Expired | Admission::Premature) => {
                self.remark(format!("{at} refuses {}: {refusal:?}", transaction_name(id)));
            }
        }
        false
    }
}
