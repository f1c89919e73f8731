//! Registration of participants (R11), and the versions that they report when they register.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::registration::RegistrationReply;
use unanimo_core::table::{Addresses, Command, CommandResult, Horizon, View as _};
use unanimo_core::{Address, Generation, ParticipantId, Position};
use unanimo_proto::RegisterMessage;

use super::state::DriverState;
use super::{Driver, DriverError};

/// New participants whose registrations are in flight. They count against `limits.participants`.
#[derive(Default)]
pub(super) struct PendingRegistrations(AtomicUsize);

/// Drop guard: counts one new participant.
struct PendingRegistration<'a>(&'a AtomicUsize);

impl PendingRegistrations {
    /// Counts one more new participant. Returns its guard and the updated count.
    fn admit(&self) -> (PendingRegistration<'_>, usize) {
        let before = self.0.fetch_add(1, Ordering::SeqCst);
        (PendingRegistration(&self.0), before + 1)
    }
}

impl Drop for PendingRegistration<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Driver {
    /// Records the addresses of a participant and the end position of its journal (R11). A wildcard host,
    /// such as `0.0.0.0`, is replaced by `origin`, the host that sent the registration. If a renewal differs
    /// from the table only by an earlier position, returns the table's position.
    pub(crate) async fn register(
        &self,
        registering: RegisterMessage,
        origin: Option<&str>,
    ) -> Result<Option<Position>, DriverError> {
        self.shared.leader.term()?;
        let RegisterMessage {
            participant,
            mut registration,
            purpose,
        } = registering;
        // Only the addresses of a shared journal need more than the first level.
        self.shared.require_level(
            registration.addresses.level(),
            "registering a participant whose processes share a journal",
        )?;
        if let Addresses::One(address) = &mut registration.addresses {
            let generation = registration.witness.generation;
            *address = self
                .shared
                .resolve_address(&participant, address, generation, origin)?;
        }
        self.check_succession(&participant, &registration).await?;
        let _counted = self.admit_participant(&participant).await?;
        let offered = registration.clone();
        let command = Command::Register {
            participant: participant.clone(),
            registration,
        };
        let result = self.shared.table.propose(command).await?;
        if let RegistrationReply::LaterPosition(position) = RegistrationReply::of(purpose, &offered, &result)
        {
            self.shared
                .participants
                .activity
                .record_registration(&participant);
            return Ok(Some(position));
        }
        match result {
            CommandResult::Registered => {
                self.shared
                    .participants
                    .activity
                    .record_registration(&participant);
                self.shared
                    .participants
                    .drop_stale_connections(&participant, &offered.addresses);
                self.shared.gate.note_registration(&participant);
                tracing::info!(%participant, address = %offered.addresses, generation = %offered.witness.generation, "registered");
                Ok(None)
            }
            CommandResult::Outdated { known } if known.is_lost() => Err(DriverError::Outdated(format!(
                "participant {participant} was removed because its data was lost, and no copy of it may run: give the service a new \
                 participant name and an empty data folder"
            ))),
            CommandResult::Outdated { known } => Err(DriverError::Outdated(format!(
                "participant {participant} at {} starts as {} with its journal at {}, but the cluster has seen {} and {} from {}: \
                 {}",
                offered.addresses,
                offered.witness.generation,
                offered.witness.position,
                known.witness.generation,
                known.witness.position,
                known.addresses,
                outdated_reason(&known.addresses, &offered.addresses),
            ))),
            other => unreachable!("unexpected result of a registration: {other:?}"),
        }
    }

    /// Refuses a participant that has never registered. Accepts a removed one, because it may still have
    /// transactions.
    pub(crate) fn check_known(&self, participant: &ParticipantId) -> Result<(), DriverError> {
        match self.shared.table.registration(participant)? {
            Some(_) => Ok(()),
            None => Err(DriverError::UnknownParticipant {
                participant: participant.clone(),
            }),
        }
    }

