//! Transactions that all want the one lock of each of their members.
//!
//! The model runs the shipped `Admission`, `Transaction` and `WaitGraph`. A member gives its lock to any waiter,
//! and releases it some time after the decision. There is no lock timeout, so a deadlock that nothing ends is
//! a state without a way out. An interactive transaction takes its locks in an order of its own.

use std::collections::BTreeSet;
use std::time::Duration;

use stateright::{Model, Property};
use unanimo_core::admission::{Admission, AdmissionEffect, Pass};
use unanimo_core::deadlock::{LockWait, WaitGraph};
use unanimo_core::{
    Limits, Members, Operation, ParticipantId, Request, Transaction, TransactionEffect, TransactionId,
    TransactionInput, Vote,
};

use super::names::{DEADLINE, NOW};

const NAMES: [&str; 3] = ["a", "b", "c"];
const TIME: Duration = Duration::ZERO;

#[derive(Clone, Copy, Debug)]
enum Work {
    OneShot(&'static [usize]),
    Interactive(&'static [usize]),
}

#[derive(Debug)]
struct Locks {
    work: &'static [Work],
    /// Whether head starts may end early, and members report their waits.
    is_slow: bool,
    /// The number of deadlocks that the work can have.
    most_aborts: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Run {
    New,
    Queued,
    Voting(Transaction, Pass),
    /// Has made this many calls.
    Calling(usize),
    Committed,
    Aborted,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    runs: Vec<Run>,
    admission: Admission<usize>,
    graph: WaitGraph,
    holders: [Option<usize>; 3],
    /// Transactions and members: operations that wait for the lock, and votes on their way.
    waiting: BTreeSet<(usize, usize)>,
    votes: BTreeSet<(usize, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Begin(usize),
    Late(usize),
    Lock(usize, usize),
    Vote(usize, usize),
    Release(usize),
    Report(usize),
}

fn id(transaction: usize) -> TransactionId {
    TransactionId::new(NOW, transaction as u128)
}

fn name(member: usize) -> ParticipantId {
    NAMES[member].parse().unwrap()
}

impl Locks {
    fn members(&self, transaction: usize) -> &'static [usize] {
        let (Work::OneShot(members) | Work::Interactive(members)) = self.work[transaction];
        members
    }

    fn request(&self, transaction: usize) -> Request {
        let branches = self.members(transaction).iter();
        let branches = branches.map(|member| (name(*member), Operation::default()));
        Request::new(branches, Limits::default()).unwrap()
    }

    fn begin(&self, state: &mut State, transaction: usize) {
        if let Work::Interactive(members) = self.work[transaction] {
            state.runs[transaction] = Run::Calling(1);
            state.waiting.insert((transaction, members[0]));
            return;
        }
        match state
            .admission
            .enter(self.request(transaction).members(), || transaction, TIME)
        {
            Ok(pass) => self.admit(state, transaction, pass),
            Err(_) => state.runs[transaction] = Run::Queued,
        }
    }

    fn admit(&self, state: &mut State, transaction: usize, pass: Pass) {
        let mut run = Transaction::queued(
            id(transaction),
            &self.request(transaction),
            Members::new(),
            DEADLINE,
        );
        let effects = run.admit(&pass.in_turn());
        state.runs[transaction] = Run::Voting(run, pass);
        state.execute(transaction, effects);
    }

    fn vote(&self, state: &mut State, transaction: usize, member: usize) {
        match &mut state.runs[transaction] {
            Run::Voting(run, pass) => {
                state.admission.note_vote(pass, &name(member), &Vote::Yes, TIME);
                let input = TransactionInput::Voted {
                    participant: name(member),
                    vote: Vote::Yes,
                    witness: None,
                    promise: None,
                };
                let effects = run.step(input, NOW);
                state.execute(transaction, effects);
            }
            Run::Calling(calls) => match self.members(transaction).get(*calls) {
                Some(next) => {
                    *calls += 1;
                    state.waiting.insert((transaction, *next));
                }
                None => state.end(transaction, Run::Committed),
            },
            Run::New | Run::Queued | Run::Committed | Run::Aborted => {}
        }
    }

    fn is_stuck(&self, state: &State) -> bool {
        let mut actions = Vec::new();
        self.actions(state, &mut actions);
        let mut next = actions
            .into_iter()
            .filter_map(|action| self.next_state(state, action));
        !state.is_over() && next.all(|next| next == *state)
    }
}

impl State {
    fn execute(&mut self, transaction: usize, effects: Vec<TransactionEffect>) {
        for effect in effects {
            match effect {
                TransactionEffect::Prepare { participant, .. } => {
                    let member = NAMES.iter().position(|name| *name == participant.as_str());
                    self.waiting.insert((transaction, member.unwrap()));
                }
                TransactionEffect::Decide(_) => self.end(transaction, Run::Committed),
                other => unreachable!("{other:?}"),
            }
        }
    }

    fn end(&mut self, transaction: usize, outcome: Run) {
        if let Run::Voting(_, pass) = std::mem::replace(&mut self.runs[transaction], outcome) {
            self.admission.leave(pass, TIME);
        }
    }

    /// A victim's No takes a while to become an abort, during which its locks stay.
    fn report(&mut self, member: usize) {
        let waiters = self.waiting.iter().filter(|(_, at)| *at == member);
        let waits = waiters.filter_map(|(waiter, _)| {
            let holders = vec![id(self.holders[member]?).into()];
            Some(LockWait {
                waiter: id(*waiter),
                holders,
            })
        });
        for victim in self.graph.report((name(member), 0), waits.collect(), TIME) {
            let victim = (0..).find(|transaction| id(*transaction) == victim).unwrap();
            self.waiting.remove(&(victim, member));
            self.end(victim, Run::Aborted);
        }
    }

    fn has_ended(&self, transaction: usize) -> bool {
        matches!(self.runs[transaction], Run::Committed | Run::Aborted)
    }

    fn is_over(&self) -> bool {
        (0..self.runs.len()).all(|transaction| self.has_ended(transaction))
    }

    fn aborts(&self) -> usize {
        self.runs.iter().filter(|run| **run == Run::Aborted).count()
    }
}

impl Model for Locks {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            runs: vec![Run::New; self.work.len()],
            admission: Admission::default(),
            graph: WaitGraph::default(),
            holders: [None; 3],
            waiting: BTreeSet::new(),
            votes: BTreeSet::new(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (transaction, run) in state.runs.iter().enumerate() {
            match run {
                Run::New => actions.push(Action::Begin(transaction)),
                Run::Voting(..) if self.is_slow => actions.push(Action::Late(transaction)),
                _ => {}
            }
        }
        let free = state
            .waiting
            .iter()
            .filter(|(_, member)| state.holders[*member].is_none());
        actions.extend(free.map(|(transaction, member)| Action::Lock(*transaction, *member)));
        actions.extend(
            state
                .votes
                .iter()
                .map(|(transaction, member)| Action::Vote(*transaction, *member)),
        );
        for (member, holder) in state.holders.iter().enumerate() {
            if holder.is_some_and(|holder| state.has_ended(holder)) {
                actions.push(Action::Release(member));
            }
            if self.is_slow {
                actions.push(Action::Report(member));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Begin(transaction) => self.begin(&mut state, transaction),
            Action::Late(transaction) => {
                if let Run::Voting(_, pass) = &mut state.runs[transaction] {
                    state.admission.note_late(pass, TIME);
                }
            }
            Action::Lock(transaction, member) => {
                state.waiting.remove(&(transaction, member));
                state.holders[member] = Some(transaction);
                state.votes.insert((transaction, member));
            }
            Action::Vote(transaction, member) => {
                state.votes.remove(&(transaction, member));
                self.vote(&mut state, transaction, member);
            }
            Action::Release(member) => state.holders[member] = None,
            Action::Report(member) => state.report(member),
        }
        for effect in state.admission.take_effects() {
            if let AdmissionEffect::Admit(transaction, pass) = effect {
                self.admit(&mut state, transaction, pass);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("no deadlock stays", |model, state| !model.is_stuck(state)),
            Property::<Self>::always("a deadlock has one victim", |model, state| {
                state.aborts() <= model.most_aborts
            }),
            Property::<Self>::sometimes("each deadlock occurs", |model, state| {
                state.is_over() && state.aborts() == model.most_aborts
            }),
        ]
    }
}

#[test]
fn one_shot_transactions_never_deadlock() {
    use Work::OneShot;
    const SAME: &[Work] = &[OneShot(&[0, 1]); 3];
    const RING: &[Work] = &[
        OneShot(&[0, 1]),
        OneShot(&[1, 2]),
        OneShot(&[2, 0]),
        OneShot(&[1]),
    ];
    const NESTED: &[Work] = &[OneShot(&[0, 1, 2]), OneShot(&[1, 2]), OneShot(&[0, 2])];
    for (name, work) in [("same", SAME), ("ring", RING), ("nested", NESTED)] {
        let model = Locks {
            work,
            is_slow: false,
            most_aborts: 0,
        };
        crate::explore(&format!("lock order, {name}"), model);
    }
}

#[test]
fn a_deadlock_ends_with_one_abort() {
    use Work::{Interactive, OneShot};
    const OPPOSITE: &[Work] = &[Interactive(&[0, 1]), Interactive(&[1, 0])];
    const RING: &[Work] = &[Interactive(&[0, 1]), Interactive(&[1, 2]), Interactive(&[2, 0])];
    const MIXED: &[Work] = &[Interactive(&[1, 0]), OneShot(&[0, 1])];
    const LATE: &[Work] = &[OneShot(&[0, 1]); 2];
    for (name, work) in [
        ("opposite", OPPOSITE),
        ("ring", RING),
        ("mixed", MIXED),
        ("late", LATE),
    ] {
        let model = Locks {
            work,
            is_slow: true,
            most_aborts: 1,
        };
        crate::explore(&format!("deadlocks, {name}"), model);
    }
}
