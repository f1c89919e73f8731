//! The calls of an interactive transaction to one participant, behind a proxy that repeats them (R9).
//!
//! The application makes two calls, and commits. The proxy delivers two copies of each call, at any time
//! after it was sent, and returns the reply of either. Each copy runs the service's handler, which joins up
//! to two operations, may ignore their errors, and may reply at any point. The participant may restart, and a
//! new leader may request the vote without a receipt. The application trusts every reply that does not say
//! `refused`, so the rule holds without the client's own checks.
//!
//! The model ends at the vote. What follows a promise is the same for every transaction, and the main model
//! covers it.

use std::collections::BTreeSet;

use bytes::Bytes;
use stateright::{Checker as _, HasDiscoveries, Model, Property};
use unanimo_core::coordinator::CommitRequest;
use unanimo_core::{
    Branch, BranchEffect, BranchInput, BranchPhase, CallNumber, Generation, JoinAnswer, JoinRequest, Members,
    Operation, OperationId, ParticipantId, PrepareRequest, Receipt, Receipts, RequestHash, Resolution,
    Timestamp, Transaction, TransactionEffect, TransactionId, Work,
};

const CALLS: u8 = 2;
const COPIES: u8 = 2;
const OPERATIONS: u8 = 2;
const NOW: Timestamp = Timestamp::from_unix_ms(1);
const DEADLINE: Timestamp = Timestamp::from_unix_ms(2);

/// The run of the handler for one copy of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Run {
    call: u8,
    copy: u8,
}

impl Run {
    fn all() -> impl Iterator<Item = Self> {
        (0..CALLS).flat_map(|call| (0..COPIES).map(move |copy| Self { call, copy }))
    }