    /// Refuses a new participant over the limit (R14).
    async fn admit_participant(
        &self,
        participant: &ParticipantId,
    ) -> Result<Option<PendingRegistration<'_>>, DriverError> {
        let shared = &self.shared;
        if shared.replica.is_registered(participant)? {
            return Ok(None);
        }
        let limit = shared.usage.limits().participants;
        let (guard, pending) = self.requests.pending_registrations.admit();
        // A no-op command as a barrier: it is applied after any in-flight registration whose call was
        // cancelled.
        shared.table.propose(Command::Advance(Horizon::default())).await?;
        // The table is read after this participant is counted, so every other new participant is in the
        // count, in the table, or briefly in both. The limit therefore holds. Close to the limit, a
        // participant may be refused although there is room, and retries.
        let known = shared.replica.count_registrations_async(limit).await;
        let known = known.map_err(DriverError::storage)?;
        if known + pending > limit {
            let participant = participant.clone();
            return Err(DriverError::TooManyParticipants { participant, limit });
        }
        Ok(Some(guard))
    }
}

/// The likely cause of an outdated registration, and the remedy.
fn outdated_reason(known: &Addresses, offered: &Addresses) -> String {
    let switched = |before: &str| {
        format!(
            "it last ran {before} a data folder. Start it that way again; docs/reference/participant.md says how to switch"
        )
    };
    let old_copy = |data: &str| {
        format!(
            "it runs from an old copy of its data, or a second copy is running. Start it from its newest {data}; \
             if that is lost, give the service a new participant name"
        )
    };
    match (known, offered) {
        (Addresses::One(_), Addresses::Shared(_)) => switched("with"),
        (Addresses::Shared(_), Addresses::One(_)) => switched("without"),
        (_, Addresses::Shared(_)) => old_copy("database"),
        (_, Addresses::None | Addresses::One(_)) => old_copy("data folder"),
    }
}

impl DriverState {
    /// The address at which coordinators reach a participant that registers a single address.
    fn resolve_address(
        &self,
        participant: &ParticipantId,
        registered: &str,
        generation: Generation,
        origin: Option<&str>,
    ) -> Result<String, DriverError> {
        let unknown = || DriverError::UnknownHost {
            participant: participant.clone(),
            address: registered.to_owned(),
        };
        let address: Address = registered.parse().map_err(|_| unknown())?;
        // A retry may come from another address of the same host, or through another node. The recorded
        // address is kept, because the table would otherwise mistake the retry for a second copy of the
        // participant.
        let is_same = |known: &Address| {
            *known == address || (address.is_unspecified() && known.port() == address.port())
        };
        let known = self.table.registration(participant)?;
        let repeated = known.filter(|known| known.witness.generation == generation);
        if let Some(Addresses::One(known)) = repeated.as_deref().map(|known| &known.addresses)
            && known.parse().is_ok_and(|at| is_same(&at))
        {
            return Ok(known.clone());
        }
        if !address.is_unspecified() {
            return Ok(address.to_string());
        }
        let is_ipv4 = address.host().parse::<Ipv4Addr>().is_ok();
        let address = address.at(origin.ok_or_else(unknown)?).map_err(|_| unknown())?;
        // Only a warning, because a service may register `0.0.0.0` and listen on `[::]`.
        if is_ipv4 && address.host().parse::<Ipv6Addr>().is_ok() {
            tracing::warn!(%participant, %address, "participant registered 0.0.0.0 but is called over IPv6; listen on [::], or register a host");
        }
        Ok(address.to_string())
    }
}

/// Maximum number of versions (R14).
const MAX_VERSIONS: usize = 100_000;

/// The version that each participant reported when it last registered with this leader. Participants register
/// again every 30 seconds.
#[derive(Default)]
pub(super) struct ParticipantVersions(Mutex<BTreeMap<ParticipantId, String>>);

impl ParticipantVersions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ParticipantId, String>> {
        self.0.lock()
    }
}

impl Driver {
    /// Notes the version of a registered participant.
    pub(crate) fn note_version(&self, participant: ParticipantId, version: Option<&str>) {
        let mut versions = self.requests.versions.lock();
        // Clears a full map, because nothing else evicts removed participants. Live participants report their
        // version again.
        if versions.len() >= MAX_VERSIONS {
            versions.clear();
        }
        match version {
            Some(version) => drop(versions.insert(participant, version.to_owned())),
            None => drop(versions.remove(&participant)),
        }
    }

    /// The version of a participant, if this node knows it.
    pub(crate) fn version_of(&self, participant: &ParticipantId) -> Option<String> {
        self.requests.versions.lock().get(participant).cloned()
    }
}
