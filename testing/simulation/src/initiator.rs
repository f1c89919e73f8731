//! Initiators: a model of the client library for one call of an application.

use std::rc::Rc;

use unanimo_core::attempt::{NextAttempt, Standing};
use unanimo_core::{
    BranchInput, CallEnd, CallNumber, Decision, EarlierCall, Generation, JoinAnswer, JoinRequest,
    LastRefusal, Members, Operation, OperationId, Reach, Receipts, RequestHash, Timestamp, TransactionId,
};

use crate::counters::Sometimes;
use crate::event::{Conclusion, Event};
use crate::message::{CoordinatorReply, CoordinatorRequest, Message, RefusalReason, Reply};
use crate::node::{Node, participant_index};
use crate::rng::Rng;
use crate::schedule::{MS, Move, RequestKind, Time, Work, moves_line};
use crate::state::{Initiator, Stage};
use crate::world::{EPOCH_MS, Timer, World};

/// Timeout of the last retry, which an initiator without an outcome makes after the faults have stopped.
const LAST_TIMEOUT: Time = 60_000 * MS;
/// The most requests that a call sends under a key with attempts.
const MAX_REQUESTS: u8 = 3;
/// The transactions of later attempts have numbers from here on, above those of schedules.
const FIRST_LATER_ATTEMPT: u32 = 100_000;

impl World {
    fn work(&self, node_index: usize) -> Work {
        self.schedule.works[node_index].clone()
    }

    pub(crate) fn begin_work(&mut self, node_index: usize) {
        let work = self.work(node_index);
        let id = self.observer.names.id(work.transaction);
        let earlier = self.earlier_call(&work.kind, id);
        let initiator = &mut self.initiators[node_index];
        initiator.deadline = self.now + work.timeout_ms * MS;
        initiator.since = self.now;
        initiator.node = work.node % self.coordinators.len() as u8;
        initiator.id = id;
        initiator.earlier = earlier;
        let number = self.knobs.participants as u8;
        let existing = |moves: &[(u8, Move)]| -> Vec<(u8, Move)> {
            moves
                .iter()
                .copied()
                .filter(|(member, _)| *member < number)
                .collect()
        };
        match &work.kind {
            RequestKind::Submit { moves, .. } => {
                let moves = existing(moves);
                if moves.is_empty() {
                    return;
                }
                let request = self.request_of(&moves);
                if let Some(id) = self.initiators[node_index].id {
                    self.expect(id, request.hash(), &moves);
                }
                // A request with a key may run under the id of another transaction.
                for id in self.ids_under_the_same_key(&work) {
                    self.expect(id, request.hash(), &moves);
                }
                self.initiators[node_index].request = Some(request);
                self.initiators[node_index].stage = Stage::Requesting;
            }
            RequestKind::Interactive { moves, .. } => {
                // Skips the call if shrinking has removed one of its participants, because the later stages
                // would still call that participant.
                if moves.is_empty() || moves.iter().any(|(member, _)| *member >= number) {
                    return;
                }
                self.initiators[node_index].stage = Stage::Beginning;
            }
            RequestKind::Abort { .. } | RequestKind::Query => {
                if self.initiators[node_index].id.is_none() {
                    return;
                }
                self.initiators[node_index].stage = Stage::Requesting;
            }
        }
        self.attempt(node_index);
    }

    /// The earlier call that may have started the transaction, from the client library's point of view. The
    /// library knows whether the application has just generated the id.
    fn earlier_call(&self, kind: &RequestKind, id: Option<TransactionId>) -> EarlierCall {
        let is_new = id.is_none() || self.initiators.iter().all(|other| other.id != id);
        match kind {
            RequestKind::Interactive { .. } => EarlierCall::Join,
            RequestKind::Submit { key: None, .. } if is_new => EarlierCall::None,
            RequestKind::Submit { key: Some(_), .. } if is_new => EarlierCall::SameKey,
            RequestKind::Submit { .. } | RequestKind::Abort { .. } | RequestKind::Query => {
                EarlierCall::SameId
            }
        }
    }

    fn ids_under_the_same_key(&self, work: &Work) -> Vec<TransactionId> {
        let RequestKind::Submit { key: Some(key), .. } = &work.kind else {
            return Vec::new();
        };
        let same = self.schedule.works.iter().filter(
            |other| matches!(&other.kind, RequestKind::Submit { key: Some(of), .. } if of.owned() == key.owned()),
        );
        same.filter_map(|other| self.observer.names.id(other.transaction))
            .collect()
    }

