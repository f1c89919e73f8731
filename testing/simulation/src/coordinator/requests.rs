//! Requests of initiators and participants.

use unanimo_core::attempt::Attempt;
use unanimo_core::coordinator::{
    self, AbortStep, ClientKey, CommitRequest, CommitStep, Freshness, KeyResolution, KeyStep, KeyedRequest,
    OutcomeStep, bind_key, resolve_key,
};
use unanimo_core::registration::RegistrationReply;
use unanimo_core::table::{Command, CommandResult, KeyBinding, KeySlot};
use unanimo_core::{Decision, RequestHash, TransactionId};

use crate::counters::Sometimes;
use crate::event::Event;
use crate::log::LogResult;
use crate::message::{CoordinatorReply, CoordinatorRequest, RefusalReason};
use crate::node::Node;
use crate::state::{Caller, Continuation};
use crate::world::World;

pub(super) enum RequestStep {
    Answer(CoordinatorReply),
    /// Re-evaluates the request after a read barrier.
    ReadBarrier,
    /// Answers when the active transaction is decided. `RequestHash::NONE` matches whichever request is
    /// active under the id.
    Join(TransactionId, RequestHash),
    /// Answers with the result of this proposal.
    Propose(Command),
    /// Like `Propose`, for a command that binds an idempotency key to a transaction that starts once the key
    /// is bound.
    Start(Command),
    /// Takes this step for a caller whose key is bound to such an attempt.
    Bound(Attempt, Box<Self>),
}

impl RequestStep {
    fn decided(transaction: TransactionId, decision: Decision) -> Self {
        Self::Answer(CoordinatorReply::decided(transaction, decision))
    }
}

impl World {
    pub(super) fn handle_request(&mut self, node_index: usize, caller: Caller, freshness: Freshness) {
        let next = self.plan_request(node_index, &caller, freshness);
        self.proceed(node_index, caller, next);
    }

    fn proceed(&mut self, node_index: usize, mut caller: Caller, next: Result<RequestStep, RefusalReason>) {
        match next {
            Err(why) => self.refuse(node_index, &caller, why),
            Ok(RequestStep::Answer(answer)) => self.answer_caller(node_index, &caller, answer),
            Ok(RequestStep::Bound(attempt, step)) => {
                caller.bound = attempt;
                self.proceed(node_index, caller, Ok(*step));
            }
            Ok(RequestStep::ReadBarrier) => self.barrier(node_index, Continuation::RequestBarrier(caller)),
            Ok(RequestStep::Join(transaction, hash)) => self.join_run(node_index, caller, transaction, hash),
            Ok(RequestStep::Propose(command)) => {
                self.propose(node_index, Some(command), Some(Continuation::Proposal(caller)));
            }
            Ok(RequestStep::Start(command)) => {
                self.propose(
                    node_index,
                    Some(command),
                    Some(Continuation::StartProposal(caller)),
                );
                self.report_load(node_index);
            }
        }
    }

