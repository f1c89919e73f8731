//! A model of the protocol for exhaustive exploration: every order of every step that a scope allows.
//!
//! [`State`] contains the real state machines of `unanimo-core`, and a driver without time and IO. A sent
//! message stays in flight, so it may be late, lost or duplicated. Records are durable only after a sync, and
//! a crash loses any suffix of the unsynced records. Two nodes may act as leader at the same time.
//!
//! Some violations, such as a duplicate effect, are not visible in a single state. The step that causes one
//! records it in [`rule::Facts`].

mod administrator;
mod attempts;
mod calls;
mod coordinator;
mod locks;
mod message;
mod names;
mod outputs;
mod participant;
mod properties;
mod rule;
mod scope;
mod state;
mod tickets;

use std::collections::BTreeSet;
use std::sync::Arc;

use stateright::{Model, Property};
use unanimo_core::table::{ClusterIdentity, Command, Level, RegistryEntry, Setting, View as _, Witness};
use unanimo_core::{Generation, Position, TransactionInput, TransactionPhase};

use message::Envelope;
use names::{MEMBERS, Names, WINDOW};
use participant::{Member, Work, WorkResult};
use rule::Tally;
use state::{Faults, Raft, State};

pub(crate) use message::MemberVote;
pub(crate) use rule::StepKind;
pub(crate) use scope::{LeaderChange, Scope};

/// The model of one scope.
#[derive(Debug)]
pub(crate) struct Protocol {
    pub(crate) scope: Scope,
    pub(crate) tally: Tally,
    names: Names,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Action {
    Submit {
        node: u8,
        request: u8,
    },
    RequestAbort {
        node: u8,
        transaction: u8,
    },
    Deadline {
        node: u8,
        transaction: u8,
    },
    Deliver(Envelope),
    /// The proposal at this index is committed and applied.
    Apply(usize),
    Sync {
        member: u8,
    },
    Finish {
        member: u8,
        transaction: u8,
        work: Work,
        end: WorkResult,
    },
    FireInquiryTimer {
        member: u8,
        transaction: u8,
        node: u8,
    },
    Crash {
        member: u8,
        keep: usize,
    },
    LoseProcess {
        member: u8,
        keep: usize,
    },
    RestoreOldCopy {
        member: u8,
        records: usize,
    },
    RollBackByHand {
        member: u8,
        transaction: u8,
    },
    RegisterCopy {
        member: u8,
    },
    Register {
        member: u8,
        node: u8,
    },
    Renew {
        member: u8,
        node: u8,
    },
    /// The leader crashes. Its pending proposals are committed if `keeps_proposals` is set, and lost
    /// otherwise.
    LeaderDies {
        keeps_proposals: bool,
    },
    LeaderDeposed {
        keeps_proposals: bool,
    },
    /// The leader resumes the unacknowledged decisions that it is not delivering yet.
    Sweep {
        node: u8,
    },
    CloseAll {
        node: u8,
    },
    ForgetAll {
        node: u8,
    },
    LearnWatermark {
        member: u8,
    },
    Forget {
        member: u8,
    },
}

impl Protocol {
    pub(crate) fn new(scope: Scope) -> Self {
        Self {
            names: Names::new(scope.requests),
            tally: Tally::default(),
            scope,
        }
    }

    fn members_of(&self, request: u8) -> u8 {
        self.scope.requests[usize::from(request)].1
    }

    /// Only the first member sends notices, which limits the state space. The other one stands for a
    /// participant without them.
    fn sends_notices(&self, member: u8) -> bool {
        self.scope.notices && member == 0
    }

    fn first_state(&self) -> State {
        let mut raft = Raft::default();
        raft.table.apply(&Command::Configure(Setting::Level {
            level: Level::HIGHEST,
            identity: ClusterIdentity::from_u128(1),
            window: WINDOW,
        }));
        let new = Member::new(self);
        for member in 0..MEMBERS as u8 {
            raft.table.apply(&Command::Register {
                participant: self.names.participant(member).clone(),
                registration: RegistryEntry {
                    addresses: new.addresses(self),
                    witness: Witness {
                        generation: Generation::of_start(1, 0),
                        position: Position(0),
                    },
                },
            });
        }
        let member = Arc::new(new);
        let mut state = State {
            raft: Arc::new(raft),
            nodes: Default::default(),
            members: [Arc::clone(&member), member],
            network: Arc::new(BTreeSet::new()),
            facts: Arc::default(),
            faults: Faults {
                crashes: self.scope.crashes,
                lost_processes: self.scope.lost_processes,
                leader_changes: u8::from(self.scope.leader != LeaderChange::Never),
                old_copies: self.scope.old_copies,
                rollbacks: self.scope.rollbacks,
            },
            renewals_left: self.scope.renewals,
        };
        state.node_mut(0).leads = true;
        for request in 0..self.scope.begun {
            state.submit(self, 0, request);
        }
        state
    }