    /// Records the balance changes that a request asks for, so that the final balances can be checked.
    fn expect(&mut self, id: TransactionId, hash: RequestHash, moves: &[(u8, Move)]) {
        self.observer.names.learn_request(id, hash);
        let requested_changes = self
            .observer
            .history
            .requested_changes
            .entry((id, hash))
            .or_default();
        requested_changes.clear();
        for (member, what) in moves {
            if let Move::By(by) = what {
                *requested_changes.entry(*member).or_default() += by;
            }
        }
    }

    fn attempt(&mut self, node_index: usize) {
        let work = self.work(node_index);
        self.calls += 1;
        let call = self.calls;
        let initiator = &mut self.initiators[node_index];
        initiator.call = call;
        let me = Node::Initiator(node_index as u16);
        let (stage, node, id) = (initiator.stage, initiator.node, initiator.id);
        let request = match (stage, &work.kind, id) {
            (Stage::Beginning, ..) => CoordinatorRequest::Begin,
            (Stage::Joining(which), RequestKind::Interactive { moves, is_nested, .. }, Some(id)) => {
                let behind = is_nested.then(|| &moves[1..]);
                return self.call_participant(node_index, call, id, moves[which], behind);
            }
            (Stage::Requesting, RequestKind::Submit { key, .. }, Some(transaction)) => {
                let Some(request) = initiator.request.clone() else {
                    return;
                };
                CoordinatorRequest::Submit {
                    transaction,
                    request,
                    key: *key,
                    after: initiator.after.map(|(after, _)| after),
                }
            }
            (Stage::Requesting, RequestKind::Interactive { moves, .. }, Some(transaction)) => {
                let receipts = Rc::clone(&initiator.receipts);
                let members = Rc::new(self.members_of(moves.iter().map(|(member, _)| *member)));
                CoordinatorRequest::Commit {
                    transaction,
                    members,
                    receipts,
                }
            }
            (Stage::Aborting, RequestKind::Interactive { moves, .. }, Some(transaction)) => {
                let members = Rc::new(self.members_of(moves.iter().map(|(member, _)| *member)));
                CoordinatorRequest::Abort { transaction, members }
            }
            (Stage::Requesting, RequestKind::Abort { members }, Some(transaction)) => {
                let count = self.knobs.participants as u8;
                let existing = members.iter().copied().filter(|member| *member < count);
                let members = Rc::new(self.members_of(existing));
                CoordinatorRequest::Abort { transaction, members }
            }
            (Stage::Requesting, RequestKind::Query, Some(transaction)) => {
                CoordinatorRequest::Outcome { transaction }
            }
            _ => return,
        };
        self.send(me, Node::Coordinator(node), Message::Call { call, request });
        self.set_timer(me, self.knobs.call_ms * MS, Timer::CallTimedOut { call });
    }

    /// The application's own call to a service. A nested call has a number, and the moves `behind` it.
    fn call_participant(
        &mut self,
        node_index: usize,
        call: u64,
        transaction: TransactionId,
        (member, what): (u8, Move),
        behind: Option<&[(u8, Move)]>,
    ) {
        let me = Node::Initiator(node_index as u16);
        let left = self.initiators[node_index].deadline.saturating_sub(self.now);
        let request = JoinRequest {
            cluster: self.cluster.clone(),
            operation: Operation::new(format!("{what}{}", moves_line(behind.unwrap_or_default()))),
            // The receiver fills in its generation.
            id: behind.map(|_| OperationId {
                generation: Generation::default(),
                call: CallNumber::new(1),
                index: 0,
            }),
            deadline: Timestamp::default(),
        };
        let message = Message::Input {
            transaction,
            request_hash: RequestHash::NONE,
            call,
            remaining_ms: left / MS,
            input: BranchInput::Join(request),
            watermark: None,
        };
        self.send(me, Node::Participant(member), message);
        self.set_timer(me, self.knobs.call_ms * MS, Timer::CallTimedOut { call });
    }

