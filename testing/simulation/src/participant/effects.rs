//! Executes the effects of a branch in order. The participant may crash after each.

use unanimo_core::participant::{commit_witness, vote_witness};
use unanimo_core::{BranchEffect, BranchEffects, BranchInput, Output, Position, Resolution, TransactionId};

use crate::counters::Sometimes;
use crate::event::{Event, ResourceCall};
use crate::message::{Message, RefusalReason, Reply};
use crate::node::Node;
use crate::state::{BranchCaller, CallKind};
use crate::world::{Timer, World};

impl World {
    pub(super) fn execute_branch_effects(
        &mut self,
        node_index: usize,
        id: TransactionId,
        effects: BranchEffects,
    ) {
        let node = Node::Participant(node_index as u8);
        for effect in effects {
            match effect {
                BranchEffect::Prepare(_)
                | BranchEffect::Join(_)
                | BranchEffect::Extend { .. }
                | BranchEffect::RequestVote { .. }
                | BranchEffect::Commit { .. }
                | BranchEffect::Abort { .. } => self.start_resource_call(node_index, id, effect),
                BranchEffect::Record(record) => self.record(node_index, id, record),
                BranchEffect::RecordUnforced(record) => _ = self.write(node_index, record, false),
                BranchEffect::Inquire => self.queue_inquiry(node_index, id),
                BranchEffect::Refuse(ref violation) => {
                    self.observer.alarm(node, id, violation);
                    self.answer(node_index, id, &effect);
                }
                BranchEffect::Ignored(_) => {}
                answer => self.answer(node_index, id, &answer),
            }
            if self.crash_point(node) {
                return;
            }
        }
    }

    /// Answers the callers that wait for this effect. `Answer` and `AnswerJoin` are for the latest caller
    /// only.
    fn answer(&mut self, node_index: usize, id: TransactionId, effect: &BranchEffect) {
        let entry = self.participants[node_index].branches.get_mut(&id);
        let Some(entry) = entry else { return };
        let others = match effect {
            BranchEffect::AnswerJoin(_) | BranchEffect::Answer(_) => entry.callers.len() - 1,
            _ => 0,
        };
        for caller in entry.callers.split_off(others) {
            match self.reply_to(node_index, id, caller, effect) {
                Some(reply) => self.respond(node_index, id, caller, reply),
                None => {
                    let entry = self.participants[node_index].branches.get_mut(&id);
                    entry.into_iter().for_each(|entry| entry.callers.push(caller));
                }
            }
        }
    }

    /// Converts an effect to the reply for a caller of the branch. None if the caller waits for another
    /// effect.
    pub(super) fn reply_to(
        &self,
        node_index: usize,
        id: TransactionId,
        caller: BranchCaller,
        effect: &BranchEffect,
    ) -> Option<Reply> {
        let node = &self.participants[node_index];
        Some(match (caller.kind, effect) {
            (CallKind::Join, BranchEffect::AnswerPendingJoin(answer) | BranchEffect::AnswerJoin(answer)) => {
                Reply::Joined(Some((node.process, answer.clone())))
            }
            (CallKind::Vote, BranchEffect::Vote(vote) | BranchEffect::Answer(vote)) => {
                let entry = node.branches.get(&id);
                let promised_at = entry.and_then(|entry| entry.promised_at);
                Reply::Voted(vote.clone(), vote_witness(vote, promised_at, node.start))
            }
            (CallKind::Commit | CallKind::Abort, BranchEffect::Refuse(_)) => {
                caller.refusal(RefusalReason::Violation)
            }
            (CallKind::Abort, BranchEffect::Acknowledge) => Reply::Acknowledged(None),
            (CallKind::Commit, BranchEffect::Acknowledge) => {
                let durable = Position(node.disks.used.journal.durable());
                match commit_witness(node.is_registered, node.start.generation, durable) {
                    None => caller.refusal(RefusalReason::Unregistered),
                    witness => Reply::Acknowledged(witness),
                }
            }
            _ => return None,
        })
    }

    pub(super) fn respond(
        &mut self,
        node_index: usize,
        transaction: TransactionId,
        caller: BranchCaller,
        reply: Reply,
    ) {
        if self.participants[node_index].handlers.contains_key(&caller.call) {
            return self.end_handler(node_index, transaction, caller.call, reply);
        }
        let message = Message::Replied {
            transaction,
            request_hash: caller.request_hash,
            call: caller.call,
            reply,
        };
        self.reply(Node::Participant(node_index as u8), caller.sender, message);
    }

    /// Starts a call of the resource manager, which takes simulated time.
    fn start_resource_call(&mut self, node_index: usize, transaction: TransactionId, work: BranchEffect) {
        let (at, what) = (node_index as u8, ResourceCall::of(&work));
        self.observer.record_event(&Event::WorkBegan {
            at,
            transaction,
            what,
        });
        let (incarnation, _) = self.incarnation(Node::Participant(at));
        let node = &mut self.participants[node_index];
        node.work_count += 1;
        let count = u64::from(incarnation) << 32 ^ node.work_count;
        let (me, work) = (Node::Participant(at), Box::new(work));
        let range = (self.knobs.work_min_us, self.knobs.work_max_us);
        let duration = self.duration_at(me, "work", count, range);
        self.set_timer(me, duration, Timer::WorkDone { transaction, work });
    }

    pub(super) fn finish_resource_call(
        &mut self,
        node_index: usize,
        transaction: TransactionId,
        work: BranchEffect,
    ) {
        let what = ResourceCall::of(&work);
        let bank = &mut self.participants[node_index].disks.used.bank;
        let before = bank.books.balance;
        let mut repeated = false;
        let mut input = match work {
            BranchEffect::Prepare(operation)
            | BranchEffect::Join(operation)
            | BranchEffect::Extend { operation, .. } => {
                BranchInput::Resolved(bank.prepare(transaction, &operation))
            }
            BranchEffect::RequestVote { redo } => {
                BranchInput::Resolved(Resolution::Yes { redo, result: None })
            }
            BranchEffect::Commit { redo } => {
                repeated = !bank.commit(transaction, &redo);
                BranchInput::Applied
            }
            _ => {
                bank.abort(transaction);
                BranchInput::Applied
            }
        };
        let balance = bank.books.balance;
        // The time makes the result of each run differ. Debits have none, so that a plain Yes occurs, too.
        if let BranchInput::Resolved(Resolution::Yes { redo, result }) = &mut input
            && !redo.starts_with(b"-")
        {
            *result = Some(Output::new(self.now.to_string()));
        }
        self.observer.record_event(&Event::WorkDone {
            at: node_index as u8,
            transaction,
            what,
            result: format!("{input:?}"),
            repeated,
            changed: balance != before,
            balance,
        });
        if !self.crash_point(Node::Participant(node_index as u8)) {
            self.step_branch(node_index, transaction, input, None);
        } else if what == ResourceCall::Commit {
            self.observer.sometimes(Sometimes::CrashedBetweenEffectAndRecord);
        }
    }
}
