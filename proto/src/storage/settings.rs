//! The settings of a cluster, and their changes.

use std::time::Duration;

use bytes::Bytes;
use unanimo_core::Timestamp;
use unanimo_core::table::{ClusterIdentity, Level, Setting, Settings};

use super::missing;
use crate::MalformedMessage;
use crate::internal as disk;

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
