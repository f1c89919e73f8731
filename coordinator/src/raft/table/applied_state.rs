//! The applied position of a table or snapshot, with the membership and the cluster's settings at that
//! position.

use std::collections::BTreeSet;

use prost::Message as _;
use thiserror::Error;
use unanimo_core::table::{Level, Settings};
use unanimo_proto::MalformedMessage;
use unanimo_proto::internal as wire;
use unanimo_proto::storage::{UnreadableRecord, settings_from_disk, settings_to_disk};

use crate::raft::adapter::convert::{
    log_id_from_wire, log_id_to_wire, stored_membership_from_wire, stored_membership_to_wire,
};
use crate::raft::adapter::type_config::{Entry, LogId, Membership, SnapshotMeta, StoredMembership};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::raft) struct AppliedState {
    pub(in crate::raft) last_applied: Option<LogId>,
    pub(in crate::raft) membership: StoredMembership,
    /// Every node that was ever a member. The ids of removed voters must not be reused.
    pub(in crate::raft) known_nodes: BTreeSet<u64>,
    /// None while the cluster is at the first level, which has no settings.
    pub(in crate::raft) settings: Option<Settings>,
}

/// The cluster is at a level that this version does not support. Applying the log would produce a different
/// table.
#[derive(Clone, Copy, Debug, Error)]
#[error(
    "the cluster is at level {level}, and this version of unanimo supports levels up to {}: run the version that the \
     other nodes run",
    Level::HIGHEST
)]
pub struct NewerLevel {
    level: Level,
}

pub(in crate::raft) fn check_level(level: Level) -> Result<(), NewerLevel> {
    if level > Level::HIGHEST {
        return Err(NewerLevel { level });
    }
    Ok(())
}

impl AppliedState {
    /// Advances to the next applied entry.
    pub(in crate::raft) fn advance(&mut self, entry: &Entry, membership: Option<&Membership>) {
        self.last_applied = Some(entry.log_id);
        if let Some(membership) = membership {
            self.known_nodes.extend(membership.nodes().map(|(id, _)| *id));
            self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
        }
    }

    pub(in crate::raft) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.last_applied,
            last_membership: self.membership.clone(),
        }
    }

    pub(in crate::raft) fn to_wire(&self) -> wire::AppliedState {
        let membership = Some(stored_membership_to_wire(&self.membership));
        let (membership, settings) = match &self.settings {
            None => (membership, None),
            Some(settings) => (None, Some(settings_to_disk(settings, membership))),
        };
        wire::AppliedState {
            last_applied: self.last_applied.as_ref().map(log_id_to_wire),
            membership,
            known_nodes: self.known_nodes.iter().copied().collect(),
            settings,
        }
    }

    pub(in crate::raft) fn from_wire(state: wire::AppliedState) -> Result<Self, MalformedMessage> {
        let (membership, settings) = match state.settings {
            None => (state.membership, None),
            Some(mut settings) => (settings.membership.take(), Some(settings_from_disk(&settings)?)),
        };
        Ok(Self {
            last_applied: state.last_applied.map(log_id_from_wire),
            membership: stored_membership_from_wire(membership)?,
            known_nodes: state.known_nodes.into_iter().collect(),
            settings,
        })
    }

    /// Refuses a state that a later version has written at an unsupported level.
    pub(in crate::raft) fn check(&self) -> Result<(), NewerLevel> {
        self.settings
            .map_or(Ok(()), |settings| check_level(settings.level))
    }

    pub(in crate::raft) fn encode(&self) -> Vec<u8> {
        self.to_wire().encode_to_vec()
    }

    pub(in crate::raft) fn decode(bytes: &[u8]) -> Result<Self, UnreadableRecord> {
        Ok(Self::from_wire(wire::AppliedState::decode(bytes)?)?)
    }
}
