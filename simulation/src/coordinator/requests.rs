//! Requests of initiators and participants.

use unanimo_core::coordinator::{
    self, AbortStep, CommitRequest, CommitStep, Freshness, KeyStep, OutcomeStep, bind_key, resolve_key,
};
use unanimo_core::table::{Binding, Command, CommandResult, KeySlot};
use unanimo_core::{ClientId, Decision, IdempotencyKey, Request, RequestHash, TransactionId};

use crate::counters::Sometimes;
use crate::event::Event;
use crate::log::LogResult;
use crate::message::{CoordinatorReply, CoordinatorRequest, RefusalReason};
use crate::node::Node;
use crate::state::{Caller, Continuation};
use crate::world::World;

pub(super) enum RequestStep {
    Answer(CoordinatorReply),
    /// Considers the request again after a read barrier.
    ReadBarrier,
    /// Answers when the active transaction is decided. `RequestHash::NONE` matches whichever request is active under the id.
    Join(TransactionId, RequestHash),
    /// Answers with the result of this proposal.
    Propose(Command),
    /// Like `Propose`, for a command that binds an idempotency key to a transaction that starts once the key is bound.
    Start(Command),
}

impl RequestStep {
    fn decided(transaction: TransactionId, decision: Decision) -> Self {
        Self::Answer(CoordinatorReply::Decided(transaction, decision))
    }
}

impl World {
    pub(super) fn handle_request(&mut self, place: usize, caller: Caller, freshness: Freshness) {
        let next = self.plan_request(place, &caller, freshness);
        self.proceed(place, caller, next);
    }

    fn proceed(&mut self, place: usize, caller: Caller, next: Result<RequestStep, RefusalReason>) {
        match next {
            Err(why) => self.refuse(place, &caller, why),
            Ok(RequestStep::Answer(answer)) => self.answer_caller(place, &caller, answer),
            Ok(RequestStep::ReadBarrier) => self.barrier(place, Continuation::RequestBarrier(caller)),
            Ok(RequestStep::Join(transaction, hash)) => self.join_run(place, caller, transaction, hash),
            Ok(RequestStep::Propose(command)) => {
                self.propose(place, Some(command), Some(Continuation::Proposal(caller)));
            }
            Ok(RequestStep::Start(command)) => {
                self.propose(place, Some(command), Some(Continuation::StartProposal(caller)));
                self.report_load(place);
            }
        }
    }

    fn plan_request(
        &mut self,
        place: usize,
        caller: &Caller,
        freshness: Freshness,
    ) -> Result<RequestStep, RefusalReason> {
        let is_ready = self.coordinators[place].driver.ready.is_some();
        Ok(match &caller.ask {
            CoordinatorRequest::Begin => {
                let time = self.id_clocks(place).begin(is_ready);
                RequestStep::Answer(CoordinatorReply::Begun(time.ok_or(RefusalReason::NoLeader)?))
            }
            CoordinatorRequest::Outcome { transaction } => {
                match coordinator::outcome(&self.rules(place), *transaction, freshness)? {
                    OutcomeStep::Answer(decision) => RequestStep::decided(*transaction, decision),
                    OutcomeStep::ReadBarrier if !is_ready => return Err(RefusalReason::NoLeader),
                    OutcomeStep::ReadBarrier => RequestStep::ReadBarrier,
                    OutcomeStep::Undecided => RequestStep::Answer(CoordinatorReply::Undecided),
                }
            }
            CoordinatorRequest::Inquire(questions) => self.answer_inquiries(place, questions, freshness),
            _ if !is_ready => return Err(RefusalReason::NoLeader),
            CoordinatorRequest::Submit {
                transaction,
                request,
                key,
            } => {
                let Some(key) = key else {
                    let request = CommitRequest::one_shot(*transaction, request);
                    return self.join_or_start(place, &request, freshness);
                };
                let (key, client) = key.to_core();
                let named = (&key, client.as_ref());
                match bind_key(&self.rules(place), named, *transaction, request, freshness)? {
                    KeyStep::Bound(binding) => {
                        self.run_bound_transaction(place, &binding, (*transaction, request), freshness)?
                    }
                    KeyStep::ReadBarrier => RequestStep::ReadBarrier,
                    KeyStep::Bind { starts: true, .. } if !self.has_capacity(place) => {
                        return Err(RefusalReason::Overloaded);
                    }
                    KeyStep::Bind { binding, starts } => {
                        if self.belongs_to_another(place, &key, client.as_ref()) {
                            self.watch.sometimes(Sometimes::EqualKeyOfAnotherClient);
                        }
                        let command = Command::Bind { key, binding };
                        match starts {
                            true => RequestStep::Start(command),
                            false => RequestStep::Propose(command),
                        }
                    }
                }
            }
            CoordinatorRequest::Commit { transaction, members } => {
                let request = CommitRequest::interactive(*transaction, members);
                self.join_or_start(place, &request, freshness)?
            }
            CoordinatorRequest::Abort { transaction, members } => {
                let now = self.wall_clock(Node::Coordinator(place as u8));
                match coordinator::abort(&self.rules(place), *transaction, members, now, freshness)? {
                    AbortStep::Answer(decision) => RequestStep::decided(*transaction, decision),
                    AbortStep::ReadBarrier => RequestStep::ReadBarrier,
                    AbortStep::AbortActive => RequestStep::Join(*transaction, RequestHash::NONE),
                    AbortStep::Decide(proposal) => RequestStep::Propose(Command::Decide(proposal)),
                }
            }
            CoordinatorRequest::Register(command) => RequestStep::Propose(command.clone()),
        })
    }

