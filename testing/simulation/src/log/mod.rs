//! A small model of a replicated log: Raft as published, with full snapshots and without membership changes.
//!
//! The log carries the coordinator's commands. A failed leader's entries may be lost or committed by its
//! successor, two nodes may act as leader concurrently, replicas lag, and a crash loses unsynced entries.
//! After every step the invariants check that the model keeps Raft's guarantees; see
//! [`invariants::cluster::log`](crate::invariants).

mod election;
mod replication;

use unanimo_core::RequestHash;
use unanimo_core::table::{Command, CommandResult, DecisionRecord};

use crate::counters::Sometimes;
use crate::log_message::{Entry, LogMessage};
use crate::node::Sender;
use crate::observer::Observer;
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

fn count_forgotten(observer: &mut Observer, record: &DecisionRecord) {
    observer.sometimes(if record.decision.is_commit() {
        Sometimes::CommitForgotten
    } else {
        Sometimes::AbortForgotten
    });
}

/// Raises the coverage counters when an entry is first applied, without an effect on the run. `before` is the
/// record that the table held before the entry.
fn count_applied(
    observer: &mut Observer,
    entry: &Entry,
    applied: Option<&CommandResult>,
    before: Option<&DecisionRecord>,
) {
    match (&entry.command, applied) {
        (Some(Command::Decide(proposal)), Some(CommandResult::Decided(record))) => match before {
            None => {
                observer.sometimes(if record.decision.is_commit() {
                    Sometimes::Committed
                } else {
                    Sometimes::Aborted
                });
                if record.request_hash == RequestHash::NONE {
                    observer.sometimes(Sometimes::AbortRecordedWithoutMembers);
                }
                if record.decision.is_commit() && record.unacknowledged.is_empty() {
                    observer.sometimes(Sometimes::OnlyRead);
                }
            }
            Some(_) => {
                // Both proposals come from the same leader, because a new leader applies all earlier
                // decisions before it starts transactions.
                observer.sometimes(Sometimes::SecondDecisionFoundTheFirst);
                if proposal.decision.is_commit() && !record.decision.is_commit() {
                    observer.sometimes(Sometimes::CommitLostItsRace);
                }
            }
        },
        (Some(Command::Decide(_)), Some(CommandResult::Superseded { .. })) => {
            observer.sometimes(Sometimes::VotesSuperseded);
        }
        (Some(Command::Release { .. }), _) => observer.sometimes(Sometimes::KeyReleased),
        _ => {}
    }
}