    fn plan_request(
        &mut self,
        node_index: usize,
        caller: &Caller,
        freshness: Freshness,
    ) -> Result<RequestStep, RefusalReason> {
        let is_ready = self.coordinators[node_index].driver.ready.is_some();
        Ok(match &caller.request {
            CoordinatorRequest::Begin => {
                let time = self.id_clocks(node_index).begin(is_ready);
                RequestStep::Answer(CoordinatorReply::Begun(time.ok_or(RefusalReason::NoLeader)?))
            }
            CoordinatorRequest::Outcome { transaction } => {
                match coordinator::outcome(&self.rules(node_index), *transaction, freshness)? {
                    OutcomeStep::Answer(decision) => RequestStep::decided(*transaction, decision),
                    OutcomeStep::ReadBarrier if !is_ready => return Err(RefusalReason::NoLeader),
                    OutcomeStep::ReadBarrier => RequestStep::ReadBarrier,
                    OutcomeStep::Undecided => RequestStep::Answer(CoordinatorReply::Undecided),
                }
            }
            CoordinatorRequest::Inquire(inquiries) => self.answer_inquiries(node_index, inquiries, freshness),
            _ if !is_ready => return Err(RefusalReason::NoLeader),
            CoordinatorRequest::Submit {
                transaction,
                request,
                key,
                after,
            } => {
                let (request, after) = (CommitRequest::one_shot(*transaction, request), *after);
                let Some(key) = key else {
                    return self.join_or_start(node_index, &request, freshness);
                };
                let (key, attempt) = (&key.to_core(), key.attempt());
                let keyed = KeyedRequest {
                    key,
                    request,
                    attempt,
                    after,
                };
                match bind_key(&self.rules(node_index), &keyed, freshness)? {
                    KeyStep::Bound(binding) => {
                        self.run_bound_transaction(node_index, &binding, &keyed, freshness)?
                    }
                    KeyStep::ReadBarrier => RequestStep::ReadBarrier,
                    // The initiator's retries stand for the leader's wait.
                    KeyStep::AwaitRelease(_) => return Err(RefusalReason::Unknown),
                    KeyStep::Bind { starts: true, .. } if !self.has_capacity(node_index) => {
                        return Err(RefusalReason::Overloaded);
                    }
                    KeyStep::Bind { binding, starts } => {
                        if self.belongs_to_another(node_index, key) {
                            self.observer.sometimes(Sometimes::EqualKeyOfAnotherClient);
                        }
                        let key = key.key.clone();
                        let command = Command::Bind { key, binding, after };
                        match starts {
                            true => RequestStep::Start(command),
                            false => RequestStep::Propose(command),
                        }
                    }
                }
            }
            CoordinatorRequest::Commit {
                transaction,
                members,
                receipts,
            } => {
                let request = CommitRequest::interactive(*transaction, members, receipts);
                self.join_or_start(node_index, &request, freshness)?
            }
            CoordinatorRequest::Abort { transaction, members } => {
                let now = self.wall_clock(Node::Coordinator(node_index as u8));
                match coordinator::abort(&self.rules(node_index), *transaction, members, now, freshness)? {
                    AbortStep::Answer(decision) => RequestStep::decided(*transaction, decision),
                    AbortStep::ReadBarrier => RequestStep::ReadBarrier,
                    AbortStep::AbortActive => RequestStep::Join(*transaction, RequestHash::NONE),
                    AbortStep::Decide(proposal) => RequestStep::Propose(Command::Decide(proposal)),
                }
            }
            CoordinatorRequest::Register(command, _) => RequestStep::Propose(command.clone()),
        })
    }

    /// Answers a request with the result of its proposal.
    pub(super) fn finish_proposal(&mut self, node_index: usize, caller: Caller, result: LogResult) {
        let LogResult::Applied(applied) = result else {
            return self.refuse(node_index, &caller, RefusalReason::Unknown);
        };
        let next = match (&caller.request, applied) {
            (
                CoordinatorRequest::Submit {
                    transaction,
                    request,
                    key: Some(key),
                    after,
                },
                CommandResult::Bound(binding),
            ) => {
                let keyed = KeyedRequest {
                    key: &key.to_core(),
                    request: CommitRequest::one_shot(*transaction, request),
                    attempt: key.attempt(),
                    after: *after,
                };
                self.run_bound_transaction(node_index, &binding, &keyed, Freshness::Applied)
            }
            (CoordinatorRequest::Abort { transaction, .. }, CommandResult::Decided(record)) => {
                let decision = record.decision.clone();
                self.end_overtaken_voting(node_index, *transaction, &record);
                self.resume(node_index, *transaction, record);
                Ok(RequestStep::decided(*transaction, decision))
            }
            (CoordinatorRequest::Register(Command::Register { registration, .. }, purpose), applied) => {
                let reply = RegistrationReply::of(*purpose, registration, &applied);
                Ok(RequestStep::Answer(CoordinatorReply::Registered(
                    registration.witness,
                    reply,
                )))
            }
            (_, _) => Err(RefusalReason::Expired),
        };
        self.proceed(node_index, caller, next);
    }

