//! A small model of a replicated log: Raft as published, with full snapshots and without membership changes.
//!
//! The log carries the coordinator's commands. A failed leader's entries may be lost or committed by its
//! successor, two nodes may act as leader concurrently, replicas lag, and a crash loses unsynced entries.
//! After every step the invariants check that the model keeps Raft's guarantees; see
//! [`invariants::cluster::log`](crate::invariants).

mod coverage;
mod election;
mod replication;

use unanimo_core::table::CommandResult;

use crate::log_message::LogMessage;
use crate::node::Sender;
use crate::world::World;

/// The result of a proposal or a read barrier.
#[derive(Debug)]
pub(crate) enum LogResult {
    /// The proposal was applied.
    Applied(CommandResult),
    /// The read barrier has passed: this node was still the leader, and has applied all earlier entries.
    Confirmed,
    /// This node has lost the leadership, or the proposal timed out. The proposal may still be applied.
    Unknown,
}

impl World {
    pub(crate) fn receive_log_message(&mut self, node_index: usize, sender: Sender, message: LogMessage) {
        let from = sender.node;
        match message {
            LogMessage::RequestVote { term, last } => {
                self.handle_vote_request(node_index, sender, term, last)
            }
            LogMessage::RequestVoteReply { term, granted } => {
                self.handle_vote_reply(node_index, from, term, granted)
            }
            LogMessage::Append(append) => self.receive_append(node_index, from, append),
            LogMessage::AppendReply { term, round, matched } => {
                self.receive_appended(node_index, from, term, round, matched);
            }
            LogMessage::Snapshot {
                term,
                round,
                snapshot,
            } => self.receive_snapshot(node_index, from, (term, round), snapshot),
        }
    }
}
