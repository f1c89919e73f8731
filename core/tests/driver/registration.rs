//! Registrations of participants (R11).

use std::time::Duration;

use unanimo_core::Record;
use unanimo_core::registration::{RegistrationPurpose, RegistrationReply, RegistrationVerdict};
use unanimo_core::succession::{ProbeResult, Succession, would_replace};
use unanimo_core::table::{Addresses, Command, CommandResult, RegistryEntry, View as _, Witness};

use super::event::Event;
use super::names::Member;
use super::participant::{Participant, ParticipantState};
use super::{Cluster, Driver};

impl Participant {
    /// Whether the confirmation of its generation is durable.
    pub(crate) fn is_registered(&self) -> bool {
        self.journal.durable().contains(&self.registered_record())
    }

    /// The witness for its next registration: the journal's end at startup until the generation is confirmed,
    /// and its current end after that.
    pub(crate) fn current_witness(&self) -> Witness {
        match self.is_registered() {
            true => Witness {
                position: self.journal.end(),
                ..self.start
            },
            false => self.start,
        }
    }

    fn registered_record(&self) -> Record {
        Record::Registered {
            generation: self.start.generation,
            identity: None,
        }
    }
}

impl Cluster {
    /// Whether the table has the participant's current generation.
    pub(crate) fn knows_generation(&self, member: Member) -> bool {
        let Ok(known) = self.table.witness(member.id());
        known.is_some_and(|known| known.generation == self.participant(member).start.generation)
    }

    /// Whether a leader holds back this registration after it has probed the participant's process.
    pub(crate) fn holds_back(&self, member: Member, offered: Witness) -> bool {
        let Ok(known) = self.table.witness(member.id());
        let probes = [ProbeResult::Writes(self.participant(member).start.generation)];
        known.is_some_and(|known| {
            let mut succession = Succession::new(known.generation, Duration::ZERO);
            would_replace(known, offered)
                && succession
                    .check(offered.generation, &probes, Duration::ZERO)
                    .is_err()
        })
    }
}

impl Driver<'_> {
    /// A participant registers its addresses with this witness.
    pub(crate) fn register(&mut self, at: Member, node: usize, witness: Witness) {
        if self.cluster.holds_back(at, witness) {
            return self.remark(format_args!("c{node} holds back the registration of {at}"));
        }
        let addresses = self.cluster.participant(at).addresses.clone();
        let command = Command::Register {
            participant: at.id().clone(),
            registration: RegistryEntry { addresses, witness },
        };
        self.propose(node, command);
    }

    /// After a crash, other processes that share the journal take over, in the same generation.
    pub(crate) fn replace_process(&mut self, at: Member, survivors: Addresses) {
        self.recover(at);
        let participant = self.cluster.participant_mut(at);
        (participant.addresses, participant.is_unlisted) = (survivors, true);
        // Each change of the addresses advances the journal position.
        let record = participant.registered_record();
        self.write(at, "force-writes", record);
        self.sync(at);
    }

    /// Handles the reply to a registration. Ignores replies for earlier generations.
    pub(super) fn handle_registration_reply(
        &mut self,
        at: Member,
        offered: &RegistryEntry,
        result: &CommandResult,
    ) {
        let participant = self.cluster.participant(at);
        if participant.state != ParticipantState::Serving
            || participant.start.generation != offered.witness.generation
        {
            return;
        }
        let purpose = match offered.witness == participant.start {
            true => RegistrationPurpose::Start,
            false => RegistrationPurpose::Renewal,
        };
        let reply = RegistrationReply::of(purpose, offered, result);
        let verdict = reply.verdict(offered.witness, participant.current_witness());
        self.emit(Event::RegistrationAnswered(at, reply, verdict));
        let participant = self.cluster.participant_mut(at);
        match verdict {
            RegistrationVerdict::Confirmed => {
                participant.is_unlisted &= offered.addresses != participant.addresses;
                let record = participant.registered_record();
                if !participant.is_registered() && !participant.journal.tail().contains(&record) {
                    self.write(at, "writes", record);
                }
            }
            // The participant retries until the cluster has its generation and its addresses.
            RegistrationVerdict::Overtaken | RegistrationVerdict::Inconclusive => {}
            RegistrationVerdict::Refused | RegistrationVerdict::MissingPosition(_) => {
                participant.is_refused = true
            }
        }
    }
}
