//! Revoked certificates.

use prost::Message as _;
use unanimo_core::Timestamp;
use unanimo_core::access::SerialNumber;
use unanimo_core::table::Revocation;

use super::{UnreadableRecord, missing};
use crate::MalformedMessage;
use crate::internal as disk;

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
