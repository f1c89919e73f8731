//! A simulated coordinator node.
//!
//! The shipped coordinator asks the rules of [`unanimo_core::coordinator`] what to do, and does it with
//! tasks, sockets and Raft. This module asks the same rules, and does it with timers, messages and the model
//! in `log`. Where the shipped code awaits a proposal or a read barrier, this one stores a [`Continuation`],
//! which runs when the log has a result.
//!
//! A node acts on three things: a timer, a message, and such a result. This file passes each to the module
//! that handles it.

mod inquiry;
mod leading;
mod requests;
mod retention;
mod run;

use std::time::Duration;

use unanimo_core::attempt::Attempt;
use unanimo_core::coordinator::{Freshness, Refusal};
use unanimo_core::table::{DecisionTable, View as _};
use unanimo_core::{Limits, Timestamp, TransactionId, TransactionPhase};

use crate::counters::Sometimes;
use crate::event::Event;
use crate::log::LogResult;
use crate::message::{CoordinatorReply, Message, RefusalReason};
use crate::node::{Node, Sender};
use crate::state::{Caller, Continuation, Coordinator, Role};
use crate::world::{Timer, World};

impl World {
    pub(crate) fn crash_coordinator(&mut self, node_index: usize, keep: u64) {
        let Coordinator { replica, driver } = &mut self.coordinators[node_index];
        for run in std::mem::take(driver).runs.values() {
            self.observer.sometimes(match run.transaction.phase() {
                TransactionPhase::Preparing { .. } => Sometimes::LeaderCrashedWhileVoting,
                TransactionPhase::Deciding { .. } => Sometimes::LeaderCrashedWhileDeciding,
                TransactionPhase::Completing { .. } => Sometimes::LeaderCrashedWhileDelivering,
                TransactionPhase::Ended { .. } => continue,
            });
        }
        if replica.applied > replica.snapshot.index {
            self.observer.sometimes(Sometimes::EntriesAppliedAgain);
        }
        let (node, journal_tail, lost) = (Node::Coordinator(node_index as u8), None, replica.crash(keep));
        self.observer.record_event(&Event::Crashed {
            node,
            journal_tail,
            lost,
        });
    }

    /// The monotonic clock of a node.
    pub(crate) fn monotonic(&self, node_index: usize) -> Duration {
        let host = &self.hosts[&Node::Coordinator(node_index as u8)];
        Duration::from_micros(host.clock.monotonic(self.now))
    }

    pub(crate) fn coordinator_timer(&mut self, node_index: usize, timer: Timer) {
        match timer {
            Timer::Election => self.handle_election_timer(node_index),
            Timer::Heartbeat { term } => self.heartbeat(node_index, term),
            Timer::LogSynced { upto } => self.finish_log_sync(node_index, upto),
            Timer::ProposalDue { term, index } => self.handle_proposal_timeout(node_index, term, index),
            Timer::Apply => self.apply_committed(node_index),
            Timer::Check => self.check_leadership(node_index),
            Timer::Sweep { term } => self.sweep(node_index, term),
            Timer::Tick { term } => self.tick(node_index, term),
            Timer::Deadline { run } => self.handle_voting_deadline(node_index, run),
            Timer::Retry { run } => self.make_calls(node_index, run),
            _ => unreachable!("unexpected timer at a coordinator: {timer:?}"),
        }
    }

    pub(crate) fn coordinator_receives(&mut self, node_index: usize, sender: Sender, message: Message) {
        match message {
            Message::Call { call, request } => {
                self.handle_request(
                    node_index,
                    Caller {
                        sender,
                        call,
                        request,
                        bound: Attempt::Only,
                    },
                    Freshness::Applied,
                );
            }
            Message::Replied {
                transaction,
                request_hash,
                reply,
                ..
            } => {
                if let Node::Participant(member) = sender.node {
                    self.handle_member_reply(node_index, member, (transaction, request_hash), reply);
                }
            }
            Message::Log(message) => self.receive_log_message(node_index, sender, message),
            Message::Answered { .. } | Message::Input { .. } => {
                unreachable!("unexpected message to a coordinator: {message:?}")
            }
        }
    }

    /// Continues after a proposal or a read barrier.
    pub(crate) fn run_continuation(&mut self, node_index: usize, then: Continuation, result: LogResult) {
        match (then, result) {
            (Continuation::Ready { term }, LogResult::Confirmed) => self.ready(node_index, term),
            (Continuation::Ready { .. }, _) => {
                self.coordinators[node_index].driver.is_checking_readiness = false
            }
            (Continuation::RequestBarrier(caller), LogResult::Confirmed) => {
                self.handle_request(node_index, caller, Freshness::Confirmed);
            }
            (Continuation::RequestBarrier(caller), _) => {
                self.refuse(node_index, &caller, RefusalReason::NoLeader)
            }
            (Continuation::Proposal(caller) | Continuation::StartProposal(caller), result) => {
                self.finish_proposal(node_index, caller, result);
            }
            (Continuation::Run(run), result) => self.finish_run_proposal(node_index, run, result),
            (Continuation::Advance { proposed_at }, LogResult::Applied(_)) => {
                self.coordinators[node_index]
                    .driver
                    .lag
                    .note_own_commit(proposed_at);
            }
            // The next tick proposes again.
            (Continuation::Advance { .. }, _) => {}
        }
    }

    fn rules(&self, node_index: usize) -> Rules<'_> {
        let node = &self.coordinators[node_index];
        Rules {
            node,
            future_tolerance: Duration::from_millis(self.knobs.tolerance_ms),
            majority_time: node.driver.time.majority_time(self.monotonic(node_index)),
        }
    }

    fn answer_caller(&mut self, node_index: usize, caller: &Caller, mut answer: CoordinatorReply) {
        if let CoordinatorReply::Decided(transaction, decision, rest) = &mut answer {
            rest.standing = caller.bound.standing(decision);
            let table = &self.coordinators[node_index].replica.table;
            let Ok(horizon) = table.horizon();
            match table.records().get(transaction) {
                _ if !decision.is_commit() => {}
                Some(record) => rest.results = record.results.clone(),
                // The run has outlived the record, and with it the results.
                None if horizon.has_closed(*transaction) => {
                    answer = CoordinatorReply::Refused(RefusalReason::Expired);
                }
                None => {}
            }
        }
        let (me, call) = (Node::Coordinator(node_index as u8), caller.call);
        self.reply(me, caller.sender, Message::Answered { call, answer });
    }

    fn refuse(&mut self, node_index: usize, caller: &Caller, why: RefusalReason) {
        self.answer_caller(node_index, caller, CoordinatorReply::Refused(why));
    }

    pub(crate) fn leads(&self, node_index: usize) -> bool {
        matches!(self.coordinators[node_index].replica.role, Role::Leader(_))
    }
}

/// A read-only view of a node's state, for the rules of [`unanimo_core::coordinator`].
struct Rules<'a> {
    node: &'a Coordinator,
    future_tolerance: Duration,
    majority_time: Option<Timestamp>,
}

impl unanimo_core::coordinator::Node for Rules<'_> {
    type Table = DecisionTable;
    type Error = Refusal;

    fn table(&self) -> &DecisionTable {
        &self.node.replica.table
    }

    fn is_active(&self, transaction: TransactionId) -> bool {
        self.node.driver.runs.contains_key(&transaction)
    }

    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn future_tolerance(&self) -> Duration {
        self.future_tolerance
    }

    fn majority_time(&self) -> Option<Timestamp> {
        self.majority_time
    }
}
