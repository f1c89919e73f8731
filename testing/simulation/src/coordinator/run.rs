//! A `Run` drives one transaction at the leader of one term, and executes the transaction's effects in order.

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_core::coordinator::{other_generation, recorded_answer};
use unanimo_core::table::{Command, CommandResult, DecisionRecord, View as _};
use unanimo_core::{
    BranchInput, Decision, PrepareRequest, RequestHash, Timestamp, Transaction, TransactionEffect,
    TransactionId, TransactionInput,
};

use crate::counters::Sometimes;
use crate::event::Event;
use crate::log::LogResult;
use crate::message::{CoordinatorReply, CoordinatorRequest, Message, RefusalReason, Reply};
use crate::node::{Node, participant_index};
use crate::schedule::MS;
use crate::state::{Call, Caller, Continuation, Run, RunId};
use crate::world::{Timer, World};

/// Base of the exponential backoff of a refused call.
const INITIAL_BACKOFF_MS: u64 = 20;

impl World {
    /// The voting deadline of a transaction that starts now, by this node's clock.
    pub(super) fn voting_deadline(&self, node_index: usize) -> Timestamp {
        let voting = Duration::from_millis(self.knobs.voting_ms);
        self.wall_clock(Node::Coordinator(node_index as u8)).after(voting)
    }

    pub(super) fn start_run(
        &mut self,
        node_index: usize,
        (transaction, effects): (Transaction, Vec<TransactionEffect>),
    ) {
        let (node, id) = (Node::Coordinator(node_index as u8), transaction.id());
        self.observer.record_event(&Event::TransactionMoved {
            node,
            transaction: id,
            request_hash: transaction.request_hash(),
            from: None,
            to: transaction.phase(),
        });
        let voting = self.knobs.voting_ms * MS;
        let driver = &mut self.coordinators[node_index].driver;
        driver.run_count += 1;
        let number = driver.run_count;
        let decided = |decision| CoordinatorReply::decided(id, decision);
        let run = Run {
            number,
            deadline: self.now + voting,
            answer: transaction.decision().cloned().map(decided),
            waiting: Vec::new(),
            calls: BTreeMap::new(),
            is_recording: false,
            transaction,
        };
        driver.runs.insert(id, run);
        self.report_load(node_index);
        self.set_timer(node, voting, Timer::Deadline { run: (id, number) });
        self.execute_transaction_effects(node_index, (id, number), effects);
    }

    /// Delivers a recorded decision, unless a delivery is active.
    pub(super) fn resume(&mut self, node_index: usize, id: TransactionId, record: DecisionRecord) {
        let driver = &self.coordinators[node_index].driver;
        if driver.ready.is_some() && !record.is_ended() && !driver.runs.contains_key(&id) {
            self.start_run(node_index, Transaction::resumed(id, record));
        }
    }

    /// Hands the record of an abort to a run that started while the abort was being replicated.
    pub(super) fn end_overtaken_voting(
        &mut self,
        node_index: usize,
        id: TransactionId,
        record: &DecisionRecord,
    ) {
        let found = self.coordinators[node_index].driver.runs.get_mut(&id);
        if let Some(found) = found.filter(|found| found.is_preparing()) {
            found.calls.clear();
            let run = (id, found.number);
            self.step_run(
                node_index,
                run,
                TransactionInput::DecisionRecorded(record.clone()),
            );
        }
    }

    /// Adds a waiting caller to the run. A caller with the run's request gets the run's answer. An `Abort`
    /// call also asks the run to abort.
    pub(super) fn join_run(
        &mut self,
        node_index: usize,
        caller: Caller,
        id: TransactionId,
        hash: RequestHash,
    ) {
        let Some(run) = self.coordinators[node_index].driver.runs.get_mut(&id) else {
            return self.refuse(node_index, &caller, RefusalReason::Unknown);
        };
        let (number, aborts) = (
            run.number,
            matches!(caller.request, CoordinatorRequest::Abort { .. }),
        );
        run.waiting.push((caller, hash));
        self.answer_run(node_index, id, None);
        if aborts {
            self.step_run(node_index, (id, number), TransactionInput::AbortRequested);
        }
    }

    /// Answers the callers of a run once it has an answer. A caller with a different request gets the answer
    /// from the table.
    fn answer_run(&mut self, node_index: usize, id: TransactionId, answer: Option<CoordinatorReply>) {
        let node = &mut self.coordinators[node_index];
        let record = node.replica.table.records().get(&id).cloned();
        let run = node.driver.runs.get_mut(&id);
        let Some(run) = run else { return };
        run.answer = run.answer.take().or(answer);
        let (ours, answer) = (run.transaction.request_hash(), run.answer.clone());
        let answered = answer.as_ref().map(|_| std::mem::take(&mut run.waiting));
        for (caller, hash) in answered.into_iter().flatten() {
            let recorded = record.clone().map(|record| recorded_answer(id, record, hash));
            let answer = match (&answer, recorded) {
                (Some(answer), _) if hash == ours || hash == RequestHash::NONE => answer.clone(),
                (_, Some(Ok(decision))) => CoordinatorReply::decided(id, decision),
                (_, Some(Err(refusal))) => CoordinatorReply::Refused(refusal.into()),
                (_, None) => CoordinatorReply::Refused(RefusalReason::Unknown),
            };
            self.answer_caller(node_index, &caller, answer);
        }
    }

