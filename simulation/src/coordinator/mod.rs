//! A coordinator node. Its rules are those of [`unanimo_core::coordinator`]; this module executes their steps in simulated
//! time, with a model of the log in place of Raft.

mod inquiry;
mod leading;
mod requests;
mod retention;
mod rules;
mod run;

use std::time::Duration;

use unanimo_core::TransactionPhase;
use unanimo_core::coordinator::Freshness;

use crate::counters::Sometimes;
use crate::event::Event;
use crate::log::LogResult;
use crate::message::{CoordinatorReply, Message, RefusalReason};
use crate::node::{Node, Sender};
use crate::state::{Caller, Continuation, Coordinator, Role};
use crate::world::{Timer, World};

impl World {
    pub(crate) fn crash_coordinator(&mut self, place: usize, keep: u64) {
        let Coordinator { replica, driver } = &mut self.coordinators[place];
        for run in std::mem::take(driver).runs.values() {
            self.watch.sometimes(match run.transaction.phase() {
                TransactionPhase::Preparing { .. } => Sometimes::LeaderCrashedWhileVoting,
                TransactionPhase::Deciding { .. } => Sometimes::LeaderCrashedWhileDeciding,
                TransactionPhase::Completing { .. } => Sometimes::LeaderCrashedWhileDelivering,
                TransactionPhase::Ended { .. } => continue,
            });
        }
        if replica.applied > replica.snapshot.index {
            self.watch.sometimes(Sometimes::EntriesAppliedAgain);
        }
        let (node, left, lost) = (Node::Coordinator(place as u8), None, replica.crash(keep));
        self.watch.record_event(&Event::Crashed { node, left, lost });
    }

    /// The monotonic clock of a node.
    pub(crate) fn monotonic(&self, place: usize) -> Duration {
        let host = &self.hosts[&Node::Coordinator(place as u8)];
        Duration::from_micros(host.clock.monotonic(self.now))
    }

    pub(crate) fn coordinator_timer(&mut self, place: usize, timer: Timer) {
        match timer {
            Timer::Election => self.election_due(place),
            Timer::Heartbeat { term } => self.heartbeat(place, term),
            Timer::LogSynced { upto } => self.log_synced(place, upto),
            Timer::ProposalDue { term, index } => self.proposal_due(place, term, index),
            Timer::Apply => self.apply_committed(place),
            Timer::Check => self.check_leadership(place),
            Timer::Sweep { term } => self.sweep(place, term),
            Timer::Tick { term } => self.tick(place, term),
            Timer::Deadline { run } => self.deadline_passed(place, run),
            Timer::Retry { run } => self.make_calls(place, run),
            _ => unreachable!("unexpected timer at a coordinator: {timer:?}"),
        }
    }

    pub(crate) fn coordinator_receives(&mut self, place: usize, sender: Sender, message: Message) {
        match message {
            Message::Call { call, ask } => {
                self.handle_request(place, Caller { sender, call, ask }, Freshness::Applied);
            }
            Message::Replied {
                transaction,
                request_hash,
                reply,
                ..
            } => {
                if let Node::Participant(member) = sender.node {
                    self.handle_member_reply(place, member, (transaction, request_hash), reply);
                }
            }
            Message::Log(message) => self.receive_log_message(place, sender, message),
            Message::Answered { .. } | Message::Input { .. } => {
                unreachable!("unexpected message to a coordinator: {message:?}")
            }
        }
    }

    /// Continues after a proposal or a read barrier.
    pub(crate) fn run_continuation(&mut self, place: usize, then: Continuation, passed: LogResult) {
        match (then, passed) {
            (Continuation::Ready { term }, LogResult::Confirmed) => self.ready(place, term),
            (Continuation::Ready { .. }, _) => self.coordinators[place].driver.becomes_ready = false,
            (Continuation::RequestBarrier(caller), LogResult::Confirmed) => {
                self.handle_request(place, caller, Freshness::Confirmed);
            }
            (Continuation::RequestBarrier(caller), _) => self.refuse(place, &caller, RefusalReason::NoLeader),
            (Continuation::Proposal(caller) | Continuation::StartProposal(caller), passed) => {
                self.finish_proposal(place, caller, passed);
            }
            (Continuation::Run(run), passed) => self.run_recorded(place, run, passed),
        }
    }

    fn answer_caller(&mut self, place: usize, caller: &Caller, answer: CoordinatorReply) {
        let (me, call) = (Node::Coordinator(place as u8), caller.call);
        self.reply(me, caller.sender, Message::Answered { call, answer });
    }

    fn refuse(&mut self, place: usize, caller: &Caller, why: RefusalReason) {
        self.answer_caller(place, caller, CoordinatorReply::Refused(why));
    }

    pub(crate) fn leads(&self, place: usize) -> bool {
        matches!(self.coordinators[place].replica.role, Role::Leader(_))
    }
}
