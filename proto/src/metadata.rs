//! Two headers that accompany calls without being part of a message: the version of a participant's library,
//! and the note that an operator has applied a decision by hand.

use tonic::metadata::{MetadataMap, MetadataValue};

const VERSION: &str = "unanimo-version";

/// Maximum length of a version. This library never sends a longer value.
const MAX_BYTES: usize = 64;

/// Adds the version of this library to a registration.
pub fn add_version(metadata: &mut MetadataMap) {
    metadata.insert(VERSION, MetadataValue::from_static(env!("CARGO_PKG_VERSION")));
}

/// The version in a registration; none if the participant uses another library.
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

/// Metadata of `Commit` and `Abort` to a participant.
const SETTLED: &str = "unanimo-settled";

/// Metadata for the delivery of a decision that an operator has applied.
pub fn settled_by_operator() -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert(SETTLED, MetadataValue::from_static("by-operator"));
    metadata
}

/// Whether an operator has applied the decision.
pub fn is_settled_by_operator(metadata: &MetadataMap) -> bool {
    metadata.contains_key(SETTLED)
}
