//! The calls of an interactive transaction, behind proxies that repeat them (R9).
//!
//! The application makes its calls in turn, and commits. A proxy delivers several copies of a call, at any
//! time after it was sent, and returns the reply of any one. Each copy runs the service's handler, which
//! joins some operations, may ignore their errors, and makes its nested calls in turn. So two runs of call 1
//! both make a call 1.1, and its copies may arrive after their caller has ended. A reply reports the work of
//! its run, and of the replies that the run has seen. A participant may restart, and a new leader may request
//! a vote without a receipt. Callers trust every reply that does not say `refused`, so the rule holds without
//! the libraries' own checks.
//!
//! The model ends at the first vote, because each member checks its own receipt. What follows a promise is
//! the same for every transaction, and the main model covers it.

use std::collections::BTreeSet;

use bytes::Bytes;
use stateright::{Model, Property};
use unanimo_core::coordinator::CommitRequest;
use unanimo_core::{
    Branch, BranchEffect, BranchInput, BranchPhase, CallNumber, Generation, JoinAnswer, JoinRequest, Members,
    Operation, OperationId, ParticipantId, PrepareRequest, Receipt, Receipts, RequestHash, Resolution,
    Timestamp, Transaction, TransactionEffect, TransactionId, Work,
};

use super::names::{DEADLINE, MEMBERS, NOW};

/// The index of the run that stands for the application.
const APPLICATION: usize = 0;

/// A call, with the calls that its handler makes.
#[derive(Clone, Copy, Debug)]
struct Call {
    member: usize,
    /// The most operations that a run of its handler joins.
    operations: u8,
    copies: u8,
    nested: &'static [Call],
}

/// The run of a handler for one copy of a call.
#[derive(Debug)]
struct Run {
    call: Call,
    /// Empty for the application.
    number: Vec<u32>,
    /// The run that makes the call, and how many calls it makes before.
    caller: Option<(usize, usize)>,
}

/// The operations that one run has joined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Report {
    run: usize,
    operations: u8,
    generation: Generation,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Handler {
    joined: u8,
    /// Its reply would doom the transaction.
    is_refused: bool,
    /// It has replied, or its process has ended.
    has_ended: bool,
    /// How many of its calls have a reply. It has sent the next one.
    answered: usize,
    /// The reports in those replies.
    reports: Vec<Report>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Member {
    generation: Generation,
    branch: Branch,
    /// The redo data with which the resource manager answers the operation or vote that it works on.
    working: Option<Bytes>,
    /// The run whose operation that is.
    waiting: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    handlers: Vec<Handler>,
    members: [Member; MEMBERS],
}

/// A step of the run, or of the member, with this index.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Join(usize),
    /// The run's reply reaches its caller. A run whose reply is lost merely takes no more steps.
    Reply(usize),
    Resolve(usize),
    Restart(usize),
    Prepare(usize),
    PrepareByNewLeader(usize),
}

fn transaction() -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(1), 1)
}

fn name(member: usize) -> ParticipantId {
    format!("p{member}").parse().unwrap()
}

impl Member {
    fn started(generation: Generation) -> Self {
        Self {
            generation,
            branch: Branch::unknown(transaction()),
            working: None,
            waiting: None,
        }
    }
}

impl State {
    fn has_restarted(&self) -> bool {
        self.members
            .iter()
            .any(|member| member.generation > Generation(1))
    }

    /// The member that has promised, and its redo data: its operations, one after another.
    fn promised(&self) -> Option<(usize, &Bytes)> {
        let mut members = self.members.iter().enumerate();
        members.find_map(|(index, member)| match member.branch.phase() {
            BranchPhase::Promising(promise) => Some((index, &promise.redo)),
            _ => None,
        })
    }

    fn step_branch(&mut self, member: usize, input: BranchInput, caller: Option<usize>) {
        let at = &mut self.members[member];
        for effect in at.branch.advance(input, NOW) {
            let (run, answer) = match effect {
                BranchEffect::AnswerJoin(answer) => (caller, answer),
                BranchEffect::AnswerPendingJoin(answer) => (at.waiting.take(), answer),
                work => {
                    let redo = match work {
                        BranchEffect::Join(operation) => operation.as_bytes().to_vec(),
                        BranchEffect::Extend { redo, operation } => [&redo, operation.as_bytes()].concat(),
                        BranchEffect::RequestVote { redo } => redo.to_vec(),
                        _ => continue,
                    };
                    (at.working, at.waiting) = (Some(redo.into()), caller);
                    continue;
                }
            };
            let handler = &mut self.handlers[run.unwrap()];
            handler.joined += u8::from(answer == JoinAnswer::Joined);
            handler.is_refused |= matches!(answer, JoinAnswer::Refused { .. } | JoinAnswer::Repeated);
        }
    }

