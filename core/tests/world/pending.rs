//! Possible next steps: delivery of messages, work of resource managers, syncs, proposals. A script selects one by some of its
//! words.

use unanimo_core::ParticipantId;

use super::World;
use super::event::{Event, command_line};
use super::message::{Address, Envelope};
use super::participant::Presence;

/// A pending step, in the order in which `run` prefers them: messages first, the table last. Messages, proposals and the work
/// of one participant are each ordered oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Place {
    Message(usize),
    Work(ParticipantId, usize),
    Sync(ParticipantId),
    Proposal(usize),
}

impl World {
    /// The pending steps, in the words of a script.
    pub(crate) fn pending(&self) -> Vec<String> {
        self.places().iter().map(|place| self.describe(place)).collect()
    }

    /// Proposals without a waiting leader, which may be lost.
    pub(crate) fn orphaned_proposals(&self) -> Vec<String> {
        let pending = self.raft.pending().iter().enumerate();
        let orphaned = pending.filter(|(_, proposal)| !self.is_running(proposal.by));
        orphaned
            .map(|(place, _)| self.describe(&Place::Proposal(place)))
            .collect()
    }

    /// Carries out the pending steps that are not held, until none is left.
    pub(crate) fn run(&mut self) {
        let free = |world: &Self, place: &Place| {
            let text = world.describe(place);
            !world.held.iter().any(|words| text.contains(words))
        };
        while let Some(place) = self.places().into_iter().find(|place| free(self, place)) {
            self.run_step(place);
        }
    }

    fn places(&self) -> Vec<Place> {
        let mut places: Vec<Place> = (0..self.network.len()).map(Place::Message).collect();
        for (id, participant) in &self.participants {
            let working = participant.resource.working().len();
            places.extend((0..working).map(|place| Place::Work(id.clone(), place)));
        }
        for (id, participant) in &self.participants {
            if !participant.journal.tail().is_empty() {
                places.push(Place::Sync(id.clone()));
            }
        }
        places.extend((0..self.raft.pending().len()).map(Place::Proposal));
        places
    }

    fn describe(&self, place: &Place) -> String {
        match place {
            Place::Message(place) => self.network[*place].line(&self.names),
            Place::Work(id, place) => format!("{id} rm {}", self.participant(id).resource.working()[*place]),
            Place::Sync(id) => format!("{id} sync"),
            Place::Proposal(place) => {
                let proposal = &self.raft.pending()[*place];
                format!(
                    "table {} of {}",
                    command_line(&proposal.command, &self.names),
                    proposal.by
                )
            }
        }
    }

    fn run_step(&mut self, place: Place) {
        match place {
            Place::Message(place) => {
                let envelope = self.network.remove(place);
                self.deliver(envelope);
            }
            Place::Work(id, place) => self.finish_work(&id, place),
            Place::Sync(id) => self.sync(&id),
            Place::Proposal(place) => {
                let (proposal, applied) = self.raft.apply(place);
                self.happened(Event::Applied {
                    by: proposal.by,
                    command: proposal.command.clone(),
                    applied: applied.clone(),
                });
                self.receive_result(proposal.by, &proposal.command, applied);
            }
        }
    }

    fn find(&self, words: &str) -> Result<Place, String> {
        let place = self
            .places()
            .into_iter()
            .find(|place| self.describe(place).contains(words));
        place.ok_or_else(|| {
            format!(
                "nothing pending contains {words:?}; pending are {:#?}",
                self.pending()
            )
        })
    }

    /// Runs the oldest pending step that contains these words.
    pub(super) fn do_oldest(&mut self, words: &str) -> Result<(), String> {
        let place = self.find(words)?;
        self.run_step(place);
        Ok(())
    }

    /// Delivers a duplicate: the message stays in flight.
    pub(super) fn repeat(&mut self, words: &str) -> Result<(), String> {
        match self.find(words)? {
            Place::Message(place) => {
                let envelope = self.network[place].clone();
                self.deliver(envelope);
                Ok(())
            }
            Place::Work(..) | Place::Sync(_) | Place::Proposal(_) => {
                Err("only messages are repeated".to_owned())
            }
        }
    }

    /// Loses a message, or the proposal of a crashed leader.
    pub(super) fn lose(&mut self, words: &str) -> Result<(), String> {
        match self.find(words)? {
            Place::Message(place) => {
                let envelope = self.network.remove(place);
                self.happened(Event::Lost(envelope));
                Ok(())
            }
            Place::Proposal(place) if !self.is_running(self.raft.pending()[place].by) => {
                let proposal = self.raft.lose(place);
                self.happened(Event::ProposalLost {
                    by: proposal.by,
                    command: proposal.command,
                });
                Ok(())
            }
            Place::Proposal(_) => Err("a proposal is lost only with the leader that made it".to_owned()),
            Place::Work(..) | Place::Sync(_) => Err("only messages and proposals are lost".to_owned()),
        }
    }

    fn deliver(&mut self, envelope: Envelope) {
        let unheard = match &envelope.to {
            Address::Coordinator(node_run) if !self.is_running(*node_run) => {
                Some("that run of the node has ended")
            }
            Address::Coordinator(_) => None,
            Address::Participant(id) => match self.participant(id).presence {
                Presence::Serving => None,
                Presence::Recovering => Some("it is recovering"),
                Presence::Down => Some("it is down"),
            },
        };
        if let Some(why) = unheard {
            return self.happened(Event::Undeliverable(envelope, why));
        }
        self.happened(Event::Delivered(envelope.clone()));
        match envelope.to.clone() {
            Address::Coordinator(node_run) => self.deliver_to_coordinator(node_run.node, envelope),
            Address::Participant(id) => self.deliver_to_participant(id, envelope),
        }
    }
}
