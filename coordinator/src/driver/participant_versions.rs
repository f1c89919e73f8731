//! The versions of participants, for operators.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use unanimo_core::ParticipantId;

use super::Driver;

/// Maximum number of versions (R14).
const MAX_VERSIONS: usize = 100_000;

/// The version that each participant reported when it last registered with this leader. Participants register
/// again every 30 seconds.
#[derive(Default)]
pub(super) struct ParticipantVersions(Mutex<BTreeMap<ParticipantId, String>>);

impl ParticipantVersions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ParticipantId, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