    /// The operation with this index. The redo data of a branch are its operations, one after another.
    fn operation(self, index: u8) -> [u8; 3] {
        [self.call, index, self.copy]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Handler {
    NotArrived,
    Running {
        joined: u8,
        is_refused: bool,
    },
    /// Its operation is at the resource manager.
    Waiting {
        joined: u8,
        is_refused: bool,
    },
    /// Its reply is on the way, and says `joined` or `untouched`.
    Replied {
        joined: u8,
        generation: Generation,
    },
    /// Its reply is lost, has arrived, or dooms the transaction.
    Ended,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    handlers: [[Handler; COPIES as usize]; CALLS as usize],
    /// The call whose reply the application awaits. After the last reply it commits.
    awaited: u8,
    receipts: Receipts,
    /// The operations behind the replies that the application has seen.
    seen: Vec<u8>,
    generation: Generation,
    branch: Branch,
    /// The resource manager's answer to the operation or vote that it works on.
    resolution: Option<Resolution>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Arrive(Run),
    Join(Run),
    Reply(Run),
    Receive(Run),
    Resolve,
    Restart,
    Prepare,
    PrepareByNewLeader,
}

fn transaction() -> TransactionId {
    TransactionId::new(NOW, 1)
}

fn member() -> ParticipantId {
    "p1".parse().unwrap()
}

impl State {
    fn handler(&mut self, run: Run) -> &mut Handler {
        &mut self.handlers[usize::from(run.call)][usize::from(run.copy)]
    }

    /// None if the step is not possible.
    fn apply(&mut self, step: Step) -> Option<()> {
        let members = Members::from([member()]);
        match step {
            Step::Arrive(run) | Step::Join(run) | Step::Reply(run) | Step::Receive(run) => {
                self.step_handler(run, step)?;
            }
            Step::Resolve => {
                let resolution = self.resolution.take()?;
                self.step_branch(BranchInput::Resolved(resolution), None);
            }
            Step::Restart if self.generation == Generation(1) => {
                (self.generation, self.branch) = (Generation(2), Branch::unknown(transaction()));
                self.resolution = None;
                for handler in self.handlers.as_flattened_mut() {
                    if let Handler::Running { .. } | Handler::Waiting { .. } = handler {
                        *handler = Handler::Ended;
                    }
                }
            }
            Step::Restart => return None,
            Step::Prepare | Step::PrepareByNewLeader if self.awaited < CALLS || self.receipts.is_empty() => {
                return None;
            }
            Step::Prepare => {
                let request = CommitRequest::interactive(transaction(), &members, &self.receipts);
                self.prepare(request.start(DEADLINE));
            }
            Step::PrepareByNewLeader => {
                let hash = RequestHash::of_members(&members);
                self.prepare(Transaction::adopted(transaction(), hash, members, DEADLINE));
            }
        }
        Some(())
    }

    fn step_handler(&mut self, run: Run, step: Step) -> Option<()> {
        let call = CallNumber::new(run.call.into());
        match (step, *self.handler(run)) {
            (Step::Arrive(_), Handler::NotArrived) if run.call <= self.awaited => {
                let (joined, is_refused) = (0, false);
                *self.handler(run) = Handler::Running { joined, is_refused };
            }
            (Step::Join(_), Handler::Running { joined, .. }) if joined < OPERATIONS => {
                let request = JoinRequest {
                    cluster: "test".parse().unwrap(),
                    operation: Operation::new(run.operation(joined).to_vec()),
                    id: Some(OperationId {
                        generation: self.generation,
                        call,
                        index: joined.into(),
                    }),
                    deadline: DEADLINE,
                };
                self.step_branch(BranchInput::Join(request), Some(run));
            }
            (Step::Reply(_), Handler::Running { joined, is_refused }) => {
                let generation = self.generation;
                *self.handler(run) = match is_refused || run.call < self.awaited {
                    true => Handler::Ended,
                    false => Handler::Replied { joined, generation },
                };
            }
            (Step::Receive(_), Handler::Replied { joined, generation }) if run.call == self.awaited => {
                if joined > 0 {
                    let receipt = self.receipts.entry(member()).or_insert(Receipt::new(generation));
                    receipt.calls.insert(call, joined.into());
                }
                self.seen
                    .extend((0..joined).flat_map(|index| run.operation(index)));
                self.awaited += 1;
                *self.handler(run) = Handler::Ended;
            }
            _ => return None,
        }
        Some(())
    }

    fn prepare(&mut self, (started, effects): (Transaction, Vec<TransactionEffect>)) {
        for effect in effects {
            let TransactionEffect::Prepare {
                operation, receipt, ..
            } = effect
            else {
                unreachable!("a transaction starts with Prepares only");
            };
            let request = PrepareRequest {
                cluster: "test".parse().unwrap(),
                members: started.members().clone(),
                request_hash: started.request_hash(),
                operation,
                receipt,
                deadline: DEADLINE,
            };
            self.step_branch(BranchInput::Prepare(request), None);
        }
    }

    fn step_branch(&mut self, input: BranchInput, caller: Option<Run>) {
        for effect in self.branch.advance(input, NOW) {
            match effect {
                BranchEffect::Join(operation) => self.start_work(caller, operation.as_bytes().to_vec()),
                BranchEffect::Extend { redo, operation } => {
                    self.start_work(caller, [&redo, operation.as_bytes()].concat());
                }
                BranchEffect::RequestVote { redo } => self.start_work(None, redo.to_vec()),
                BranchEffect::AnswerJoin(answer) => self.answer(caller.unwrap(), &answer),
                BranchEffect::AnswerPendingJoin(answer) => {
                    let waiting =
                        Run::all().find(|run| matches!(self.handler(*run), Handler::Waiting { .. }));
                    self.answer(waiting.unwrap(), &answer);
                }
                _ => {}
            }
        }
    }

    fn start_work(&mut self, caller: Option<Run>, redo: Vec<u8>) {
        self.resolution = Some(Resolution::Yes {
            redo: redo.into(),
            result: None,
        });
        if let Some(run) = caller
            && let Handler::Running { joined, is_refused } = *self.handler(run)
        {
            *self.handler(run) = Handler::Waiting { joined, is_refused };
        }
    }

    fn answer(&mut self, run: Run, answer: &JoinAnswer) {
        let (Handler::Running { joined, is_refused } | Handler::Waiting { joined, is_refused }) =
            *self.handler(run)
        else {
            unreachable!("only a live handler joins");
        };
        *self.handler(run) = Handler::Running {
            joined: joined + u8::from(*answer == JoinAnswer::Joined),
            is_refused: is_refused || matches!(answer, JoinAnswer::Refused { .. } | JoinAnswer::Repeated),
        };
    }

    fn promised(&self) -> Option<&Bytes> {
        match self.branch.phase() {
            BranchPhase::Promising(promise) => Some(&promise.redo),
            _ => None,
        }
    }

    fn holds_each_operation_once(&self) -> bool {
        let BranchPhase::Joined {
            work: Work::Held { redo },
            ..
        } = self.branch.phase()
        else {
            return true;
        };
        let mut held = BTreeSet::new();
        redo.chunks(3).all(|operation| held.insert(&operation[..2]))
    }

    fn has_repeated_every_call(&self) -> bool {
        !self.handlers.as_flattened().contains(&Handler::NotArrived)
    }
}

struct Calls;

impl Model for Calls {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            handlers: [[Handler::NotArrived; COPIES as usize]; CALLS as usize],
            awaited: 0,
            receipts: Receipts::new(),
            seen: Vec::new(),
            generation: Generation(1),
            branch: Branch::unknown(transaction()),
            resolution: None,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.promised().is_none() {
            steps.extend([
                Step::Resolve,
                Step::Restart,
                Step::Prepare,
                Step::PrepareByNewLeader,
            ]);
            for step in [Step::Arrive, Step::Join, Step::Reply, Step::Receive] {
                steps.extend(Run::all().map(step));
            }
        }
    }

    fn next_state(&self, before: &State, step: Step) -> Option<State> {
        let mut state = before.clone();
        state.apply(step)?;
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("a copy of a call has no further effect", |_, state: &State| {
                state.holds_each_operation_once()
            }),
            Property::always(
                "a promise is the work that the application saw",
                |_, state: &State| state.promised().is_none_or(|redo| *redo == state.seen),
            ),
            Property::sometimes("all work is promised despite copies", |_, state: &State| {
                let is_whole = state.seen.len() == usize::from(CALLS * OPERATIONS * 3);
                state.promised().is_some() && is_whole && state.has_repeated_every_call()
            }),
            Property::sometimes("work is promised after a restart", |_, state: &State| {
                state.promised().is_some() && state.generation == Generation(2)
            }),
        ]
    }
}

#[test]
fn a_branch_promises_exactly_the_calls_that_the_application_saw() {
    crate::selected_mutant::plant();
    let checker = Calls.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    crate::print_uncaptured(&format!("model calls: {} states", checker.unique_state_count()));
    for property in Calls.properties() {
        if property.expectation.discovery_is_failure()
            && let Some(path) = checker.discovery(property.name)
        {
            panic!("\"{}\" is broken by {:?}", property.name, path.into_actions());
        }
    }
    checker.assert_properties();
}
