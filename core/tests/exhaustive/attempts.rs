//! Several attempts under one idempotency key (R12).
//!
//! Callers send requests under the key, and ask for the next attempt when they hear that it is open. A
//! request that was sent stays in flight, so a copy may arrive at any time, any number of times. The leader
//! runs the shipped `bind_key`, `resolve_key`, `query_key`, `commit`, `abort` and `table::apply`, in the
//! order of the node's driver.
//!
//! A proposed binding may be applied at any later time, or never. A transaction that has started may be
//! decided in any way at any later time, or never, because the main model shows that each gets at most one
//! decision. That covers the death of a leader between any two steps. A deposed leader is a copy of the table
//! that no longer changes, and that passes no read barrier. The retention window does not end.
//!
//! The checks do not ask `Attempt::standing` what is final, but derive it from the callers and the decisions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use stateright::{Model, Property};
use unanimo_core::attempt::{Attempt, Standing};
use unanimo_core::coordinator::{
    self, AbortStep, ClientKey, CommitRequest, CommitStep, Freshness, KeyQueryStep, KeyResolution, KeyStep,
    KeyedRequest, Refusal, bind_key, query_key, resolve_key,
};
use unanimo_core::table::{
    Addresses, ClusterIdentity, Command, CommandResult, DecisionTable, KeyBinding, Level, Proposal,
    RegistryEntry, Setting, Witness,
};
use unanimo_core::{
    AbortReason, Cause, Decision, IdempotencyKey, Limits, Members, Reason, Receipts, Results, Timestamp,
    TransactionId, Vote,
};

use super::names::{MEMBERS, NOW, Names, WINDOW};

/// The most requests that a caller sends. Each has its own transaction id, and both have the same number.
const REQUESTS: u8 = 3;

const ONE_COMMIT: &str = "at most one attempt commits";
const IN_TURN: &str = "an attempt starts only after the others are aborted, and none of them finally";
const FINAL: &str = "a final answer never changes";
const TRUE_ANSWERS: &str = "an answer has its attempt's decision, standing and own vote";
const LATE_COPY: &str = "a late copy of a request starts nothing";
const RELEASED: &str = "an attempt starts only after the members have released the others";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Binds the key for a single attempt.
    Single,
    Retrying,
    /// Like `Retrying`, but may also name its previous attempt without having heard of an abort.
    Hasty,
    /// Commits interactive transactions, each with another result of its own.
    Interactive,
    /// Aborts interactive transactions with a refusal of its own.
    Refusing,
}

#[derive(Clone, Copy, Debug)]
struct Caller {
    kind: Kind,
    /// Callers with the same number have equal requests.
    request: u8,
    /// The most attempts that it asks for.
    attempts: u8,
    client: &'static str,
    has_certificate: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SentRequest {
    after: Option<u8>,
    /// Whether the caller had heard that `after` is aborted.
    is_informed: bool,
    /// Whether the caller has got an answer, and the request had not bound the key by then.
    is_spent: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// Awaits the answer to this request.
    Asking(u8),
    /// This request waits at the leader for the decision of this transaction.
    Waiting(u8, u8),
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    table: Arc<DecisionTable>,
    /// The table of the deposed leader.
    stale: Option<Arc<DecisionTable>>,
    stages: Vec<Stage>,
    sent: BTreeMap<u8, SentRequest>,
    proposed: BTreeMap<u8, KeyBinding>,
    /// Every transaction that a leader has taken for the key's, with its binding.
    bound: BTreeMap<u8, KeyBinding>,
    started: BTreeSet<u8>,
    /// The requests that have waited for the release of an attempt, and may give up.
    held_back: BTreeSet<u8>,
    broken: Option<&'static str>,
}

/// Whether the caller gets the reply to this copy of its request.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Reply {
    Heard,
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Arrive(u8, Reply),
    ArriveAtDeposed(u8),
    Apply(u8, Reply),
    /// Commits, or aborts for this cause.
    Decide(u8, Option<Cause>),
    /// The caller with this number gets the decision that it waits for, or repeats its request.
    EndWait(u8, Reply),
    Hurry(u8),
    /// The member acknowledges the abort of this transaction.
    Release(u8),
    /// The leader ends the wait of this request.
    GiveUp(u8),
    Depose,
}