    fn add_initiator_and_timer_steps(&self, state: &State, actions: &mut Vec<Action>) {
        for node in (0..2).filter(|node| state.node(*node).leads) {
            // Only the first member renews, which limits the state space.
            if state.renewals_left > 0 && state.member(0).is_registered() {
                actions.push(Action::Renew { member: 0, node });
            }
            if self.scope.retries {
                actions.extend(
                    self.names
                        .requests()
                        .map(|request| Action::Submit { node, request }),
                );
            }
            for transaction in self.names.transactions() {
                if self.scope.abort_requests {
                    actions.push(Action::RequestAbort { node, transaction });
                }
                let running = state.node(node).running.get(&transaction);
                let preparing = running
                    .is_some_and(|run| matches!(run.transaction.phase(), TransactionPhase::Preparing { .. }));
                if self.scope.deadlines && preparing {
                    actions.push(Action::Deadline { node, transaction });
                }
            }
        }
    }

    /// Adds the faults that the scope still allows.
    fn add_faults(&self, state: &State, actions: &mut Vec<Action>) {
        if state.faults.leader_changes > 0 {
            let keeps_proposals = [false, true].into_iter();
            let keeps_proposals =
                keeps_proposals.filter(|keeps_proposals| !keeps_proposals || !state.raft.pending.is_empty());
            match self.scope.leader {
                LeaderChange::Never => {}
                LeaderChange::Dies => actions
                    .extend(keeps_proposals.map(|keeps_proposals| Action::LeaderDies { keeps_proposals })),
                LeaderChange::Deposed => actions
                    .extend(keeps_proposals.map(|keeps_proposals| Action::LeaderDeposed { keeps_proposals })),
            }
        }
        if state.faults.lost_processes > 0 {
            // Only the first member loses processes, which limits the state space.
            let (member, keep) = (0, 0..=state.member(0).tail.len());
            actions.extend(keep.map(|keep| Action::LoseProcess { member, keep }));
        }
        if state.faults.crashes == 0 {
            return;
        }
        for member in 0..MEMBERS as u8 {
            let at = state.member(member);
            if at.refused {
                continue;
            }
            actions.extend((0..=at.tail.len()).map(|keep| Action::Crash { member, keep }));
            if state.faults.old_copies > 0 {
                // Every copy has the two records of the first start.
                actions.extend((2..at.disk.len()).map(|records| Action::RestoreOldCopy { member, records }));
            }
        }
    }

    /// Adds the steps that happen eventually without faults. [`properties`] checks whether any is left.
    fn add_progress_steps(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend((0..state.raft.pending.len()).map(Action::Apply));
        for member in (0..MEMBERS as u8).filter(|member| !state.member(*member).refused) {
            self.add_member_steps(state, member, actions);
        }
        let leader = (0..2).rfind(|node| state.node(*node).leads);
        if let Some(node) = leader.filter(|_| state.raft.pending.is_empty()) {
            actions.push(Action::Sweep { node });
        }
        if let Some(node) = leader.filter(|_| self.scope.forgetting) {
            let closed = state.has_closed(self, 0);
            if !closed {
                actions.push(Action::CloseAll { node });
            }
            let table = &state.raft.table;
            let (Ok(horizon), Ok(settings)) = (table.horizon(), table.settings());
            let mut records = table.records().iter();
            if closed && records.any(|(id, record)| record.may_be_forgotten(*id, horizon, settings)) {
                actions.push(Action::ForgetAll { node });
            }
        }
        let alive = |envelope: &&Envelope| match envelope.goes_to_node() {
            true => state.node(envelope.node).leads,
            false => !state.member(envelope.member).refused,
        };
        actions.extend(state.network.iter().filter(alive).copied().map(Action::Deliver));
    }

    fn add_member_steps(&self, state: &State, member: u8, actions: &mut Vec<Action>) {
        let at = state.member(member);
        if !at.tail.is_empty() {
            actions.push(Action::Sync { member });
        }
        for (transaction, work) in at.work.iter().copied() {
            let finish = |end| Action::Finish {
                member,
                transaction,
                work,
                end,
            };
            match work {
                Work::Commit(_) if self.sends_notices(member) && !at.unsynced.contains(&transaction) => {
                    actions.push(finish(WorkResult::Visible));
                }
                Work::Commit(_) | Work::Abort => actions.push(finish(WorkResult::Applied)),
                Work::Prepare(_)
                    if self.scope.contended && at.holds.iter().any(|other| *other != transaction) =>
                {
                    self.tally.increment(StepKind::HoldRefused);
                    actions.push(finish(WorkResult::Answered(MemberVote::No)));
                }
                Work::Prepare(_) => {
                    actions.extend(
                        self.scope
                            .answers
                            .iter()
                            .map(|vote| finish(WorkResult::Answered(*vote))),
                    );
                    if self.scope.late_votes {
                        actions.push(finish(WorkResult::LateYes));
                    }
                }
            }
        }
        for transaction in self.names.transactions().filter(|one| at.in_doubt(*one)) {
            for node in (0..2).filter(|node| state.node(*node).leads) {
                actions.push(Action::FireInquiryTimer {
                    member,
                    transaction,
                    node,
                });
            }
        }
        if self.scope.generations {
            let Ok(known) =
                unanimo_core::table::View::registration(&state.raft.table, self.names.participant(member));
            let is_known = known.is_some_and(|known| known.witness.generation == at.generation);
            if !is_known || at.is_unlisted {
                let nodes = (0..2).filter(|node| state.node(*node).leads);
                actions.extend(nodes.map(|node| Action::Register { member, node }));
            }
        }
        if self.scope.forgetting && state.has_closed(self, 0) {
            if !at.knows_watermark {
                actions.push(Action::LearnWatermark { member });
            }
            if at.has_closed() {
                actions.push(Action::Forget { member });
            }
        }
    }

