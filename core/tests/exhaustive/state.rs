//! A state of the model, and the steps from one state to the next.

use std::time::Duration;

use unanimo_core::coordinator::{ClusterClock, WallClocks};
use unanimo_core::table::{
    Addresses, ClusterIdentity, Command, Horizon, Level, Setting, View as _, Witness, retained_for,
};
use unanimo_core::{Cause, IdempotencyKey, Reason, Timestamp, Vote};

use super::Protocol;
use super::actions::Action;
use super::names::{DEADLINE, HORIZON, MEMBERS, NOW, WINDOW};
use super::outputs::Runs;
use super::scope::{LeaderChange, Scope};
use crate::coverage::Case;
use crate::driver::{
    BranchEvent, Cluster, Driver, Envelope, Environment, Event, InquiryAnswer, Member, Message, Process,
    Shared, Submission, Transcript,
};
use crate::invariants::{Breach, Checker, History, VoteKind};

pub(super) const OLD_LEADER: usize = 1;
pub(super) const NEW_LEADER: usize = 2;

/// Only this member renews its registration, sends notices, loses processes, and suffers from an
/// administrator. That limits the state space, and the other member stands for a participant without these.
pub(super) const FIRST: Member = Member(1);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(super) cluster: Cluster,
    pub(super) outside: Outside,
    /// The node that has become the leader last.
    pub(super) leader: usize,
    pub(super) budget: Budget,
    runs: Runs,
}

/// How often each limited step may still happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) crashes: u8,
    pub(super) lost_processes: u8,
    pub(super) old_copies: u8,
    pub(super) rollbacks: u8,
    pub(super) renewals: u8,
}

/// What the events of the cluster change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Outside {
    /// All messages that were ever sent, sorted. Each may be delivered at any time, any number of times, or
    /// never.
    pub(super) network: Shared<Vec<Envelope>>,
    pub(super) has_refused_closed_id: bool,
    checker: Checker,
}

/// The environment of the cluster during one step.
struct Step<'a> {
    model: &'a Protocol,
    outside: &'a mut Outside,
    now: Timestamp,
    transcript: Option<&'a mut Transcript>,
}

impl Environment for Step<'_> {
    fn now(&self, _: Process) -> Timestamp {
        self.now
    }

    fn observe(&mut self, cluster: &Cluster, event: &Event<'_>) {
        if let Some(transcript) = &mut self.transcript {
            transcript.add(cluster, event);
        }
        let checker = &mut self.outside.checker;
        checker.observe(cluster, event);
        self.model.check_outputs(cluster, checker, event);
        self.model.coverage.observe(cluster, &checker.history, event);
        match event {
            Event::Sent(envelope) => self.send((*envelope).clone()),
            Event::Branch(_, _, BranchEvent::NotAdmitted(_)) => self.outside.has_refused_closed_id = true,
            _ => {}
        }
    }
}

impl Step<'_> {
    /// Adds a message to the network, without the parts that would only enlarge the state space.
    fn send(&mut self, mut envelope: Envelope) {
        if let Message::Voted { witness, .. } | Message::Acknowledged { witness } = &mut envelope.message {
            *witness = witness.filter(|_| self.model.scope.generations);
        }
        match &mut envelope.message {
            Message::Answered {
                answer: InquiryAnswer::Undecided,
                ..
            } => return,
            Message::Voted {
                vote: Vote::No { reason },
                ..
            } if reason.value().is_none() => {
                *reason = Reason::new(Cause::Ended, "");
            }
            _ => {}
        }
        match self.outside.network.binary_search(&envelope) {
            Err(index) => self.outside.network.insert(index, envelope),
            Ok(_) => {
                let is_acknowledgement = matches!(envelope.message, Message::Acknowledged { .. });
                self.model
                    .coverage
                    .count_if(is_acknowledgement, Case::DuplicateAcknowledgement);
            }
        }
    }
}