    /// Ends a run, and refuses its waiting callers with this reason.
    fn drop_run(&mut self, node_index: usize, id: TransactionId, why: RefusalReason) {
        let run = self.coordinators[node_index].driver.runs.remove(&id);
        for (caller, _) in run.into_iter().flat_map(|run| run.waiting) {
            self.refuse(node_index, &caller, why);
        }
    }

    /// Gives the transaction an input, unless this run has ended or a later run has replaced it.
    fn step_run(&mut self, node_index: usize, run: RunId, input: TransactionInput) {
        let now = self.wall_clock(Node::Coordinator(node_index as u8));
        let found = self.coordinators[node_index].driver.run(run);
        let Some(found) = found else { return };
        let from = found.transaction.phase().clone();
        let effects = found.transaction.step(input, now);
        let to = found.transaction.phase();
        if std::mem::discriminant(&from) != std::mem::discriminant(to) {
            self.observer.record_event(&Event::TransactionMoved {
                node: Node::Coordinator(node_index as u8),
                transaction: run.0,
                request_hash: found.transaction.request_hash(),
                from: Some(&from),
                to,
            });
        }
        self.execute_transaction_effects(node_index, run, effects);
    }

    /// Executes the effects in order. The node may crash after each.
    fn execute_transaction_effects(
        &mut self,
        node_index: usize,
        run: RunId,
        effects: Vec<TransactionEffect>,
    ) {
        let (node, id) = (Node::Coordinator(node_index as u8), run.0);
        for effect in effects {
            let found = self.coordinators[node_index].driver.run(run);
            let Some(found) = found else { return };
            match effect {
                TransactionEffect::Prepare { ref participant, .. }
                | TransactionEffect::Deliver { ref participant, .. } => {
                    let call = Call {
                        attempts: 0,
                        due: self.now,
                        effect: effect.clone(),
                    };
                    found.calls.insert(participant_index(participant) as u8, call);
                    // Skips the crash point below: `make_calls` sends the call, and has a crash point after
                    // it.
                    continue;
                }
                TransactionEffect::Decide(proposal) => {
                    // Cancels the pending Prepare calls, because the decision does not depend on their votes.
                    found.calls.clear();
                    let then = Some(Continuation::Run(run));
                    self.propose(node_index, Some(Command::Decide(proposal)), then);
                }
                TransactionEffect::Answer(decision) => {
                    self.answer_run(node_index, id, Some(CoordinatorReply::decided(id, decision)));
                }
                TransactionEffect::AnswerMismatch { .. } => {
                    let refused = CoordinatorReply::Refused(RefusalReason::Mismatch);
                    self.answer_run(node_index, id, Some(refused));
                }
                TransactionEffect::RecordAcknowledged(command) => {
                    found.is_recording = true;
                    self.propose(node_index, Some(command), Some(Continuation::Run(run)));
                }
                TransactionEffect::Ignored(_) => {}
                TransactionEffect::Alarm(violation) => self.observer.alarm(node, id, &violation),
            }
            if self.crash_point(node) {
                return;
            }
        }
        self.make_calls(node_index, run);
    }

    /// Makes the calls that are due. A decided run with no calls left records its acknowledgements and ends.
    /// If too many runs are delivering decisions, a delivery that needs a retry is parked: the run drops it,
    /// and the sweep resumes it from the table.
    pub(super) fn make_calls(&mut self, node_index: usize, run: RunId) {
        let (me, now, cluster) = (
            Node::Coordinator(node_index as u8),
            self.now,
            self.cluster.clone(),
        );
        let node = &mut self.coordinators[node_index];
        let Ok(horizon) = node.replica.table.horizon();
        let is_full = node.driver.completing() > self.knobs.completing;
        let Some(found) = node.driver.run(run) else { return };
        let (transaction, request_hash) = (run.0, found.transaction.request_hash());
        let mut messages = Vec::new();
        found.calls.retain(|member, call| {
            if call.due > now {
                return true;
            }
            let input = match &call.effect {
                TransactionEffect::Prepare {
                    operation, receipt, ..
                } => BranchInput::Prepare(PrepareRequest {
                    cluster: cluster.clone(),
                    members: found.transaction.members().clone(),
                    request_hash,
                    operation: operation.clone(),
                    receipt: receipt.clone(),
                    deadline: Timestamp::default(),
                }),
                _ if is_full && call.attempts > 0 => {
                    self.observer.sometimes(Sometimes::DeliveryParked);
                    return false;
                }
                TransactionEffect::Deliver { decision, .. } if *decision == Decision::Commit => {
                    BranchInput::Commit { request_hash }
                }
                _ => BranchInput::Abort,
            };
            call.attempts += 1;
            call.due = now + self.knobs.attempt_ms * MS;
            let message = Message::Input {
                transaction,
                request_hash,
                call: 0,
                remaining_ms: found.deadline.saturating_sub(now) / MS,
                input,
                watermark: horizon.known_watermark(),
            };
            messages.push((Node::Participant(*member), message));
            true
        });
        let is_over = found.transaction.decision().is_some() && found.calls.is_empty();
        if is_over && !found.is_recording {
            return match found.transaction.acknowledged_so_far() {
                Some(command) => {
                    found.is_recording = true;
                    self.propose(node_index, Some(command), Some(Continuation::Run(run)));
                }
                None => self.drop_run(node_index, run.0, RefusalReason::Unknown),
            };
        }
        if !messages.is_empty() {
            self.set_timer(me, self.knobs.attempt_ms * MS, Timer::Retry { run });
        }
        for (member, message) in messages {
            self.send(me, member, message);
            if self.crash_point(me) {
                return;
            }
        }
    }

