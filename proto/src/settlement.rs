//! Marks the delivery of a decision that an operator has applied by hand.

use tonic::metadata::{MetadataMap, MetadataValue};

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
