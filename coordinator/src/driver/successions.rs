//! Holds back a new generation of a participant while the registered one runs. [`Succession`] has the rule.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_core::succession::{Obstacle, Succession, would_replace};
use unanimo_core::table::RegistryEntry;
use unanimo_core::{Generation, ParticipantId};

use super::{Driver, DriverError, SettingError};

/// The participants for which a new generation has tried to register at this node. Only the leader's memory
/// has them, so an admission lapses with its leader.
pub(super) struct Successions {
    origin: Instant,
    by_participant: Mutex<BTreeMap<ParticipantId, Succession>>,
}

impl Successions {
    pub(super) fn new() -> Self {
        Self {
            origin: Instant::now(),
            by_participant: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ParticipantId, Succession>> {
        self.by_participant.lock()
    }
}

impl Driver {
    /// Refuses a registration that would replace a running generation. The participant retries.
    pub(super) async fn check_succession(
        &self,
        participant: &ParticipantId,
        offered: &RegistryEntry,
    ) -> Result<(), DriverError> {
        let known = self.shared.table.registration(participant)?;
        let Some(known) = known.filter(|known| would_replace(known.witness, offered.witness)) else {
            return Ok(());
        };
        let probes = self
            .shared
            .participants
            .probe(participant, &known.addresses)
            .await;
        let (registered, offered) = (known.witness.generation, offered.witness.generation);
        let successions = &self.requests.successions;
        let (mut all, now) = (successions.lock(), successions.origin.elapsed());
        let earlier = all
            .remove(participant)
            .filter(|earlier| earlier.registered() == registered);
        let mut succession = earlier.unwrap_or_else(|| Succession::new(registered, now));
        let checked = succession.check(offered, &probes, now);
        // Kept after a success, too: the proposal may fail, and the retry must not wait again.
        all.insert(participant.clone(), succession);
        checked.map_err(|obstacle| {
            let (index, finding) = match obstacle {
                Obstacle::Running(index) => (index, "answers and can write to its data"),
                Obstacle::Silent(index) => (index, "has not answered in time, and may still run"),
            };
            DriverError::GenerationWaits {
                participant: participant.clone(),
                offered,
                registered,
                address: known.addresses.iter().nth(index).unwrap_or_default().to_owned(),
                finding,
            }
        })
    }

    /// Lets the waiting generation with this name register at its next attempt.
    pub(crate) fn admit_generation(
        &self,
        participant: ParticipantId,
        name: &str,
    ) -> Result<(), SettingError> {
        self.shared.leader.term()?;
        let Some(known) = self.shared.table.registration(&participant)? else {
            return Err(DriverError::UnknownParticipant { participant }.into());
        };
        let registered = known.witness.generation;
        // A repeated command succeeds.
        if registered.to_string() == name {
            return Ok(());
        }
        let mut all = self.requests.successions.lock();
        let succession = all
            .get_mut(&participant)
            .filter(|found| found.registered() == registered);
        let waiting = succession.as_ref().map_or(&[][..], |found| found.waiting());
        let names: Vec<String> = waiting.iter().map(Generation::to_string).collect();
        let named = names
            .iter()
            .position(|known| known == name)
            .map(|index| waiting[index]);
        let (Some(succession), Some(generation)) = (succession, named) else {
            let waiting = if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            };
            return Err(SettingError::NotWaiting { participant, waiting });
        };
        succession.admit(generation);
        tracing::warn!(%participant, %generation, %registered, "generation admitted; it replaces the registered one");
        Ok(())
    }
}