    /// Continues with the result of a proposed decision or acknowledgement. If the result is unknown, the run
    /// is dropped, although the next leader may have the decision in its log.
    pub(super) fn finish_run_proposal(&mut self, node_index: usize, run: RunId, result: LogResult) {
        let found = self.coordinators[node_index].driver.run(run);
        let Some(found) = found else { return };
        match result {
            LogResult::Applied(CommandResult::Decided(record)) => {
                self.step_run(node_index, run, TransactionInput::DecisionRecorded(record));
            }
            LogResult::Applied(CommandResult::Superseded { participants }) => {
                // Sets the deadline timer again, because it may have fired without effect while the decision
                // was being proposed.
                let left = found.deadline.saturating_sub(self.now);
                self.step_run(
                    node_index,
                    run,
                    TransactionInput::PromisesSuperseded { participants },
                );
                self.set_timer(Node::Coordinator(node_index as u8), left, Timer::Deadline { run });
            }
            LogResult::Applied(CommandResult::Expired { .. }) => {
                self.drop_run(node_index, run.0, RefusalReason::Expired)
            }
            _ => self.drop_run(node_index, run.0, RefusalReason::Unknown),
        }
    }

    pub(super) fn handle_voting_deadline(&mut self, node_index: usize, run: RunId) {
        let found = self.coordinators[node_index].driver.run(run);
        if found.is_some_and(|run| run.is_preparing()) {
            self.observer.record_event(&Event::DeadlineFired {
                node: Node::Coordinator(node_index as u8),
                transaction: run.0,
                voting: self.knobs.voting_ms * MS,
                attempt: self.knobs.attempt_ms * MS,
            });
            self.step_run(node_index, run, TransactionInput::TimerFired);
        }
    }

    pub(super) fn handle_member_reply(
        &mut self,
        node_index: usize,
        member: u8,
        (id, hash): (TransactionId, RequestHash),
        reply: Reply,
    ) {
        let node = &mut self.coordinators[node_index];
        let run = node.driver.runs.get_mut(&id);
        let run = run.filter(|run| run.transaction.request_hash() == hash);
        let Some(run) = run else { return };
        let participant = self.ids[usize::from(member)].clone();
        let is_preparing = run.is_preparing();
        let call = run.calls.get_mut(&member);
        let input = match (reply, call) {
            // A vote counts while the run collects votes, even if it is late or a duplicate (R9).
            (Reply::Voted(vote, witness), _)
                if is_preparing
                    && other_generation(&node.replica.table, &participant, witness) == Ok(None) =>
            {
                self.observer.record_event(&Event::VoteReached {
                    node: Node::Coordinator(node_index as u8),
                    at: member,
                    transaction: id,
                    request_hash: hash,
                    vote: &vote,
                });
                TransactionInput::Voted {
                    participant,
                    vote,
                    witness,
                    promise: None,
                }
            }
            (Reply::Acknowledged(witness), Some(_)) if !is_preparing => {
                TransactionInput::Acknowledged { participant, witness }
            }
            // A vote that does not count, or a refusal: the call is retried with backoff.
            (Reply::Voted(..) | Reply::Refused { .. }, Some(call)) => {
                let delay = (INITIAL_BACKOFF_MS << call.attempts.min(10)).min(self.knobs.pause_max_ms);
                call.due = call.due.min(self.now + delay * MS);
                let run = (id, run.number);
                return self.set_timer(
                    Node::Coordinator(node_index as u8),
                    delay * MS,
                    Timer::Retry { run },
                );
            }
            _ => return,
        };
        run.calls.remove(&member);
        let run = (id, run.number);
        self.step_run(node_index, run, input);
    }
}