impl State {
    /// Both participants are registered, and the first requests are submitted.
    pub(super) fn first(model: &Protocol, transcript: Option<&mut Transcript>) -> Self {
        let scope = &model.scope;
        let mut state = Self {
            cluster: Cluster::new(2, MEMBERS),
            outside: Outside::default(),
            leader: OLD_LEADER,
            budget: Budget {
                crashes: scope.crashes,
                lost_processes: scope.lost_processes,
                old_copies: scope.old_copies,
                rollbacks: scope.rollbacks,
                renewals: scope.renewals,
            },
            runs: Runs::default(),
        };
        state.cluster.table.apply(&Command::Configure(Setting::Level {
            level: Level::HIGHEST,
            identity: ClusterIdentity::from_u128(1),
            window: WINDOW,
        }));
        state.cluster.participant_mut(FIRST).sends_notices = scope.notices;
        let mut step = Step {
            model,
            outside: &mut state.outside,
            now: NOW,
            transcript,
        };
        let mut driver = Driver {
            cluster: &mut state.cluster,
            environment: &mut step,
        };
        for at in (1..=MEMBERS).map(Member) {
            driver.cluster.participant_mut(at).addresses = addresses(scope, scope.lost_processes);
            register(&mut driver, at, OLD_LEADER);
            driver.apply(0);
            driver.sync(at);
        }
        for request in 0..scope.begun {
            model.submit(&mut driver, OLD_LEADER, request);
        }
        state.cluster.normalize();
        state
    }

    pub(super) fn history(&self) -> &History {
        &self.outside.checker.history
    }

    pub(super) fn check(&self, model: &Protocol) -> Result<(), Breach> {
        self.outside.checker.check(&self.cluster, model.names.ids())
    }

    /// The nodes that act as leader, even if deposed.
    pub(super) fn leaders(&self) -> impl Iterator<Item = usize> {
        (OLD_LEADER..=self.leader).filter(|node| self.cluster.node(*node).is_up)
    }

    pub(super) fn perform(&mut self, model: &Protocol, action: Action, transcript: Option<&mut Transcript>) {
        let (scope, budget, network) = (&model.scope, &mut self.budget, self.outside.network.clone());
        let is_late = matches!(action, Action::AnswerLate { .. });
        let mut step = Step {
            model,
            outside: &mut self.outside,
            now: if is_late { DEADLINE } else { NOW },
            transcript,
        };
        let driver = &mut Driver {
            cluster: &mut self.cluster,
            environment: &mut step,
        };
        let mut answer = |driver: &mut Driver<'_>, at, index: usize, vote| {
            let (id, work) = &driver.cluster.participant(at).resource.working[index];
            let answer = self.runs.answer(scope, at, *id, work, vote);
            driver.finish_work(at, index, Some(answer));
        };
        match action {
            Action::Submit { node, request } => model.submit(driver, node, request),
            Action::RequestAbort { node, id } => driver.request_abort(node, id, &model.names.members()),
            Action::Deadline { node, id } => driver.fire_deadline(node, id),
            Action::Deliver { index } => driver.deliver(&network[index]),
            Action::Apply { index } => driver.apply(index),
            Action::Sweep { node } => driver.take_over(node),
            Action::CloseAll { node } => driver.propose(node, Command::Advance(last_horizon(driver.cluster))),
            Action::ForgetAll { node } => {
                let transactions = driver.cluster.table.records().keys().copied().collect();
                driver.propose(node, Command::Forget { transactions });
            }
            Action::ChangeLeader { keeps_proposals } => {
                self.leader = NEW_LEADER;
                change_leader(driver, scope.leader, keeps_proposals);
            }
            Action::Answer { at, index, vote } => answer(driver, at, index, vote),
            Action::AnswerLate { at, index } => answer(driver, at, index, VoteKind::Yes),
            Action::ShowCommit { at, id } => driver.show_commit(at, id),
            Action::ApplyDecision { at, index } => driver.finish_work(at, index, None),
            Action::Sync { at } => driver.sync(at),
            Action::Inquire { at, id, node } => driver.ask(at, id, node),
            Action::Register { at, node } => register(driver, at, node),
            Action::LearnWatermark { at } => {
                driver.receive_watermark(at);
                driver.record_watermark(at);
            }
            Action::Forget { at } => driver.forget_branches(at),
            Action::Crash { at, keep } => {
                budget.crashes -= 1;
                driver.crash_participant(at, keep);
                restart(driver, scope, at);
            }
            Action::RestoreOldCopy { at, records } => {
                budget.crashes -= 1;
                budget.old_copies -= 1;
                driver.crash_participant(at, 0);
                driver.restore_old_copy(at, records);
                restart(driver, scope, at);
            }
            Action::Renew { node } => {
                budget.renewals -= 1;
                register(driver, FIRST, node);
            }
            Action::LoseProcess { keep } => {
                budget.lost_processes -= 1;
                driver.crash_participant(FIRST, keep);
                driver.replace_process(FIRST, addresses(scope, budget.lost_processes));
            }
            Action::RollBackByHand { id } => {
                budget.rollbacks -= 1;
                driver
                    .cluster
                    .participant_mut(FIRST)
                    .resource
                    .roll_back_by_hand(id);
            }
            Action::RegisterCopy => return self.register_copy(model),
        }
        if scope.instant_sync {
            settle(driver);
        }
        self.cluster.normalize();
        self.outside.checker.history.end_step();
    }

    fn register_copy(&mut self, model: &Protocol) {
        let original = self.cluster.participant(FIRST);
        let copy = Witness {
            generation: original.start.generation.next(u32::MAX),
            position: original.journal.end(),
        };
        if self.cluster.holds_back(FIRST, copy) {
            model.coverage.count(Case::CopyWaits);
        } else {
            let rule = "a running generation is not replaced";
            self.outside.checker.report(rule, "a copy replaces the original");
        }
    }
}

