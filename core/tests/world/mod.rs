//! A deterministic world around the real state machines of `unanimo-core`.
//!
//! Any coordinator node may act as leader at any time, even two at the same time. One decision table models
//! Raft: a proposal is applied later, or lost with its leader. A crash of a participant may lose the end of
//! its journal, and the holds of its resource manager. The network is a multiset of messages, which may be
//! delivered in any order, duplicated, lost or delayed. The world advances only through an [`Action`].
//! [`World::pending`] lists the steps that [`Action::Do`] can select.
//!
//! [`World::events`] has all events, for transcripts and invariants.

// Two test programs include this module, and each uses a part of it.
#![allow(dead_code, unused_imports)]

mod action;
mod coordinator;
mod event;
mod journal;
mod keys;
mod message;
mod names;
mod participant;
mod pending;
mod raft;
mod resource;
mod time;

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_core::{IdempotencyKey, ParticipantId, RequestHash, Timestamp, TransactionId};

pub(crate) use action::{Action, ForgedMessage};
pub(crate) use coordinator::Coordinator;
pub(crate) use event::Event;
use keys::KeyedRequest;
pub(crate) use message::{Address, Envelope, InquiryAnswer, Message};
pub(crate) use names::{Names, NodeRun, participant, request, transaction, transaction_name};
pub(crate) use participant::{Participant, ParticipantState};
pub(crate) use raft::Raft;
pub(crate) use resource::{Work, WorkResult};

#[derive(Clone, Debug)]
pub(crate) struct World {
    coordinators: Vec<Coordinator>,
    participants: BTreeMap<ParticipantId, Participant>,
    network: Vec<Envelope>,
    raft: Raft,
    held: Vec<String>,
    names: Names,
    events: Vec<Event>,
}

impl World {
    /// A world with every node running and no events.
    pub(crate) fn new(coordinators: usize, participants: usize) -> Self {
        crate::selected_mutant::plant();
        Self {
            coordinators: (1..=coordinators).map(Coordinator::new).collect(),
            participants: (1..=participants)
                .map(|number| (participant(number), Participant::new()))
                .collect(),
            network: Vec::new(),
            raft: Raft::default(),
            held: Vec::new(),
            names: Names::default(),
            events: Vec::new(),
        }
    }

    /// All events, oldest first.
    pub(crate) fn events(&self) -> &[Event] {
        &self.events
    }

    /// The short names that transcripts use for transactions and their requests.
    pub(crate) fn names(&self) -> &Names {
        &self.names
    }

    /// The table and the proposals in flight.
    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The coordinator nodes, starting with `c1`.
    pub(crate) fn coordinators(&self) -> &[Coordinator] {
        &self.coordinators
    }

    /// The participants by name.
    pub(crate) fn participants(&self) -> &BTreeMap<ParticipantId, Participant> {
        &self.participants
    }