    /// Answers a request with the result of its proposal.
    pub(super) fn finish_proposal(&mut self, place: usize, caller: Caller, passed: LogResult) {
        let LogResult::Applied(applied) = passed else {
            return self.refuse(place, &caller, RefusalReason::Unknown);
        };
        let next = match (&caller.ask, applied) {
            (
                CoordinatorRequest::Submit {
                    transaction, request, ..
                },
                CommandResult::Bound(binding),
            ) => self.run_bound_transaction(place, &binding, (*transaction, request), Freshness::Applied),
            (CoordinatorRequest::Abort { transaction, .. }, CommandResult::Decided(record)) => {
                let decision = record.decision.clone();
                self.resume(place, *transaction, record);
                Ok(RequestStep::decided(*transaction, decision))
            }
            (CoordinatorRequest::Register(_), applied) => Ok(RequestStep::Answer(
                CoordinatorReply::Registered(applied == CommandResult::Registered),
            )),
            (_, _) => Err(RefusalReason::Expired),
        };
        self.proceed(place, caller, next);
    }

    /// Whether another client has used the key first.
    fn belongs_to_another(&self, place: usize, key: &IdempotencyKey, client: Option<&ClientId>) -> bool {
        let table = &self.coordinators[place].replica.table;
        let first = table.bindings().get(&KeySlot::from(key.clone()));
        first.is_some_and(|first| first.owner.is_some() && first.owner.as_ref() != client)
    }

    /// Runs the transaction that the key is bound to.
    fn run_bound_transaction(
        &mut self,
        place: usize,
        binding: &Binding,
        (transaction, request): (TransactionId, &Request),
        freshness: Freshness,
    ) -> Result<RequestStep, RefusalReason> {
        if transaction != binding.transaction {
            self.watch.sometimes(Sometimes::KeyFoundItsTransaction);
        }
        match resolve_key(&self.rules(place), binding, transaction, request)? {
            Some(decision) => Ok(RequestStep::decided(transaction, decision)),
            None => {
                let request = CommitRequest::one_shot(binding.transaction, request);
                self.join_or_start(place, &request, freshness)
            }
        }
    }

    /// Answers from the table, joins the active transaction, or starts one.
    fn join_or_start(
        &mut self,
        place: usize,
        request: &CommitRequest<'_>,
        freshness: Freshness,
    ) -> Result<RequestStep, RefusalReason> {
        let (transaction, hash) = (request.transaction, request.request_hash);
        match coordinator::commit(&self.rules(place), request, freshness)? {
            CommitStep::Answer(decision) => {
                self.watch.sometimes(Sometimes::DuplicateAnsweredFromTheTable);
                return Ok(RequestStep::decided(transaction, decision));
            }
            CommitStep::ReadBarrier => return Ok(RequestStep::ReadBarrier),
            CommitStep::JoinOrStart => {}
        }
        if self.coordinators[place].driver.ready.is_none() {
            return Err(RefusalReason::NoLeader);
        }
        if freshness == Freshness::Confirmed {
            self.watch.sometimes(Sometimes::UnknownMemberFoundRegistered);
        }
        if let Some(run) = self.coordinators[place].driver.runs.get(&transaction) {
            self.watch
                .sometimes(match run.transaction.request_hash() == hash {
                    true => Sometimes::DuplicateJoinedARun,
                    false => Sometimes::RivalRequestWaited,
                });
        } else if self.has_capacity(place) {
            let begun = request.start(self.voting_deadline(place));
            self.start_run(place, begun);
        } else {
            return Err(RefusalReason::Overloaded);
        }
        Ok(RequestStep::Join(transaction, hash))
    }

    /// Whether another transaction may start (R14).
    pub(super) fn has_capacity(&self, place: usize) -> bool {
        self.coordinators[place].in_flight() < self.knobs.in_flight
    }

    pub(super) fn report_load(&mut self, place: usize) {
        let (count, limit) = (self.coordinators[place].in_flight(), self.knobs.in_flight);
        let node = Node::Coordinator(place as u8);
        self.watch.record_event(&Event::Load { node, count, limit });
    }
}