impl Protocol {
    fn submit(&self, driver: &mut Driver<'_>, node: usize, request: u8) {
        let (id, request) = (self.names.id_of_request(request), self.names.request(request));
        if self.scope.one_key {
            driver.submit_with_key(node, id, &IdempotencyKey::new("key").unwrap(), request);
        } else if self.scope.in_turn {
            driver.submit(node, id, request, Submission::InTurn);
        } else {
            driver.submit(node, id, request, Submission::AtOnce);
        }
    }
}

/// A participant's addresses, which change with each lost process.
fn addresses(scope: &Scope, losses_left: u8) -> Addresses {
    let address = format!("host-{losses_left}");
    match scope.lost_processes {
        0 => Addresses::One(address),
        _ => Addresses::Shared([address].into()),
    }
}

/// A horizon that closes all transactions.
fn last_horizon(cluster: &Cluster) -> Horizon {
    let (Ok(known), Ok(settings)) = (cluster.table.horizon(), cluster.table.settings());
    let now = HORIZON.after(retained_for(WINDOW));
    let clocks = WallClocks {
        own: now,
        others: vec![now],
        voters: 3,
    };
    let horizon = ClusterClock::default().next_horizon(&clocks, known, (settings, WINDOW), Duration::ZERO);
    horizon.expect("a majority's clocks are read")
}

fn register(driver: &mut Driver<'_>, at: Member, node: usize) {
    driver.register(at, node, driver.cluster.participant(at).current_witness());
}

/// In a scope that does not check generations, a participant keeps its first one.
fn restart(driver: &mut Driver<'_>, scope: &Scope, at: Member) {
    if !scope.generations {
        return driver.recover(at);
    }
    // The random half differs in each generation, even after a start on an old copy.
    let random = driver.cluster.participant(at).start.generation.0 as u32 + 1;
    driver.restart_participant(at, random);
    driver.sync(at);
}

fn change_leader(driver: &mut Driver<'_>, change: LeaderChange, keeps_proposals: bool) {
    while !keeps_proposals && !driver.cluster.proposals.is_empty() {
        driver.lose_proposal(0);
    }
    if change == LeaderChange::Dies {
        // The next leader applies the entries of its log first.
        while !driver.cluster.proposals.is_empty() {
            driver.apply(0);
        }
        driver.crash_node(OLD_LEADER);
    }
    driver.take_over(NEW_LEADER);
}

/// Makes the participants sync their records and apply their decisions immediately.
fn settle(driver: &mut Driver<'_>) {
    for at in (1..=MEMBERS).map(Member) {
        loop {
            let participant = driver.cluster.participant(at);
            let mut working = participant.resource.working.iter();
            if !participant.journal.tail().is_empty() {
                driver.sync(at);
            } else if let Some(index) = working.position(|(_, work)| work.is_decided()) {
                driver.finish_work(at, index, None);
            } else {
                break;
            }
        }
    }
}