    pub(crate) fn initiator_timer(&mut self, node_index: usize, timer: Timer) {
        match timer {
            Timer::CallTimedOut { call } if self.initiators[node_index].call == call => {
                if let Stage::Joining(_) = self.initiators[node_index].stage {
                    return self.abort_joining(node_index);
                }
                self.handle_failed_attempt(node_index, None);
            }
            Timer::CallNext { call } if self.initiators[node_index].call == call => self.attempt(node_index),
            Timer::CallTimedOut { .. } | Timer::CallNext { .. } => {}
            _ => unreachable!("unexpected timer at an initiator: {timer:?}"),
        }
    }

    pub(crate) fn initiator_receives(&mut self, node_index: usize, _from: Node, message: Message) {
        match message {
            Message::Answered { call, answer } if self.initiators[node_index].call == call => {
                self.handle_coordinator_reply(node_index, answer)
            }
            Message::Replied {
                call,
                reply: Reply::Joined(answer),
                ..
            } if self.initiators[node_index].call == call => self.handle_join_reply(node_index, answer),
            Message::Replied {
                call,
                reply: Reply::Reported(receipts),
                ..
            } if self.initiators[node_index].call == call => self.handle_reports(node_index, receipts),
            Message::Answered { .. } | Message::Replied { .. } => {}
            other => unreachable!("unexpected message to an initiator: {other:?}"),
        }
    }

    fn handle_coordinator_reply(&mut self, node_index: usize, answer: CoordinatorReply) {
        if self.initiators[node_index].is_idle() {
            return;
        }
        match answer {
            CoordinatorReply::Registered(..) | CoordinatorReply::Inquired(_) => {
                unreachable!("unexpected reply to an initiator: {answer:?}")
            }
            CoordinatorReply::Decided(transaction, Decision::Commit, _) => {
                self.conclude(node_index, transaction, Conclusion::Committed);
            }
            CoordinatorReply::Decided(transaction, Decision::Abort(reason), answer) => {
                match answer.standing {
                    Standing::Final => self.conclude(node_index, transaction, Conclusion::Aborted),
                    Standing::Open => {
                        self.conclude(node_index, transaction, Conclusion::Failed);
                        let initiator = &self.initiators[node_index];
                        let has_tried = initiator.after.is_some() || initiator.id == Some(transaction);
                        if NextAttempt::after(reason.cause(), has_tried) != NextAttempt::LeaveToLaterCall {
                            self.request_next_attempt(node_index, transaction);
                        }
                    }
                }
            }
            CoordinatorReply::Begun(at) => self.handle_begin_reply(node_index, at),
            CoordinatorReply::Undecided => self.conclude_own(node_index, Conclusion::Undecided),
            CoordinatorReply::Refused(why) => self.handle_failed_attempt(node_index, Some(why)),
        }
    }

    fn handle_begin_reply(&mut self, node_index: usize, at: unanimo_core::Timestamp) {
        let work = self.work(node_index);
        if self.initiators[node_index].stage != Stage::Beginning {
            return;
        }
        let id = self.name_transaction(work.transaction, at);
        let RequestKind::Interactive { moves, .. } = &work.kind else {
            return;
        };
        let members: Members = self.members_of(moves.iter().map(|(member, _)| *member));
        self.expect(id, RequestHash::of_members(&members), moves);
        self.initiators[node_index].id = Some(id);
        self.initiators[node_index].stage = Stage::Joining(0);
        self.attempt(node_index);
    }

    fn handle_join_reply(&mut self, node_index: usize, answer: Option<(Generation, JoinAnswer)>) {
        let work = self.work(node_index);
        let RequestKind::Interactive { moves, aborts, .. } = &work.kind else {
            return;
        };
        let Stage::Joining(which) = self.initiators[node_index].stage else {
            return;
        };
        let Some((generation, JoinAnswer::Joined)) = answer else {
            return self.abort_joining(node_index);
        };
        let (member, _) = moves[which];
        let before = self.initiators[node_index].joined.insert(member, generation);
        // A participant that has restarted has lost the holds of earlier operations.
        if before.is_some_and(|before| before != generation) {
            return self.abort_joining(node_index);
        }
        let next = which + 1;
        self.initiators[node_index].stage = match (next < moves.len(), *aborts) {
            (true, _) => Stage::Joining(next),
            (false, false) => Stage::Requesting,
            (false, true) => Stage::Aborting,
        };
        self.attempt(node_index);
    }