struct Leader<'a>(&'a DecisionTable);

impl coordinator::Node for Leader<'_> {
    type Table = DecisionTable;
    type Error = Refusal;

    fn table(&self) -> &DecisionTable {
        self.0
    }

    fn is_active(&self, _: TransactionId) -> bool {
        false
    }

    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn future_tolerance(&self) -> Duration {
        Duration::MAX
    }

    fn majority_time(&self) -> Option<Timestamp> {
        None
    }
}

struct Attempts {
    callers: Vec<Caller>,
    may_depose: bool,
    /// Whether a member holds the work of a busy attempt until a step of its own.
    has_holds: bool,
    names: Names,
    receipts: Receipts,
}

impl Attempts {
    fn new(callers: &[Caller], may_depose: bool) -> Self {
        let last = callers.len() as u8 * REQUESTS - 1;
        Self {
            callers: callers.to_vec(),
            may_depose,
            has_holds: false,
            names: Names::new(&[(last, 0b11), (last, 0b01)]),
            receipts: Receipts::new(),
        }
    }

    fn caller(&self, request: u8) -> Caller {
        self.callers[usize::from(request / REQUESTS)]
    }

    fn key(&self, request: u8) -> ClientKey {
        let caller = self.caller(request);
        ClientKey {
            key: IdempotencyKey::new("key").unwrap(),
            client: caller.has_certificate.then(|| caller.client.parse().unwrap()),
            holder: None,
        }
    }

