//! Passes inputs to each branch sequentially.

use std::time::Duration;

use unanimo_core::participant::{Admission, commit_target};
use unanimo_core::{Branch, BranchEffect, BranchInput, BranchPhase, TransactionId};

use crate::counters::Sometimes;
use crate::event::Event;
use crate::message::{Message, RefusalReason, Reply};
use crate::node::{Node, Sender};
use crate::state::{BranchCaller, BranchEntry, CallKind};
use crate::world::{Timer, World};

impl World {
    pub(super) fn receive_input(&mut self, node_index: usize, sender: Sender, message: Message) {
        let Message::Input {
            mut transaction,
            request_hash,
            call,
            remaining_ms,
            mut input,
            watermark,
        } = message
        else {
            unreachable!("unexpected message to a participant: {message:?}")
        };
        let now = self.wall_clock(Node::Participant(node_index as u8));
        let participant = &mut self.participants[node_index];
        let deadline = now.after(Duration::from_millis(remaining_ms));
        let kind = match &mut input {
            BranchInput::Prepare(request) => {
                request.deadline = deadline;
                CallKind::Vote
            }
            BranchInput::Join(request) => {
                request.deadline = deadline;
                CallKind::Join
            }
            BranchInput::Commit { .. } => {
                transaction = commit_target(transaction, || participant.in_doubt.in_doubt().collect());
                CallKind::Commit
            }
            _ => CallKind::Abort,
        };
        participant.watermark.raise(watermark, now);
        let caller = BranchCaller {
            sender,
            request_hash,
            call,
            kind,
        };
        if participant.is_serving {
            self.step_branch(node_index, transaction, input, Some(caller));
        } else {
            let refusal = caller.refusal(RefusalReason::NoLeader);
            self.respond(node_index, transaction, caller, refusal);
        }
    }

    /// Gives one input to a branch and executes the effects. Does nothing if the participant is down.
    pub(super) fn step_branch(
        &mut self,
        node_index: usize,
        transaction: TransactionId,
        input: BranchInput,
        caller: Option<BranchCaller>,
    ) {
        let me = Node::Participant(node_index as u8);
        if !self.incarnation(me).1 {
            return;
        }
        if let Some(caller) = caller
            && let Some(reply) = self.reply_without_branch(node_index, transaction, caller, &input)
        {
            return self.respond(node_index, transaction, caller, reply);
        }
        let now = self.wall_clock(me);
        let node = &mut self.participants[node_index];
        let entry = node.branches.entry(transaction).or_insert_with(|| BranchEntry {
            branch: Branch::unknown(transaction),
            promised_at: None,
            callers: Vec::new(),
        });
        entry.callers.extend(caller);
        let (had_only_read, deadline) = (entry.branch.is_read_only(), entry.branch.voting_deadline(&input));
        let joins = matches!(input, BranchInput::Join(_));
        let from = entry.branch.phase().clone();
        let effects = entry.branch.advance(input, now);
        let only_read = !had_only_read && entry.branch.is_read_only();
        let (to, expires) = (entry.branch.phase().clone(), entry.branch.join_deadline());
        self.record_phase_change(node_index, transaction, &from, &to);
        if let Some(deadline) = expires.filter(|_| joins) {
            let left = deadline.since(now).as_micros() as u64;
            self.set_timer(me, left, Timer::JoinExpires { transaction });
        }
        self.execute_branch_effects(node_index, transaction, effects);
        let is_up = self.incarnation(me).1;
        let node = &mut self.participants[node_index];
        // This must follow the effects, because `read_only.insert` may evict the branch immediately, and the
        // callers need their answers first.
        if only_read && is_up {
            for forgotten in node.read_only.insert(transaction, deadline.unwrap_or(now), now) {
                node.branches.remove(&forgotten);
            }
        }
        let is_unknown = |entry: &BranchEntry| matches!(entry.branch.phase(), BranchPhase::Unknown);
        if node.branches.get(&transaction).is_some_and(is_unknown) {
            node.branches.remove(&transaction);
        }
    }

    fn record_phase_change(
        &mut self,
        node_index: usize,
        transaction: TransactionId,
        from: &BranchPhase,
        to: &BranchPhase,
    ) {
        if std::mem::discriminant(from) == std::mem::discriminant(to) {
            return;
        }
        let at = node_index as u8;
        self.observer.record_event(&Event::BranchMoved {
            at,
            transaction,
            from,
            to,
        });
        let now = Duration::from_micros(self.now);
        let node = &mut self.participants[node_index];
        match (from, to) {
            (_, BranchPhase::Prepared(promise)) => {
                node.in_doubt.note_prepared(transaction, promise.prepared_at, now);
            }
            (BranchPhase::Prepared(_), _) => node.in_doubt.note_resolved(transaction),
            (BranchPhase::Unknown, _) => {
                let (count, limit) = (node.in_flight(), self.knobs.branches_in_flight);
                let node = Node::Participant(at);
                self.observer.record_event(&Event::Load { node, count, limit });
            }
            _ => {}
        }
    }

    /// The reply to an input that is rejected before it reaches a branch: its transaction is closed or too
    /// far ahead, the participant is not registered, or there are too many branches.
    fn reply_without_branch(
        &mut self,
        node_index: usize,
        transaction: TransactionId,
        caller: BranchCaller,
        input: &BranchInput,
    ) -> Option<Reply> {
        let now = self.wall_clock(Node::Participant(node_index as u8));
        let node = &self.participants[node_index];
        if node.branches.contains_key(&transaction) {
            return None;
        }
        let durable = || node.durable.state.watermark();
        let why = match node.watermark.admit(transaction, input, now, durable) {
            Admission::Acknowledge => {
                if caller.kind == CallKind::Commit {
                    self.observer
                        .sometimes(Sometimes::LateCommitOfTheForgottenAcknowledged);
                }
                return self.reply_to(node_index, transaction, caller, &BranchEffect::Acknowledge);
            }
            Admission::Expired => RefusalReason::Expired,
            Admission::Premature => RefusalReason::Premature,
            Admission::Step if !input.begins() => return None,
            Admission::Step if !node.is_registered => RefusalReason::Unregistered,
            Admission::Step if node.in_flight() >= self.knobs.branches_in_flight => RefusalReason::Overloaded,
            Admission::Step => return None,
        };
        Some(caller.refusal(why))
    }

    pub(super) fn expire_join(&mut self, node_index: usize, transaction: TransactionId) {
        let entry = self.participants[node_index].branches.get(&transaction);
        if entry.is_some_and(|entry| entry.branch.join_deadline().is_some()) {
            self.observer.sometimes(Sometimes::JoinedWorkExpired);
            self.step_branch(node_index, transaction, BranchInput::DeadlinePassed, None);
        }
    }
}