    /// Performs one action. An impossible action returns the reason, and changes no node, message or
    /// proposal.
    pub(crate) fn perform(&mut self, action: &Action) -> Result<(), String> {
        self.check(action)?;
        self.record_event(Event::Performed(action.to_string()));
        match action {
            Action::Submit {
                node,
                transaction: id,
                branches,
                blind,
            } => self.submit(*node, transaction(*id), &request(branches), *blind),
            Action::SubmitWithKey {
                node,
                transaction: id,
                key,
                branches,
            } => {
                let asked = KeyedRequest {
                    key: IdempotencyKey::new(key).expect("scripts have valid keys"),
                    transaction: transaction(*id),
                    request: request(branches),
                };
                self.submit_with_key(*node, asked);
            }
            Action::Join {
                participant: number,
                transaction: id,
                operation,
            } => self.join(&participant(*number), transaction(*id), operation),
            Action::Expire {
                participant: number,
                transaction: id,
            } => self.expire(&participant(*number), transaction(*id)),
            Action::Commit {
                node,
                transaction: id,
                participants,
            } => {
                let members = participants.iter().copied().map(participant).collect();
                self.commit(*node, transaction(*id), members);
            }
            Action::RequestAbort {
                node,
                transaction: id,
                participants,
            } => {
                let members = participants.iter().copied().map(participant).collect();
                self.request_abort(*node, transaction(*id), members);
            }
            Action::QueryOutcome {
                node,
                transaction: id,
            } => self.query_outcome(*node, transaction(*id)),
            Action::Deadline {
                node,
                transaction: id,
            } => self.fire_deadline(*node, transaction(*id)),
            Action::Resend {
                node,
                transaction: id,
            } => self.resend(*node, transaction(*id)),
            Action::Read {
                node,
                transaction: id,
            } => self.read(*node, transaction(*id)),
            Action::TakeOver { node } => self.take_over(*node),
            Action::Ask {
                participant: number,
                transaction: id,
                node,
            } => self.ask(&participant(*number), transaction(*id), *node),
            Action::Do(words) => self.do_oldest(words)?,
            Action::Repeat(words) => self.repeat(words)?,
            Action::Lose(words) => self.lose(words)?,
            Action::Hold(words) => self.held.push(words.clone()),
            Action::Release => self.held.clear(),
            Action::Run => self.run(),
            Action::CrashParticipant {
                participant: number,
                keep,
            } => self.crash_participant(&participant(*number), *keep),
            Action::RestartParticipant { participant: number } => {
                self.restart_participant(&participant(*number))
            }
            Action::CrashCoordinator { node } => self.crash_coordinator(*node),
            Action::RestartCoordinator { node } => self.restart_coordinator(*node),
            Action::SetParticipantClock {
                participant: number,
                at_ms,
            } => self.participant_mut(&participant(*number)).now = Timestamp::from_unix_ms(*at_ms),
            Action::SetCoordinatorClock { node, at_ms } => {
                self.coordinator_mut(*node).now = Timestamp::from_unix_ms(*at_ms);
            }
            Action::TickCoordinator { node, elapsed_ms } => {
                self.tick_coordinator(*node, Duration::from_millis(*elapsed_ms));
            }
            Action::TickParticipant {
                participant: number,
                elapsed_ms,
                node,
            } => {
                self.tick_participant(&participant(*number), Duration::from_millis(*elapsed_ms), *node);
            }
            Action::SendWatermark { participant: number } => self.send_watermark(&participant(*number)),
            Action::Register {
                participant: number,
                node,
                address,
            } => self.register(*number, *node, address.clone()),
            Action::RestoreOldCopy {
                participant: number,
                records,
            } => self.restore_old_copy(&participant(*number), *records),
            Action::Forge {
                node,
                participant: number,
                what,
                transaction: id,
            } => self.forge(*node, *number, *what, transaction(*id)),
        }
        Ok(())
    }

    /// Refuses actions that the state of a node does not allow.
    fn check(&self, action: &Action) -> Result<(), String> {
        let state = |number: &usize| self.participant(&participant(*number)).state;
        let (allowed, why) = match action {
            Action::Submit { node, .. }
            | Action::SubmitWithKey { node, .. }
            | Action::TickCoordinator { node, .. }
            | Action::Commit { node, .. }
            | Action::RequestAbort { node, .. }
            | Action::QueryOutcome { node, .. }
            | Action::Deadline { node, .. }
            | Action::Resend { node, .. }
            | Action::Read { node, .. }
            | Action::TakeOver { node }
            | Action::CrashCoordinator { node } => (self.coordinator(*node).up, "the node is down"),
            Action::RestartCoordinator { node } => {
                (!self.coordinator(*node).up, "the node is already running")
            }
            Action::Ask { participant, .. }
            | Action::TickParticipant { participant, .. }
            | Action::SendWatermark { participant }
            | Action::Join { participant, .. }
            | Action::Expire { participant, .. }
            | Action::Register { participant, .. } => (
                state(participant) == ParticipantState::Serving,
                "the participant is not serving",
            ),
            Action::CrashParticipant { participant, .. } => (
                state(participant) != ParticipantState::Down,
                "the participant is down",
            ),
            Action::RestartParticipant { participant } | Action::RestoreOldCopy { participant, .. } => (
                state(participant) == ParticipantState::Down,
                "the participant is already running",
            ),
            Action::Do(_)
            | Action::Repeat(_)
            | Action::Lose(_)
            | Action::Hold(_)
            | Action::Release
            | Action::Run
            | Action::SetParticipantClock { .. }
            | Action::SetCoordinatorClock { .. }
            | Action::Forge { .. } => (true, ""),
        };
        if allowed {
            Ok(())
        } else {
            Err(format!("{action}: {why}"))
        }
    }

