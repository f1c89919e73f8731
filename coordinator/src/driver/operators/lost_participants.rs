//! Removes participants whose data is lost. An operator has applied their decisions by hand, so all these
//! decisions count as acknowledged.

use unanimo_core::table::{Command, Level, RegistryEntry};
use unanimo_core::{ParticipantId, TransactionId, coordinator};

use crate::driver::{Driver, DriverError, SettingError};

impl Driver {
    /// Removes a participant whose data is lost. Transaction tasks and the redelivery sweep then treat every
    /// decision for this participant as acknowledged.
    pub(crate) async fn remove_lost_participant(
        &self,
        participant: ParticipantId,
    ) -> Result<(), SettingError> {
        let shared = &self.shared;
        shared.leader.term()?;
        shared.require_level(Level::SETTINGS, "removing a participant")?;
        let Some(known) = shared.table.registration(&participant)? else {
            return Err(DriverError::UnknownParticipant { participant }.into());
        };
        // The id is arbitrary, because a participant replies even if it does not know the transaction.
        let any = TransactionId::new(shared.time.wall_clock(), 0);
        let participants = &shared.participants;
        let answers = participants.answers_at(&known.addresses, &participant, any).await;
        // The participant may have started at another address while the call waited for its timeout.
        let current = shared.table.registration(&participant)?;
        let has_registered = current.is_some_and(|current| current.has_registered_since(&known));
        if answers || has_registered {
            return Err(SettingError::NotLost(participant));
        }
        let command = Command::Register {
            participant: participant.clone(),
            registration: RegistryEntry::of_lost(),
        };
        shared.table.propose(command).await?;
        shared.participants.remove(&participant);
        tracing::warn!(%participant, "participant with lost data removed; its deliveries have ended");
        Ok(())
    }

    /// Refuses the inquiries of a participant that was removed as lost. Call this after collecting the
    /// answers to the inquiries, because an operator may remove the participant during the collection.
    pub(crate) fn check_inquirer(&self, inquirer: &ParticipantId) -> Result<(), DriverError> {
        coordinator::check_inquirer(&*self.shared, inquirer)
    }
}