    /// In an `instant_sync` scope, makes the participants sync their records and apply their decisions
    /// immediately.
    fn settle(&self, state: &mut State) {
        for member in 0..MEMBERS as u8 {
            while !state.member(member).is_quiet() {
                if !state.member(member).tail.is_empty() {
                    state.sync(self, member);
                    continue;
                }
                let decided = |(_, work): &&(u8, Work)| !matches!(work, Work::Prepare(_));
                let Some(work) = state.member(member).work.iter().find(decided).copied() else {
                    break;
                };
                state.finish(self, member, work, WorkResult::Applied);
            }
        }
    }

    fn crash_leader(&self, state: &mut State, keeps_proposals: bool) {
        state.faults.leader_changes -= 1;
        if keeps_proposals {
            // The next leader applies the entries of its log first.
            while !state.raft.pending.is_empty() {
                state.apply(self, 0);
            }
        }
        *state.node_mut(0) = Default::default();
        if !state.raft.pending.is_empty() {
            state.raft_mut().pending.clear();
        }
        state.take_over(self, 1);
    }

    fn depose_leader(&self, state: &mut State, keeps_proposals: bool) {
        state.faults.leader_changes -= 1;
        if !keeps_proposals && !state.raft.pending.is_empty() {
            state.raft_mut().pending.clear();
        }
        state.take_over(self, 1);
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.first_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.add_progress_steps(state, actions);
        self.add_initiator_and_timer_steps(state, actions);
        self.add_faults(state, actions);
        self.add_administrator_steps(state, actions);
    }

    /// None if the state is unchanged.
    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Submit { node, request } => state.submit(self, node, request),
            Action::RequestAbort { node, transaction } => state.request_abort(self, node, transaction),
            Action::Deadline { node, transaction } => {
                state.step_transaction(self, node, transaction, TransactionInput::TimerFired);
            }
            Action::Deliver(envelope) if envelope.goes_to_node() => state.deliver_to_node(self, envelope),
            Action::Deliver(envelope) => state.deliver_to_member(self, envelope),
            Action::Apply(index) => state.apply(self, index),
            Action::Sync { member } => state.sync(self, member),
            Action::Finish {
                member,
                transaction,
                work,
                end,
            } => state.finish(self, member, (transaction, work), end),
            Action::FireInquiryTimer {
                member,
                transaction,
                node,
            } => state.fire_inquiry_timer(self, member, transaction, node),
            Action::Crash { member, keep } => {
                state.faults.crashes -= 1;
                state.crash(self, member, keep);
            }
            Action::LoseProcess { member, keep } => {
                state.faults.lost_processes -= 1;
                state.lose_process(self, member, keep);
            }
            Action::RestoreOldCopy { member, records } => {
                state.faults.crashes -= 1;
                state.faults.old_copies -= 1;
                state.restore_old_copy(self, member, records);
            }
            Action::RollBackByHand { member, transaction } => state.roll_back_by_hand(member, transaction),
            Action::RegisterCopy { member } => state.register_copy(self, member),
            Action::Register { member, node } => state.register(self, member, node),
            Action::Renew { member, node } => {
                state.renewals_left -= 1;
                state.register(self, member, node);
            }
            Action::LeaderDies { keeps_proposals } => self.crash_leader(&mut state, keeps_proposals),
            Action::LeaderDeposed { keeps_proposals } => self.depose_leader(&mut state, keeps_proposals),
            Action::Sweep { node } => state.take_over(self, node),
            Action::CloseAll { node } => state.close_all(node),
            Action::ForgetAll { node } => state.forget_all(node),
            Action::LearnWatermark { member } => state.learn_watermark(self, member),
            Action::Forget { member } => state.forget(self, member),
        }
        if self.scope.instant_sync {
            self.settle(&mut state);
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::of(&self.scope)
    }
}
