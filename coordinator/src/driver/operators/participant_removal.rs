//! `unanimo remove-participant`.
//!
//! A participant is removed only once it has acknowledged all its decisions, because their transactions would
//! otherwise stay open for ever. If its data is lost, it cannot acknowledge them. An operator then applies
//! the decisions by hand and says so with `--settled`, and all of them count as acknowledged.

use futures::future::try_join_all;
use unanimo_core::table::{Command, Level, RegistryEntry, View as _};
use unanimo_core::{ParticipantId, TransactionId, coordinator};

use crate::driver::state::DriverState;
use crate::driver::{Driver, DriverError, SettingError};

impl Driver {
    /// Removes a participant that is permanently gone. Its name can register again.
    pub(crate) async fn remove_participant(&self, participant: ParticipantId) -> Result<(), SettingError> {
        let shared = &self.shared;
        shared.leader.term()?;
        shared.require_level(Level::SETTINGS, "removing a participant")?;
        if !shared.replica.is_registered(&participant)? {
            return Err(DriverError::UnknownParticipant { participant }.into());
        }
        if let Some(transaction) = shared.find_unacknowledged(&participant).await? {
            return Err(SettingError::UnacknowledgedDecision {
                participant,
                transaction,
            });
        }
        let command = Command::Unregister {
            participant: participant.clone(),
        };
        shared.table.propose(command).await?;
        shared.participants.remove(&participant);
        tracing::info!(%participant, "participant removed");
        Ok(())
    }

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

impl DriverState {
    /// A transaction whose decision this participant has yet to acknowledge.
    async fn find_unacknowledged(
        &self,
        participant: &ParticipantId,
    ) -> Result<Option<TransactionId>, DriverError> {
        const PAGE: usize = 256;
        let mut after = None;
        loop {
            let page = self.replica.unended_async(after, PAGE).await;
            let page = page.map_err(DriverError::storage)?;
            let Some((last, _)) = page.last() else {
                return Ok(None);
            };
            after = Some(*last);
            let page = page.into_iter();
            let named = page.filter(|(_, record)| record.unacknowledged.contains(participant));
            // Checks the transactions concurrently, so that a page takes only as long as its slowest
            // transaction.
            let checked = named.map(|(transaction, _)| self.filter_unacknowledged(transaction, participant));
            let open = try_join_all(checked).await?;
            if let Some(open) = open.into_iter().flatten().next() {
                return Ok(Some(open));
            }
        }
    }

    /// Returns the transaction, unless the participant has acknowledged its decision. A transaction's task
    /// records all acknowledgements together once the last one arrives. This method records those received so
    /// far without waiting, because the next leader would otherwise redeliver the decision to the removed
    /// participant, which it cannot reach.
    async fn filter_unacknowledged(
        &self,
        transaction: TransactionId,
        participant: &ParticipantId,
    ) -> Result<Option<TransactionId>, DriverError> {
        let progress = self.progress(transaction).await;
        if let Some(command) = progress.and_then(|(_, progress)| progress.acknowledged)
            && let Command::Acknowledge { participants, .. } = &command
            && participants.contains(participant)
        {
            self.table.propose(command).await?;
        }
        // An acknowledgement of an earlier generation does not count (R11).
        let record = self.table.record(transaction)?;
        let open = record.filter(|record| record.unacknowledged.contains(participant));
        Ok(open.map(|_| transaction))
    }
}