    /// Whether another client has used the key first.
    fn belongs_to_another(&self, node_index: usize, key: &ClientKey) -> bool {
        let table = &self.coordinators[node_index].replica.table;
        let first = table.bindings().get(&KeySlot::from(key.key.clone()));
        first.is_some_and(|first| first.owner.is_some() && first.owner != key.client)
    }

    /// Runs the transaction that the key is bound to.
    fn run_bound_transaction(
        &mut self,
        node_index: usize,
        binding: &KeyBinding,
        keyed: &KeyedRequest<'_>,
        freshness: Freshness,
    ) -> Result<RequestStep, RefusalReason> {
        let transaction = keyed.request.transaction;
        if transaction != binding.transaction {
            self.observer.sometimes(Sometimes::KeyFoundItsTransaction);
        }
        let (attempt, step) = match resolve_key(&self.rules(node_index), binding, keyed)? {
            KeyResolution::Outlived(decision) => {
                (&Attempt::Only, RequestStep::decided(transaction, decision))
            }
            KeyResolution::Decided(decision) => (
                &binding.attempt,
                RequestStep::decided(binding.transaction, decision),
            ),
            KeyResolution::AwaitDecision => return Err(RefusalReason::Unknown),
            KeyResolution::Adopt(_) => unreachable!("no interactive transaction has a key"),
            KeyResolution::Run => {
                let request = keyed.request.under(binding.transaction);
                (
                    &binding.attempt,
                    self.join_or_start(node_index, &request, freshness)?,
                )
            }
        };
        Ok(RequestStep::Bound(attempt.clone(), Box::new(step)))
    }

    /// Answers from the table, joins the active transaction, or starts one.
    fn join_or_start(
        &mut self,
        node_index: usize,
        request: &CommitRequest<'_>,
        freshness: Freshness,
    ) -> Result<RequestStep, RefusalReason> {
        let (transaction, hash) = (request.transaction, request.request_hash);
        match coordinator::commit(&self.rules(node_index), request, freshness)? {
            CommitStep::Answer(decision) => {
                self.observer.sometimes(Sometimes::DuplicateAnsweredFromTheTable);
                return Ok(RequestStep::decided(transaction, decision));
            }
            CommitStep::ReadBarrier => return Ok(RequestStep::ReadBarrier),
            CommitStep::JoinOrStart => {}
        }
        if self.coordinators[node_index].driver.ready.is_none() {
            return Err(RefusalReason::NoLeader);
        }
        if freshness == Freshness::Confirmed {
            self.observer.sometimes(Sometimes::UnknownMemberFoundRegistered);
        }
        if let Some(run) = self.coordinators[node_index].driver.runs.get(&transaction) {
            self.observer
                .sometimes(match run.transaction.request_hash() == hash {
                    true => Sometimes::DuplicateJoinedARun,
                    false => Sometimes::RivalRequestWaited,
                });
        } else if self.has_capacity(node_index) {
            let begun = request.start(self.voting_deadline(node_index));
            self.start_run(node_index, begun);
        } else {
            return Err(RefusalReason::Overloaded);
        }
        Ok(RequestStep::Join(transaction, hash))
    }

    /// Whether another transaction may start (R14).
    pub(super) fn has_capacity(&self, node_index: usize) -> bool {
        self.coordinators[node_index].in_flight() < self.knobs.in_flight
    }

    pub(super) fn report_load(&mut self, node_index: usize) {
        let (count, limit) = (self.coordinators[node_index].in_flight(), self.knobs.in_flight);
        let node = Node::Coordinator(node_index as u8);
        self.observer.record_event(&Event::Load { node, count, limit });
    }
}
