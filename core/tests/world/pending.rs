//! Possible next steps: delivery of messages, work of resource managers, syncs, proposals. A script selects a
//! step by a substring of its description.

use unanimo_core::ParticipantId;

use super::World;
use super::event::{Event, command_line};
use super::message::{Address, Envelope};
use super::participant::ParticipantState;

/// A pending step. `run` prefers the variants in this order: messages first, proposals last. Messages,
/// proposals and the work of one participant are each ordered oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Message(usize),
    Work(ParticipantId, usize),
    Sync(ParticipantId),
    Proposal(usize),
}

impl World {
    /// The descriptions of the pending steps, which scripts match against.
    pub(crate) fn pending(&self) -> Vec<String> {
        self.steps().iter().map(|step| self.describe(step)).collect()
    }

    /// The proposals whose leader has crashed. Only these may be lost.
    pub(crate) fn orphaned_proposals(&self) -> Vec<String> {
        let pending = self.raft.pending().iter().enumerate();
        let orphaned = pending.filter(|(_, proposal)| !self.is_running(proposal.by));
        orphaned
            .map(|(index, _)| self.describe(&Step::Proposal(index)))
            .collect()
    }

    /// Executes the pending steps that are not held, until none is left.
    pub(crate) fn run(&mut self) {
        let free = |world: &Self, step: &Step| {
            let text = world.describe(step);
            !world.held.iter().any(|words| text.contains(words))
        };
        while let Some(step) = self.steps().into_iter().find(|step| free(self, step)) {
            self.run_step(step);
        }
    }

    fn steps(&self) -> Vec<Step> {
        let mut steps: Vec<Step> = (0..self.network.len()).map(Step::Message).collect();
        for (id, participant) in &self.participants {
            let working = participant.resource.working().len();
            steps.extend((0..working).map(|index| Step::Work(id.clone(), index)));
        }
        for (id, participant) in &self.participants {
            if !participant.journal.tail().is_empty() {
                steps.push(Step::Sync(id.clone()));
            }
        }
        steps.extend((0..self.raft.pending().len()).map(Step::Proposal));
        steps
    }

    fn describe(&self, step: &Step) -> String {
        match step {
            Step::Message(index) => self.network[*index].line(&self.names),
            Step::Work(id, index) => format!("{id} rm {}", self.participant(id).resource.working()[*index]),
            Step::Sync(id) => format!("{id} sync"),
            Step::Proposal(index) => {
                let proposal = &self.raft.pending()[*index];
                format!(
                    "table {} of {}",
                    command_line(&proposal.command, &self.names),
                    proposal.by
                )
            }
        }
    }

    fn run_step(&mut self, step: Step) {
        match step {
            Step::Message(index) => {
                let envelope = self.network.remove(index);
                self.deliver(envelope);
            }
            Step::Work(id, index) => self.finish_work(&id, index),
            Step::Sync(id) => self.sync(&id),
            Step::Proposal(index) => {
                let (proposal, applied) = self.raft.apply(index);
                self.record_event(Event::Applied {
                    by: proposal.by,
                    command: proposal.command.clone(),
                    applied: applied.clone(),
                });
                self.receive_result(proposal.by, &proposal.command, applied);
            }
        }
    }

    fn find(&self, words: &str) -> Result<Step, String> {
        let step = self
            .steps()
            .into_iter()
            .find(|step| self.describe(step).contains(words));
        step.ok_or_else(|| {
            format!(
                "nothing pending contains {words:?}; pending are {:#?}",
                self.pending()
            )
        })
    }

    /// Runs the first pending step whose description contains these words.
    pub(super) fn do_oldest(&mut self, words: &str) -> Result<(), String> {
        let step = self.find(words)?;
        self.run_step(step);
        Ok(())
    }

    /// Delivers a duplicate: the message stays in flight.
    pub(super) fn repeat(&mut self, words: &str) -> Result<(), String> {
        match self.find(words)? {
            Step::Message(index) => {
                let envelope = self.network[index].clone();
                self.deliver(envelope);
                Ok(())
            }
            Step::Work(..) | Step::Sync(_) | Step::Proposal(_) => {
                Err("only messages are repeated".to_owned())
            }
        }
    }

    /// Loses a message, or the proposal of a crashed leader.
    pub(super) fn lose(&mut self, words: &str) -> Result<(), String> {
        match self.find(words)? {
            Step::Message(index) => {
                let envelope = self.network.remove(index);
                self.record_event(Event::Lost(envelope));
                Ok(())
            }
            Step::Proposal(index) if !self.is_running(self.raft.pending()[index].by) => {
                let proposal = self.raft.lose(index);
                self.record_event(Event::ProposalLost {
                    by: proposal.by,
                    command: proposal.command,
                });
                Ok(())
            }
            Step::Proposal(_) => Err("a proposal is lost only with the leader that made it".to_owned()),
            Step::Work(..) | Step::Sync(_) => Err("only messages and proposals are lost".to_owned()),
        }
    }

    fn deliver(&mut self, envelope: Envelope) {
        let undeliverable = match &envelope.to {
            Address::Coordinator(node_run) if !self.is_running(*node_run) => {
                Some("that run of the node has ended")
            }
            Address::Coordinator(_) => None,
            Address::Participant(id) => match self.participant(id).state {
                ParticipantState::Serving => None,
                ParticipantState::Recovering => Some("it is recovering"),
                ParticipantState::Down => Some("it is down"),
            },
        };
        if let Some(why) = undeliverable {
            return self.record_event(Event::Undeliverable(envelope, why));
        }
        self.record_event(Event::Delivered(envelope.clone()));
        match envelope.to.clone() {
            Address::Coordinator(node_run) => self.deliver_to_coordinator(node_run.node, envelope),
            Address::Participant(id) => self.deliver_to_participant(id, envelope),
        }
    }
}
