//! Exposes this node's state to the rules in [`unanimo_core::coordinator`], and converts their refusals into
//! driver errors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use unanimo_core::access::SerialNumber;
use unanimo_core::coordinator::{Node, Refusal};
use unanimo_core::table::{
    AuditId, CommandOutcome, DecisionRecord, Horizon, KeyBinding, KeySlot, RegistryEntry, Revocation,
    Settings, View, Witness,
};
use unanimo_core::{Limits, ParticipantId, Timestamp, TransactionId};

use super::DriverState;
use crate::driver::DriverError;
use crate::raft::Replica;

impl Node for DriverState {
    type Table = Replica;
    type Error = DriverError;

    fn table(&self) -> &Replica {
        &self.replica
    }

    fn is_active(&self, transaction: TransactionId) -> bool {
        self.leader.runs(transaction)
    }

    fn limits(&self) -> Limits {
        self.usage.limits().request()
    }

    fn future_tolerance(&self) -> Duration {
        self.time.tolerance()
    }

    fn majority_time(&self) -> Option<Timestamp> {
        self.time.majority_time()
    }
}

impl View for Replica {
    type Error = DriverError;

    fn record(&self, transaction: TransactionId) -> Result<Option<DecisionRecord>, DriverError> {
        self.record(transaction).map_err(DriverError::storage)
    }

    fn registration(&self, participant: &ParticipantId) -> Result<Option<RegistryEntry>, DriverError> {
        let known = self.registration(participant).map_err(DriverError::storage)?;
        Ok(known.map(|known| (*known).clone()))
    }

    fn is_registered(&self, participant: &ParticipantId) -> Result<bool, DriverError> {
        let known = self.registration(participant).map_err(DriverError::storage)?;
        Ok(known.is_some_and(|known| !known.is_removed()))
    }

    fn witness(&self, participant: &ParticipantId) -> Result<Option<Witness>, DriverError> {
        let known = self.registration(participant).map_err(DriverError::storage)?;
        Ok(known.map(|known| known.witness))
    }

    fn horizon(&self) -> Result<Horizon, DriverError> {
        self.horizon().map_err(DriverError::storage)
    }

    fn binding(&self, slot: &KeySlot) -> Result<Option<KeyBinding>, DriverError> {
        self.binding(slot).map_err(DriverError::storage)
    }

    fn settings(&self) -> Result<Option<Settings>, DriverError> {
        Ok(self.settings())
    }

    fn revoked(&self) -> Result<BTreeMap<SerialNumber, Revocation>, DriverError> {
        Ok(self.revoked())
    }

    fn audited(&self, outcome: CommandOutcome) -> Result<BTreeSet<AuditId>, DriverError> {
        Ok(self.audited(outcome))
    }
}

impl From<Refusal> for DriverError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Expired {
                transaction,
                watermark,
            } => Self::Expired {
                transaction,
                watermark,
            },
            Refusal::Premature {
                transaction,
                ahead,
                tolerance,
            } => Self::Premature {
                transaction,
                ahead,
                tolerance,
            },
            // `NotLeader` makes the caller retry, and the leader will soon have read a majority's clocks.
            Refusal::TimeUnknown => Self::NotLeader,
            Refusal::Mismatch {
                transaction,
                stored,
                asked,
            } => Self::Mismatch {
                transaction,
                stored,
                asked,
            },
            Refusal::UnknownParticipant { participant } => Self::UnknownParticipant { participant },
            Refusal::NotAllowed(error) => Self::NotAllowed(error),
            Refusal::Lost { transaction } => Self::Lost { transaction },
        }
    }
}