    /// Continues after the only call of a nested transaction.
    fn handle_reports(&mut self, node_index: usize, receipts: Receipts) {
        let aborts = matches!(
            self.work(node_index).kind,
            RequestKind::Interactive { aborts: true, .. }
        );
        let initiator = &mut self.initiators[node_index];
        for (member, receipt) in &receipts {
            initiator
                .joined
                .insert(participant_index(member) as u8, receipt.generation);
        }
        initiator.receipts = Rc::new(receipts);
        initiator.stage = if aborts {
            Stage::Aborting
        } else {
            Stage::Requesting
        };
        self.attempt(node_index);
    }

    /// An operation has failed, may have failed, or was lost in a restart: the transaction can only be
    /// aborted.
    fn abort_joining(&mut self, node_index: usize) {
        self.initiators[node_index].stage = Stage::Aborting;
        self.attempt(node_index);
    }

    /// Handles a failed attempt. `why` is None if there was no reply.
    fn handle_failed_attempt(&mut self, node_index: usize, why: Option<RefusalReason>) {
        let initiator = &mut self.initiators[node_index];
        if initiator.is_idle() {
            return;
        }
        let is_final = why.is_some_and(RefusalReason::is_final);
        // The simulated network has no connections that could fail, so every attempt is written.
        let reach = match is_final || why.is_some_and(RefusalReason::started_nothing) {
            true => Reach::Refused,
            false => Reach::Unanswered,
        };
        initiator.reach = initiator.reach.max(reach);
        let conclusion = conclusion_from(initiator.earlier, initiator.reach, why);
        // A final refusal ends the call. Only mutant M21 concludes Aborted without an answer.
        if is_final || conclusion == Conclusion::Aborted {
            return self.conclude_own(node_index, conclusion);
        }
        if why != Some(RefusalReason::Overloaded) {
            initiator.node = (initiator.node + 1) % self.coordinators.len() as u8;
        }
        let initiator = &mut self.initiators[node_index];
        let backoff = initiator.backoff.next_delay().as_micros() as Time;
        if self.now + backoff >= initiator.deadline {
            self.conclude_own(node_index, conclusion);
            // The client library never names an attempt that may be undecided, but the cluster must not rely
            // on that.
            if let Some(undecided) = self.initiators[node_index].id {
                self.request_next_attempt(node_index, undecided);
            }
            return;
        }
        self.calls += 1;
        let call = self.calls;
        self.initiators[node_index].call = call;
        self.set_timer(
            Node::Initiator(node_index as u16),
            backoff,
            Timer::CallNext { call },
        );
    }

    fn conclude_own(&mut self, node_index: usize, conclusion: Conclusion) {
        match self.initiators[node_index].id {
            Some(id) => self.conclude(node_index, id, conclusion),
            // The call has no transaction id yet.
            None => self.initiators[node_index].stage = Stage::Done,
        }
    }

    fn conclude(&mut self, node_index: usize, transaction: TransactionId, conclusion: Conclusion) {
        let work = self.work(node_index);
        let stage = std::mem::replace(&mut self.initiators[node_index].stage, Stage::Done);
        let (request_hash, key) = match &work.kind {
            RequestKind::Submit { key, .. } => {
                let request = self.initiators[node_index].request.as_ref();
                (request.map(|request| request.hash()), *key)
            }
            RequestKind::Interactive { moves, .. } if stage == Stage::Requesting => {
                let members = self.members_of(moves.iter().map(|(member, _)| *member));
                (Some(RequestHash::of_members(&members)), None)
            }
            RequestKind::Interactive { .. } | RequestKind::Abort { .. } | RequestKind::Query => (None, None),
        };
        let asked_again = self.initiators[node_index].lacks_outcome();
        match conclusion {
            Conclusion::Unknown => self.observer.sometimes(Sometimes::OutcomeUnknownToItsInitiator),
            _ if asked_again => self.observer.sometimes(Sometimes::UnknownOutcomeRetried),
            _ => {}
        }
        if let (RequestKind::Interactive { is_nested, .. }, Conclusion::Committed) = (&work.kind, &conclusion)
        {
            self.observer.sometimes(match is_nested {
                true => Sometimes::NestedCommitted,
                false => Sometimes::InteractiveCommitted,
            });
        }
        let since = self.initiators[node_index].since;
        self.observer.record_event(&Event::Concluded {
            initiator: Node::Initiator(node_index as u16),
            since,
            transaction,
            request_hash,
            key,
            conclusion: &conclusion,
        });
        self.initiators[node_index].conclusion = Some(conclusion);
        // The application retries each call at most once, which bounds the number of calls.
        let is_first = self.initiators[node_index].earlier != EarlierCall::SameId;
        let mut rng = Rng::of(self.schedule.seed, "lost result", u64::from(work.transaction));
        if self.is_faulty && is_first && rng.permille(self.knobs.lost_results) {
            self.restart_application(node_index);
        }
    }

