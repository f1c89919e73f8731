//! The version of a participant's library, in the metadata of its registrations.

use tonic::metadata::{MetadataMap, MetadataValue};

const VERSION: &str = "unanimo-version";

/// Maximum length of a version. This library never sends a longer value.
const MAX_BYTES: usize = 64;

/// Adds the version of this library to a registration.
pub fn add_version(metadata: &mut MetadataMap) {
    metadata.insert(VERSION, MetadataValue::from_static(env!("CARGO_PKG_VERSION")));
}

/// The version in a registration; none if the participant uses an earlier version or another library.
pub fn version_in(metadata: &MetadataMap) -> Option<&str> {
    let version = metadata.get(VERSION)?.to_str().ok()?;
    Some(version).filter(|version| version.len() <= MAX_BYTES)
}

/// Copies the version to a forwarded registration.
pub fn forward_version(from: &MetadataMap, to: &mut MetadataMap) {
    if let Some(version) = from.get(VERSION) {
        to.insert(VERSION, version.clone());
    }
}