    /// The calls that the run has sent may still arrive.
    fn end(&mut self, run: usize) {
        self.handlers[run] = Handler {
            has_ended: true,
            answered: self.handlers[run].answered,
            ..Handler::default()
        };
    }
}

struct Calls {
    runs: Vec<Run>,
}

impl Calls {
    /// The application makes these calls.
    fn new(nested: &'static [Call]) -> Self {
        let (call, number, caller) = (
            Call {
                nested,
                ..call(0, 0, 1)
            },
            Vec::new(),
            None,
        );
        let mut runs = vec![Run { call, number, caller }];
        let mut index = APPLICATION;
        while let Some(run) = runs.get(index) {
            let (nested, outer) = (run.call.nested, run.number.clone());
            for (position, call) in nested.iter().enumerate() {
                runs.extend((0..call.copies).map(|_| Run {
                    call: *call,
                    number: [&outer[..], &[position as u32 + 1]].concat(),
                    caller: Some((index, position)),
                }));
            }
            index += 1;
        }
        Self { runs }
    }

    fn number(&self, run: usize) -> CallNumber {
        self.runs[run].number.clone().try_into().unwrap()
    }

    fn is_sent(&self, state: &State, run: usize) -> bool {
        let is_sent = |(caller, position): (usize, usize)| {
            position <= state.handlers[caller].answered && self.is_sent(state, caller)
        };
        self.runs[run].caller.is_none_or(is_sent)
    }

    fn has_all_replies(&self, state: &State, run: usize) -> bool {
        state.handlers[run].answered == self.runs[run].call.nested.len()
    }

    /// The reports on a member that have reached the application.
    fn reports_on(&self, state: &State, member: usize) -> Vec<Report> {
        let reports = state.handlers[APPLICATION].reports.iter().copied();
        let reports = reports.filter(|report| self.runs[report.run].call.member == member);
        reports.collect()
    }

    /// None if the step is not possible.
    fn apply(&self, state: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Join(run) => self.join(state, run)?,
            Step::Reply(run) => self.reply(state, run)?,
            Step::Resolve(member) => {
                let (redo, result) = (state.members[member].working.take()?, None);
                state.step_branch(
                    member,
                    BranchInput::Resolved(Resolution::Yes { redo, result }),
                    None,
                );
            }
            Step::Restart(member) => {
                // A run that has joined nothing yet may be one of the new process.
                let waiting = state.members[member].waiting;
                for run in (1..self.runs.len()).filter(|run| self.runs[*run].call.member == member) {
                    if state.handlers[run].joined > 0 || waiting == Some(run) {
                        state.end(run);
                    }
                }
                state.members[member] = Member::started(Generation(2));
            }
            Step::Prepare(member) | Step::PrepareByNewLeader(member) => {
                self.prepare(state, member, step == Step::Prepare(member))?;
            }
        }
        Some(())
    }

    fn join(&self, state: &mut State, run: usize) -> Option<()> {
        let (call, index) = (self.runs[run].call, state.handlers[run].joined);
        (index < call.operations).then_some(())?;
        let request = JoinRequest {
            cluster: "test".parse().unwrap(),
            operation: Operation::new(vec![run as u8, index]),
            id: Some(OperationId {
                generation: state.members[call.member].generation,
                call: self.number(run),
                index: index.into(),
            }),
            deadline: DEADLINE,
        };
        state.step_branch(call.member, BranchInput::Join(request), Some(run));
        Some(())
    }

    fn reply(&self, state: &mut State, run: usize) -> Option<()> {
        let (caller, position) = self.runs[run].caller?;
        let (handler, receiver) = (state.handlers[run].clone(), &state.handlers[caller]);
        let is_awaited = receiver.answered == position && !receiver.has_ended;
        (is_awaited && !handler.is_refused && self.has_all_replies(state, run)).then_some(())?;
        let own = Report {
            run,
            operations: handler.joined,
            generation: state.members[self.runs[run].call.member].generation,
        };
        let receiver = &mut state.handlers[caller];
        receiver.reports.extend((handler.joined > 0).then_some(own));
        receiver.reports.extend(handler.reports);
        receiver.answered += 1;
        state.end(run);
        Some(())
    }

    fn prepare(&self, state: &mut State, member: usize, has_receipts: bool) -> Option<()> {
        let mut receipts = Receipts::new();
        for report in &state.handlers[APPLICATION].reports {
            let receipt = receipts.entry(name(self.runs[report.run].call.member));
            let receipt = receipt.or_insert(Receipt::new(report.generation));
            receipt
                .calls
                .insert(self.number(report.run), report.operations.into());
        }
        receipts.get(&name(member))?;
        let members: Members = receipts.keys().cloned().collect();
        let (started, effects) = match has_receipts {
            true => CommitRequest::interactive(transaction(), &members, &receipts).start(DEADLINE),
            false => Transaction::adopted(
                transaction(),
                RequestHash::of_members(&members),
                members,
                DEADLINE,
            ),
        };
        let request = effects.into_iter().find_map(|effect| match effect {
            TransactionEffect::Prepare {
                participant,
                operation,
                receipt,
            } if participant == name(member) => Some(PrepareRequest {
                cluster: "test".parse().unwrap(),
                members: started.members().clone(),
                request_hash: started.request_hash(),
                operation,
                receipt,
                deadline: DEADLINE,
            }),
            _ => None,
        });
        state.step_branch(member, BranchInput::Prepare(request.unwrap()), None);
        Some(())
    }

    fn holds_each_operation_once(&self, state: &State) -> bool {
        state.members.iter().all(|member| {
            let BranchPhase::Joined {
                work: Work::Held { redo },
                ..
            } = member.branch.phase()
            else {
                return true;
            };
            let mut held = BTreeSet::new();
            let mut operations = redo.chunks(2);
            operations.all(|one| held.insert((&self.runs[usize::from(one[0])].number, one[1])))
        })
    }

    fn promises_what_was_seen(&self, state: &State) -> bool {
        state.promised().is_none_or(|(member, redo)| {
            let operations =
                |report: Report| (0..report.operations).flat_map(move |index| [report.run as u8, index]);
            let seen = self.reports_on(state, member).into_iter().flat_map(operations);
            seen.eq(redo.iter().copied())
        })
    }

    /// Whether the member of the last and deepest call has promised all that its calls can join, although a
    /// copy was refused.
    fn promises_all_despite_copies(&self, state: &State) -> bool {
        let member = self.runs[self.runs.len() - 1].call.member;
        let runs = self.runs.iter().filter(|run| run.call.member == member);
        let calls: BTreeSet<_> = runs.map(|run| (&run.number, run.call.operations)).collect();
        let operations: usize = calls.iter().map(|(_, operations)| usize::from(*operations)).sum();
        state.handlers.iter().any(|handler| handler.is_refused)
            && state
                .promised()
                .is_some_and(|(at, redo)| at == member && redo.len() == 2 * operations)
    }
}