    /// The messages in flight.
    pub(crate) fn network(&self) -> &[Envelope] {
        &self.network
    }

    /// Whether the node is up and has not restarted since this incarnation began.
    pub(crate) fn is_running(&self, node_run: NodeRun) -> bool {
        let coordinator = self.coordinator(node_run.node);
        coordinator.up && coordinator.node_run == node_run
    }

    fn send(&mut self, envelope: Envelope) {
        self.record_event(Event::Sent(envelope.clone()));
        self.network.push(envelope);
    }

    fn forge(&mut self, node: usize, number: usize, what: ForgedMessage, id: TransactionId) {
        let unknown = RequestHash::from_bytes([0; 32]);
        let entry = self.participant(&participant(number)).branches.get(&id);
        let known = entry
            .and_then(|entry| known_request(&entry.branch))
            .unwrap_or(unknown);
        let message = match what {
            ForgedMessage::Commit => Message::Commit { request_hash: known },
            ForgedMessage::CommitOther => Message::Commit {
                request_hash: unknown,
            },
            ForgedMessage::Abort => Message::Abort { request_hash: known },
        };
        self.send(Envelope {
            from: Address::Coordinator(self.coordinator(node).node_run),
            to: Address::Participant(participant(number)),
            transaction: id,
            message,
        });
    }

    fn crash_coordinator(&mut self, node: usize) {
        let coordinator = self.coordinator_mut(node);
        coordinator.up = false;
        coordinator.running.clear();
        coordinator.awaiting_binding.clear();
        (coordinator.cluster_clock, coordinator.uptime) = Default::default();
        let node_run = coordinator.node_run;
        self.record_event(Event::CoordinatorCrashed(node_run));
    }

    fn restart_coordinator(&mut self, node: usize) {
        let coordinator = self.coordinator_mut(node);
        coordinator.up = true;
        coordinator.node_run.run += 1;
        let node_run = coordinator.node_run;
        self.record_event(Event::CoordinatorStarted(node_run));
    }

    fn record_event(&mut self, event: Event) {
        self.events.push(event);
    }

    fn remark(&mut self, text: String) {
        self.record_event(Event::Remark(text));
    }

    pub(crate) fn coordinator(&self, node: usize) -> &Coordinator {
        &self.coordinators[node - 1]
    }

    fn coordinator_mut(&mut self, node: usize) -> &mut Coordinator {
        &mut self.coordinators[node - 1]
    }

    pub(crate) fn participant(&self, id: &ParticipantId) -> &Participant {
        &self.participants[id]
    }

    fn participant_mut(&mut self, id: &ParticipantId) -> &mut Participant {
        self.participants
            .get_mut(id)
            .expect("scripts name participants that exist")
    }
}

/// The request of a branch, if it is known.
fn known_request(branch: &unanimo_core::Branch) -> Option<RequestHash> {
    use unanimo_core::{BranchPhase as Phase, Finish};
    match branch.phase() {
        Phase::Preparing(request) => Some(request.request_hash),
        Phase::Promising(prepared) | Phase::Prepared(prepared) | Phase::Committing(prepared) => {
            Some(prepared.request_hash)
        }
        Phase::Recording { request_hash }
        | Phase::Finished(Finish::Committed { request_hash } | Finish::ReadOnly { request_hash }) => {
            Some(*request_hash)
        }
        Phase::Unknown
        | Phase::Joining { .. }
        | Phase::Joined { .. }
        | Phase::Interrupted { .. }
        | Phase::Cancelling
        | Phase::Aborting { .. }
        | Phase::Finished(Finish::Aborted { .. }) => None,
    }
}