    fn work(&self, request: u8) -> CommitRequest<'_> {
        let (id, caller) = (self.names.id(request), self.caller(request));
        let work = self.names.request(caller.request);
        match caller.kind {
            Kind::Single | Kind::Retrying | Kind::Hasty => CommitRequest::one_shot(id, work),
            Kind::Interactive | Kind::Refusing => {
                CommitRequest::interactive(id, work.members(), &self.receipts)
            }
        }
    }

    fn attempt(&self, request: u8) -> Attempt {
        let vote = match self.caller(request).kind {
            Kind::Single => return Attempt::Only,
            Kind::Retrying | Kind::Hasty => return Attempt::OneShot,
            Kind::Interactive => Vote::yes(request),
            Kind::Refusing => Vote::refuse(request),
        };
        let members = self.work(request).members().clone();
        Attempt::Interactive { members, vote }
    }

    fn with_keyed<T>(&self, state: &State, request: u8, then: impl FnOnce(&KeyedRequest<'_>) -> T) -> T {
        then(&KeyedRequest {
            key: &self.key(request),
            request: self.work(request),
            attempt: &self.attempt(request),
            after: state.sent[&request].after.map(|after| self.names.id(after)),
        })
    }

    fn decision(&self, table: &DecisionTable, transaction: u8) -> Option<Decision> {
        let record = table.records().get(&self.names.id(transaction));
        record.map(|record| record.decision.clone())
    }

    /// The standing that the key must have after this transaction, if it is decided.
    fn standing(&self, state: &State, transaction: u8) -> Option<Standing> {
        let is_open = match self.decision(&state.table, transaction)? {
            Decision::Commit => false,
            Decision::Abort(reason) => reason.cause() != Cause::Refused,
        };
        Some(match self.caller(transaction).kind {
            Kind::Retrying | Kind::Hasty | Kind::Interactive if is_open => Standing::Open,
            _ => Standing::Final,
        })
    }

    /// The transactions that were bound for the client of this request.
    fn chain(&self, state: &State, request: u8) -> impl Iterator<Item = u8> {
        let bound = state.bound.keys().copied();
        bound.filter(move |other| self.caller(*other).client == self.caller(request).client)
    }

    fn final_attempt(&self, state: &State, request: u8) -> Option<u8> {
        let mut chain = self.chain(state, request);
        chain.find(|one| self.standing(state, *one) == Some(Standing::Final))
    }

    /// A copy of a request reaches a leader with this table. Only the current leader passes a read barrier.
    fn arrive(&self, state: &mut State, request: u8, stale: Option<&DecisionTable>, reply: Reply) {
        let table = Arc::clone(&state.table);
        let leader = Leader(stale.unwrap_or(&table));
        if self.caller(request).kind == Kind::Refusing {
            let (id, members) = (self.names.id(request), self.work(request).members());
            match coordinator::abort(&leader, id, members, NOW, Freshness::Applied) {
                Ok(AbortStep::Answer(_)) => {}
                Ok(AbortStep::Decide(proposal)) => {
                    Arc::make_mut(&mut state.table).apply(&Command::Decide(proposal));
                    return;
                }
                step => unreachable!("{step:?}"),
            }
        }
        let bind = |freshness| self.with_keyed(state, request, |keyed| bind_key(&leader, keyed, freshness));
        let step = match bind(Freshness::Applied).unwrap() {
            KeyStep::ReadBarrier if stale.is_some() => return,
            KeyStep::ReadBarrier => bind(Freshness::Confirmed).unwrap(),
            step => step,
        };
        match step {
            KeyStep::Bound(binding) => self.resolve(state, request, &leader, binding, reply),
            KeyStep::Bind { binding, .. } => _ = state.proposed.insert(request, binding),
            KeyStep::AwaitRelease(_) => _ = state.held_back.insert(request),
            KeyStep::ReadBarrier => unreachable!("a second read barrier"),
        }
    }

    fn apply_binding(&self, state: &mut State, request: u8, reply: Reply) -> Option<()> {
        let command = Command::Bind {
            key: self.key(request).key,
            binding: state.proposed.remove(&request)?,
            after: self.with_keyed(state, request, |keyed| keyed.after),
        };
        let CommandResult::Bound(binding) = Arc::make_mut(&mut state.table).apply(&command) else {
            unreachable!("no transaction is closed");
        };
        let table = Arc::clone(&state.table);
        self.resolve(state, request, &Leader(&table), binding, reply);
        Some(())
    }

    fn check_new_attempt(&self, state: &mut State, transaction: u8) {
        let is_open = |earlier| self.standing(state, earlier) == Some(Standing::Open);
        let is_in_turn = self.chain(state, transaction).all(is_open);
        state.require(is_in_turn, IN_TURN);
        // A request that has given up may still get the key, but it is aborted already.
        let is_aborted =
            self.decision(&state.table, transaction).is_some() && state.held_back.contains(&transaction);
        state.require(is_aborted || !state.sent[&transaction].is_spent, LATE_COPY);
        let is_released = |earlier| {
            let record = state.table.records().get(&self.names.id(earlier));
            record.is_none_or(|record| record.unacknowledged.is_empty())
        };
        let are_released = self.chain(state, transaction).all(is_released);
        state.require(are_released, RELEASED);
    }

    /// Continues a request whose key has this binding.
    fn resolve(
        &self,
        state: &mut State,
        request: u8,
        leader: &Leader<'_>,
        binding: KeyBinding,
        reply: Reply,
    ) {
        let transaction = self.names.transaction(binding.transaction).unwrap();
        if !state.bound.contains_key(&transaction) {
            self.check_new_attempt(state, transaction);
            let others = BTreeSet::new();
            state.bound.insert(
                transaction,
                KeyBinding {
                    others,
                    ..binding.clone()
                },
            );
        }
        let last = self.final_attempt(state, request);
        let resolution = self.with_keyed(state, request, |keyed| resolve_key(leader, &binding, keyed));
        let run = |work: CommitRequest<'_>| {
            let step = coordinator::commit(leader, &work, Freshness::Applied);
            (step.unwrap(), work.request_hash == binding.request_hash)
        };
        let (step, is_its_work) = match resolution {
            Ok(KeyResolution::Run) => run(self.work(request).under(binding.transaction)),
            Ok(KeyResolution::Adopt(members)) => run(CommitRequest::interactive(
                binding.transaction,
                &members,
                &self.receipts,
            )),
            // The caller's next copy of the request stands for the second resolution.
            Ok(KeyResolution::AwaitDecision) => {
                state.started.insert(transaction);
                return;
            }
            Ok(KeyResolution::Decided(decision)) => (CommitStep::Answer(decision), true),
            Err(Refusal::Mismatch { .. }) => {
                // A deposed leader may not know yet that an attempt of another kind is final.
                let is_known = |last: &u8| self.decision(leader.0, *last).is_some();
                let hash = |request| self.work(request).request_hash;
                state.require(
                    last.filter(is_known)
                        .is_none_or(|last| hash(last) != hash(request)),
                    FINAL,
                );
                // An equal request is not refused while it may still commit.
                let is_equal = binding.request_hash == hash(request);
                state.require(
                    !is_equal || self.decision(leader.0, transaction).is_some(),
                    TRUE_ANSWERS,
                );
                return self.hear(state, request, None, reply);
            }
            other => unreachable!("no transaction is closed: {other:?}"),
        };
        state.require(last.is_none_or(|last| last == transaction), FINAL);
        state.require(
            is_its_work && binding.attempt == self.attempt(transaction),
            TRUE_ANSWERS,
        );
        match step {
            CommitStep::Answer(decision) => self.answer(state, request, transaction, &decision, reply),
            CommitStep::JoinOrStart => {
                state.started.insert(transaction);
                if let Some(stage) = state.awaiting(request, reply) {
                    *stage = Stage::Waiting(request, transaction);
                }
            }
            CommitStep::ReadBarrier => unreachable!("all members are registered"),
        }
    }

    fn answer(&self, state: &mut State, request: u8, transaction: u8, decision: &Decision, reply: Reply) {
        let standing = state.bound[&transaction].attempt.standing(decision);
        let is_true = self.decision(&state.table, transaction).as_ref() == Some(decision)
            && self.standing(state, transaction) == Some(standing);
        state.require(is_true, TRUE_ANSWERS);
        // This caller is not told the standing, and takes any outcome as final.
        let is_single = self.caller(request).kind == Kind::Single;
        state.require(!is_single || standing == Standing::Final, FINAL);
        self.hear(
            state,
            request,
            (standing == Standing::Open).then_some(transaction),
            reply,
        );
    }

    /// The caller gets an answer. `open` is the aborted attempt, if another may follow.
    fn hear(&self, state: &mut State, request: u8, open: Option<u8>, reply: Reply) {
        let Some(stage) = state.awaiting(request, reply) else {
            return;
        };
        *stage = Stage::Done;
        let sent = state.sent.get_mut(&request).unwrap();
        sent.is_spent = sent.is_informed && !state.bound.contains_key(&request);
        if let Some(after) = open {
            self.send_next(state, request, after, true);
        }
    }

    fn send_next(&self, state: &mut State, previous: u8, after: u8, is_informed: bool) {
        if previous % REQUESTS + 1 < self.caller(previous).attempts {
            state.send(previous + 1, Some(after), is_informed);
        }
    }

    fn decide(&self, state: &mut State, transaction: u8, cause: Option<Cause>) {
        let decision = cause.map_or(Decision::Commit, |cause| {
            let (participant, reason) = (self.names.participant(0).clone(), Reason::new(cause, ""));
            Decision::Abort(AbortReason::VotedNo { participant, reason })
        });
        let request_hash = state.bound[&transaction].request_hash;
        let holders = match self.has_holds && cause == Some(Cause::Busy) {
            true => self.holder(),
            false => Members::new(),
        };
        Arc::make_mut(&mut state.table).apply(&Command::Decide(Proposal {
            transaction: self.names.id(transaction),
            decision,
            results: Results::new(),
            request_hash,
            members: holders.clone(),
            unacknowledged: holders,
            witnesses: BTreeMap::new(),
            decided_at: NOW,
        }));
    }

    fn holder(&self) -> Members {
        Members::from([self.names.participant(1).clone()])
    }

    /// None if the step is not possible.
    fn apply(&self, state: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Arrive(request, reply) => self.arrive(state, request, None, reply),
            Step::ArriveAtDeposed(request) => {
                let stale = state.stale.clone()?;
                self.arrive(state, request, Some(&stale), Reply::Heard);
            }
            Step::Apply(request, reply) => self.apply_binding(state, request, reply)?,
            Step::Decide(transaction, cause) => self.decide(state, transaction, cause),
            Step::EndWait(caller, reply) => {
                let Stage::Waiting(request, transaction) = state.stages[usize::from(caller)] else {
                    return None;
                };
                state.stages[usize::from(caller)] = Stage::Asking(request);
                if reply == Reply::Heard {
                    let decision = self.decision(&state.table, transaction)?;
                    self.answer(state, request, transaction, &decision, reply);
                }
            }
            Step::Hurry(request) => {
                state.awaiting(request, Reply::Heard)?;
                self.send_next(state, request, request, false);
            }
            Step::Release(transaction) => {
                Arc::make_mut(&mut state.table).apply(&Command::Acknowledge {
                    transactions: vec![self.names.id(transaction)],
                    participants: self.holder(),
                    witnesses: BTreeMap::new(),
                });
            }
            Step::GiveUp(request) => {
                let (leader, id) = (Leader(&state.table), self.names.id(request));
                let step = coordinator::abort(&leader, id, &Members::new(), NOW, Freshness::Applied);
                if let AbortStep::Decide(proposal) = step.unwrap() {
                    Arc::make_mut(&mut state.table).apply(&Command::Decide(proposal));
                }
            }
            Step::Depose => state.stale = Some(Arc::clone(&state.table)),
        }
        Some(())
    }

    fn commits(&self, state: &State, request: u8) -> impl Iterator<Item = u8> {
        let chain = self.chain(state, request);
        chain.filter(|one| self.decision(&state.table, *one) == Some(Decision::Commit))
    }

    /// The first request of each caller.
    fn first_requests(&self) -> impl Iterator<Item = u8> {
        (0..self.callers.len() as u8).map(|caller| caller * REQUESTS)
    }

    /// A lookup finds the client's final answer, and calls no key unused that the client has used. A deposed
    /// leader answers none.
    fn lookups_are_true(&self, state: &State) -> bool {
        self.first_requests().all(|request| {
            let (key, last) = (self.key(request), self.final_attempt(state, request));
            let look_up = |table, freshness| query_key(&Leader(table), &key, freshness);
            let is_true = match look_up(&state.table, Freshness::Confirmed) {
                Ok(KeyQueryStep::Bound(binding, decision)) => {
                    let found = self.names.transaction(binding.transaction).unwrap();
                    last.is_none_or(|last| last == found) && decision == self.decision(&state.table, found)
                }
                Ok(KeyQueryStep::Unused) => self.chain(state, request).next().is_none(),
                Ok(KeyQueryStep::ReadBarrier) => false,
                // Without a certificate or a request, the keys of two clients cannot be told apart.
                Err(_) => key.client.is_none() && state.table.bindings().len() > 1,
            };
            let stale = state.stale.as_deref();
            is_true
                && stale
                    .is_none_or(|stale| look_up(stale, Freshness::Applied) == Ok(KeyQueryStep::ReadBarrier))
        })
    }
}