    /// Sends the request again under a new id, if its key has attempts. A new initiator does that, because
    /// each has one id.
    fn request_next_attempt(&mut self, node_index: usize, after: TransactionId) {
        let (previous, work) = (&self.initiators[node_index], self.work(node_index));
        let requests = 1 + previous.after.map_or(0, |(_, earlier)| earlier);
        let has_attempts =
            matches!(work.kind, RequestKind::Submit { key: Some(key), .. } if key.has_attempts);
        if !has_attempts || !self.is_faulty || requests == MAX_REQUESTS {
            return;
        }
        let index = self.initiators.len();
        let work = Work {
            at_ms: self.now / MS,
            transaction: FIRST_LATER_ATTEMPT + index as u32,
            node: previous.node,
            ..work
        };
        self.name_transaction(work.transaction, Timestamp::from_unix_ms(EPOCH_MS + work.at_ms));
        self.initiators.push(Initiator {
            after: Some((after, requests)),
            ..Initiator::new(&work)
        });
        Rc::make_mut(&mut self.schedule).works.push(work);
        self.begin_work(index);
    }

    /// The application restarts before it has stored the result, and retries the call with the same id and
    /// key.
    fn restart_application(&mut self, node_index: usize) {
        self.observer.sometimes(Sometimes::ResultLostAndCallRepeated);
        let work = self.work(node_index);
        let (ended, timeout) = (&self.initiators[node_index], work.timeout_ms * MS);
        let repeated = Initiator {
            node: ended.node,
            id: ended.id,
            request: ended.request.clone(),
            after: ended.after,
            joined: ended.joined.clone(),
            receipts: Rc::clone(&ended.receipts),
            ..Initiator::new(&work)
        };
        self.initiators.push(repeated);
        // An initiator and its work have the same index.
        Rc::make_mut(&mut self.schedule).works.push(work);
        self.call_again(self.initiators.len() - 1, timeout);
    }

    /// Retries the call if it ended without an outcome.
    pub(crate) fn retry_call(&mut self, node_index: usize) {
        if self.initiators[node_index].lacks_outcome() {
            self.call_again(node_index, LAST_TIMEOUT);
        }
    }

    /// Makes a call that reuses the id of an earlier call.
    fn call_again(&mut self, node_index: usize, timeout: Time) {
        let initiator = &mut self.initiators[node_index];
        initiator.stage = match self.schedule.works[node_index].kind {
            RequestKind::Interactive { aborts: true, .. } => Stage::Aborting,
            _ => Stage::Requesting,
        };
        if matches!(
            self.schedule.works[node_index].kind,
            RequestKind::Interactive { .. }
        ) && initiator.joined.len() < self.schedule.works[node_index].members()
        {
            initiator.stage = Stage::Aborting;
        }
        initiator.since = self.now;
        initiator.earlier = EarlierCall::SameId;
        initiator.reach = Reach::Unsent;
        initiator.backoff.reset();
        initiator.deadline = self.now + timeout;
        self.attempt(node_index);
    }
}

/// The conclusion if the call ends after this refusal. `why` is None if there was no reply.
fn conclusion_from(earlier: EarlierCall, reach: Reach, why: Option<RefusalReason>) -> Conclusion {
    let refusal = match why {
        Some(RefusalReason::Expired) => Some(LastRefusal::Expired),
        Some(why) if why.is_final() => Some(LastRefusal::Permanent),
        _ => None,
    };
    match (CallEnd::of(earlier, reach, refusal), why) {
        (CallEnd::Refused, Some(why)) => Conclusion::Refused(why),
        (CallEnd::Refused, None) => unreachable!("call ended as refused without a refusal reason"),
        (CallEnd::NotStarted, _) => Conclusion::NotStarted,
        (CallEnd::Expired, _) => Conclusion::Expired,
        (CallEnd::Unknown, Some(RefusalReason::Premature)) if reach == Reach::Refused => {
            Conclusion::Premature
        }
        (CallEnd::Unknown, _) => Conclusion::Unknown,
        (CallEnd::Aborted, _) => Conclusion::Aborted,
    }
}