impl Model for Calls {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            handlers: vec![Handler::default(); self.runs.len()],
            members: std::array::from_fn(|_| Member::started(Generation(1))),
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.promised().is_some() {
            return;
        }
        for member in 0..MEMBERS {
            steps.push(Step::Resolve(member));
            if !state.has_restarted() {
                steps.push(Step::Restart(member));
            }
            if self.has_all_replies(state, APPLICATION) {
                steps.extend([Step::Prepare(member), Step::PrepareByNewLeader(member)]);
            }
        }
        for run in 1..self.runs.len() {
            let is_waiting = state.members[self.runs[run].call.member].waiting == Some(run);
            if self.is_sent(state, run) && !is_waiting && !state.handlers[run].has_ended {
                steps.extend([Step::Join(run), Step::Reply(run)]);
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        self.apply(&mut state, step)?;
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "a copy of a call has no further effect",
                Self::holds_each_operation_once,
            ),
            Property::always(
                "a promise is the work that the application saw",
                Self::promises_what_was_seen,
            ),
            Property::sometimes(
                "all work is promised despite copies",
                Self::promises_all_despite_copies,
            ),
            Property::sometimes("work is promised after a restart", |_, state: &State| {
                state
                    .promised()
                    .is_some_and(|(member, _)| state.members[member].generation > Generation(1))
            }),
        ]
    }
}

/// A call whose handler makes no calls.
const fn call(member: usize, operations: u8, copies: u8) -> Call {
    Call {
        member,
        operations,
        copies,
        nested: &[],
    }
}

#[test]
fn a_branch_promises_exactly_the_calls_that_the_application_saw() {
    const CALLS: &[Call] = &[call(0, 2, 2), call(0, 2, 2)];
    crate::explore("calls", Calls::new(CALLS));
}

#[test]
fn a_branch_promises_exactly_the_nested_calls_of_the_runs_that_the_application_saw() {
    const REPEATED: &[Call] = &[Call {
        nested: &[call(1, 1, 2)],
        ..call(0, 1, 2)
    }];
    const TWO_INNER: &[Call] = &[Call {
        nested: &[call(1, 1, 1), call(1, 1, 1)],
        ..call(0, 1, 2)
    }];
    // The first service is no participant, and the last one is also called directly.
    const MIDDLE: &[Call] = &[Call {
        nested: &[call(1, 1, 1)],
        ..call(0, 1, 1)
    }];
    const THREE_DEEP: &[Call] = &[
        Call {
            nested: MIDDLE,
            ..call(0, 0, 2)
        },
        call(1, 1, 1),
    ];
    for (name, calls) in [
        ("repeated", REPEATED),
        ("two inner", TWO_INNER),
        ("three deep", THREE_DEEP),
    ] {
        crate::explore(&format!("nested calls, {name}"), Calls::new(calls));
    }
}