impl State {
    fn require(&mut self, holds: bool, rule: &'static str) {
        self.broken = self.broken.or((!holds).then_some(rule));
    }

    fn send(&mut self, request: u8, after: Option<u8>, is_informed: bool) {
        let sent = SentRequest {
            after,
            is_informed,
            is_spent: false,
        };
        self.sent.insert(request, sent);
        self.stages[usize::from(request / REQUESTS)] = Stage::Asking(request);
    }

    /// The stage of the request's caller, if that gets this reply.
    fn awaiting(&mut self, request: u8, reply: Reply) -> Option<&mut Stage> {
        let stage = &mut self.stages[usize::from(request / REQUESTS)];
        (reply == Reply::Heard && *stage == Stage::Asking(request)).then_some(stage)
    }
}

impl Model for Attempts {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut table = DecisionTable::new();
        table.apply(&Command::Configure(Setting::Level {
            level: Level::HIGHEST,
            identity: ClusterIdentity::from_u128(1),
            window: WINDOW,
        }));
        for member in 0..MEMBERS as u8 {
            let (addresses, witness) = (Addresses::One("p:1".to_owned()), Witness::default());
            table.apply(&Command::Register {
                participant: self.names.participant(member).clone(),
                registration: RegistryEntry { addresses, witness },
            });
        }
        let mut state = State {
            table: Arc::new(table),
            stale: None,
            stages: vec![Stage::Done; self.callers.len()],
            sent: BTreeMap::new(),
            proposed: BTreeMap::new(),
            bound: BTreeMap::new(),
            started: BTreeSet::new(),
            held_back: BTreeSet::new(),
            broken: None,
        };
        for request in self.first_requests() {
            state.send(request, None, true);
        }
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for reply in [Reply::Heard, Reply::Lost] {
            let is_new = |request: &u8| {
                reply == Reply::Lost
                    || state.stages[usize::from(request / REQUESTS)] == Stage::Asking(*request)
            };
            steps.extend(
                state
                    .sent
                    .keys()
                    .copied()
                    .filter(is_new)
                    .map(|one| Step::Arrive(one, reply)),
            );
            steps.extend(
                state
                    .proposed
                    .keys()
                    .copied()
                    .filter(is_new)
                    .map(|one| Step::Apply(one, reply)),
            );
            steps.extend((0..self.callers.len() as u8).map(|caller| Step::EndWait(caller, reply)));
        }
        for &request in state.sent.keys() {
            steps.push(Step::ArriveAtDeposed(request));
            if self.caller(request).kind == Kind::Hasty {
                steps.push(Step::Hurry(request));
            }
        }
        for &transaction in &state.started {
            if self.decision(&state.table, transaction).is_none() {
                let causes = [None, Some(Cause::Busy), Some(Cause::Refused)];
                steps.extend(causes.map(|cause| Step::Decide(transaction, cause)));
            } else if self.has_holds {
                steps.push(Step::Release(transaction));
            }
        }
        steps.extend(state.held_back.iter().copied().map(Step::GiveUp));
        if self.may_depose && state.stale.is_none() {
            steps.push(Step::Depose);
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        self.apply(&mut state, step)?;
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_COMMIT, |model: &Self, state: &State| {
                let mut callers = model.first_requests();
                callers.all(|request| model.commits(state, request).count() <= 1)
            }),
            Property::always(IN_TURN, |_, state: &State| state.broken != Some(IN_TURN)),
            Property::always(FINAL, |_, state: &State| state.broken != Some(FINAL)),
            Property::always(TRUE_ANSWERS, |_, state: &State| {
                state.broken != Some(TRUE_ANSWERS)
            }),
            Property::always(LATE_COPY, |_, state: &State| state.broken != Some(LATE_COPY)),
            Property::always(RELEASED, |_, state: &State| state.broken != Some(RELEASED)),
            Property::always("a lookup is true", Self::lookups_are_true),
            Property::sometimes(
                "a later attempt commits, and all callers end",
                |model: &Self, state: &State| {
                    let has_ended = state.stages.iter().all(|stage| *stage == Stage::Done);
                    has_ended
                        && model
                            .commits(state, 0)
                            .any(|one| state.sent[&one].after.is_some())
                },
            ),
        ]
    }
}

