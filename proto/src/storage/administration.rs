//! The stored form of what operators change: the cluster's settings, the audit trail and the revoked
//! certificates.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use unanimo_core::Timestamp;
use unanimo_core::access::SerialNumber;
use unanimo_core::table::{AuditEntry, ClusterIdentity, Level, Revocation, Setting, Settings};

use super::{UnreadableRecord, missing};
use crate::{MalformedMessage, internal as disk};

fn identity_to_disk(identity: ClusterIdentity) -> Bytes {
    Bytes::copy_from_slice(&identity.as_u128().to_be_bytes())
}

fn identity_from_disk(field: &'static str, bytes: &[u8]) -> Result<ClusterIdentity, MalformedMessage> {
    let bits: [u8; 16] = bytes.try_into().map_err(|_| MalformedMessage::WrongLength {
        field,
        expected: 16,
        found: bytes.len(),
    })?;
    Ok(ClusterIdentity::from_u128(u128::from_be_bytes(bits)))
}

pub(super) fn optional_identity_to_disk(identity: Option<ClusterIdentity>) -> Bytes {
    identity.map(identity_to_disk).unwrap_or_default()
}

pub(super) fn optional_identity_from_disk(
    field: &'static str,
    bytes: &[u8],
) -> Result<Option<ClusterIdentity>, MalformedMessage> {
    match bytes {
        [] => Ok(None),
        bytes => identity_from_disk(field, bytes).map(Some),
    }
}

fn milliseconds(window: Duration) -> u64 {
    u64::try_from(window.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn setting_to_disk(setting: Setting) -> disk::command::Configure {
    use disk::command::configure::{Begin, Setting as Kind};
    let mut accepted_unix_ms = 0;
    let kind = match setting {
        Setting::Level {
            level,
            identity,
            window,
        } => Kind::Level(Begin {
            level: level.0,
            identity: identity_to_disk(identity),
            window_ms: milliseconds(window),
        }),
        Setting::Window(window) => Kind::WindowMs(milliseconds(window)),
        Setting::Predecessor { identity, accepted } => {
            accepted_unix_ms = accepted.unix_ms();
            Kind::Predecessor(identity_to_disk(identity))
        }
    };
    disk::command::Configure {
        setting: Some(kind),
        accepted_unix_ms,
    }
}

pub(super) fn setting_from_disk(configure: disk::command::Configure) -> Result<Setting, MalformedMessage> {
    use disk::command::configure::Setting as Kind;
    Ok(match configure.setting.ok_or(missing("setting"))? {
        Kind::Level(begin) => Setting::Level {
            level: Level(begin.level),
            identity: identity_from_disk("identity", &begin.identity)?,
            window: Duration::from_millis(begin.window_ms),
        },
        Kind::WindowMs(window) => Setting::Window(Duration::from_millis(window)),
        Kind::Predecessor(identity) => Setting::Predecessor {
            identity: identity_from_disk("predecessor", &identity)?,
            accepted: Timestamp::from_unix_ms(configure.accepted_unix_ms),
        },
    })
}

/// Encodes the settings, with the membership that the caller stores beside them.
pub fn settings_to_disk(settings: &Settings, membership: Option<disk::StoredMembership>) -> disk::Settings {
    let mut predecessors = settings.predecessors.iter();
    disk::Settings {
        level: settings.level.0,
        identity: identity_to_disk(settings.identity),
        predecessor: optional_identity_to_disk(predecessors.next()),
        earlier_predecessors: predecessors.map(identity_to_disk).collect(),
        window_ms: milliseconds(settings.window),
        since_unix_ms: settings.since.unix_ms(),
        accepted_unix_ms: settings.accepted.unix_ms(),
        membership,
    }
}

/// Decodes the settings.
pub fn settings_from_disk(settings: &disk::Settings) -> Result<Settings, MalformedMessage> {
    let latest = optional_identity_from_disk("predecessor", &settings.predecessor)?;
    let earlier = settings.earlier_predecessors.iter();
    let earlier = earlier.map(|identity| identity_from_disk("earlier_predecessors", identity));
    Ok(Settings {
        level: Level(settings.level),
        identity: identity_from_disk("identity", &settings.identity)?,
        predecessors: latest
            .map(Ok)
            .into_iter()
            .chain(earlier)
            .collect::<Result<_, _>>()?,
        window: Duration::from_millis(settings.window_ms),
        since: Timestamp::from_unix_ms(settings.since_unix_ms),
        accepted: Timestamp::from_unix_ms(settings.accepted_unix_ms),
    })
}

pub(super) fn audit_entry_to_disk(entry: &AuditEntry) -> disk::AuditEntry {
    disk::AuditEntry {
        time_unix_ms: entry.time.unix_ms(),
        number: entry.number,
        caller: entry.caller.clone(),
        node: entry.node,
        command: entry.command.clone(),
        failure: entry.failure.clone(),
    }
}

pub(super) fn audit_entry_from_disk(entry: disk::AuditEntry) -> AuditEntry {
    AuditEntry {
        time: Timestamp::from_unix_ms(entry.time_unix_ms),
        number: entry.number,
        caller: entry.caller,
        node: entry.node,
        command: entry.command,
        failure: entry.failure,
    }
}

/// Encodes an entry of the audit trail.
pub fn encode_audit_entry(entry: &AuditEntry) -> Vec<u8> {
    audit_entry_to_disk(entry).encode_to_vec()
}

/// Decodes an entry of the audit trail.
pub fn decode_audit_entry(bytes: &[u8]) -> Result<AuditEntry, UnreadableRecord> {
    Ok(audit_entry_from_disk(disk::AuditEntry::decode(bytes)?))
}

pub(super) fn revocation_to_disk(serial: &SerialNumber, revocation: &Revocation) -> disk::Revocation {
    disk::Revocation {
        serial: serial.to_string(),
        expires_unix_ms: revocation.expires.unix_ms(),
        by: revocation
            .by
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
    }
}

pub(super) fn revocation_from_disk(
    entry: &disk::Revocation,
) -> Result<(SerialNumber, Revocation), MalformedMessage> {
    let revocation = Revocation {
        expires: Timestamp::from_unix_ms(entry.expires_unix_ms),
        by: match entry.by.as_str() {
            "" => None,
            serial => Some(serial.parse().map_err(|_| missing("by"))?),
        },
    };
    Ok((entry.serial.parse().map_err(|_| missing("serial"))?, revocation))
}

/// Encodes a revoked certificate.
pub fn encode_revocation(serial: &SerialNumber, revocation: &Revocation) -> Vec<u8> {
    revocation_to_disk(serial, revocation).encode_to_vec()
}

/// Decodes a revoked certificate.
pub fn decode_revocation(bytes: &[u8]) -> Result<(SerialNumber, Revocation), UnreadableRecord> {
    Ok(revocation_from_disk(&disk::Revocation::decode(bytes)?)?)
}