const fn caller(kind: Kind, attempts: u8) -> Caller {
    Caller {
        kind,
        request: 0,
        attempts,
        client: "shop",
        has_certificate: false,
    }
}

const fn with_other_request(caller: Caller) -> Caller {
    Caller { request: 1, ..caller }
}

#[test]
fn at_most_one_attempt_commits_and_its_answer_is_final() {
    use Kind::{Hasty, Interactive, Refusing, Retrying, Single};
    let twice = caller(Retrying, 2);
    let certified = |client, caller| Caller {
        client,
        has_certificate: true,
        ..caller
    };
    let interactive = caller(Interactive, 2);
    let scopes: [(&str, &[Caller], bool); 8] = [
        ("three in turn", &[caller(Retrying, 3), twice], false),
        ("leader deposed", &[twice, twice], true),
        ("a hasty caller", &[caller(Hasty, 3), caller(Retrying, 1)], false),
        ("a single attempt", &[twice, caller(Single, 1)], true),
        ("two requests", &[twice, with_other_request(twice)], false),
        (
            "interactive",
            &[interactive, with_other_request(interactive)],
            true,
        ),
        ("own refusal", &[interactive, caller(Refusing, 2)], false),
        (
            "two clients, one partly without TLS",
            &[
                twice,
                certified("shop", caller(Retrying, 1)),
                certified("bank", with_other_request(caller(Retrying, 1))),
            ],
            false,
        ),
    ];
    for (name, callers, may_depose) in scopes {
        crate::explore(&format!("attempts, {name}"), Attempts::new(callers, may_depose));
    }
    let holding = Attempts {
        has_holds: true,
        ..Attempts::new(&[caller(Retrying, 3), caller(Retrying, 1)], true)
    };
    crate::explore("attempts, a member releases late", holding);
}
