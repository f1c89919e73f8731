//! Converts the service's state to the JSON in a saga's row, and back.
//!
//! Both directions are checked by a round trip. A state that is stored but cannot be read would block the
//! saga's steps and its compensations alike. And serde ignores unknown fields, so a process would delete the
//! fields that a later version of the service has added.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use unanimo_sql::BoxError;

use crate::outbox::MAX_PAYLOAD;

/// The state as it is stored. Fails if it is too large, or cannot be read back.
pub(super) fn encode<S: Serialize + DeserializeOwned>(state: &S) -> Result<Bytes, BoxError> {
    let json = serde_json::to_vec(state)?;
    if json.len() > MAX_PAYLOAD {
        return Err(format!(
            "the saga's state has {} bytes, and the limit is {MAX_PAYLOAD}: store the content elsewhere, and keep a reference to it",
            json.len()
        )
        .into());
    }
    match serde_json::from_slice::<S>(&json) {
        Ok(_) => Ok(json.into()),
        Err(error) => Err(format!(
            "the saga's new state cannot be read back from JSON ({error}): keep NaN and infinite numbers out of it, and check that its \
             Deserialize accepts what its Serialize writes"
        )
        .into()),
    }
}

/// Reads a stored state. Fails if storing it again would drop a field.
pub(super) fn decode<S: Serialize + DeserializeOwned>(stored: &[u8]) -> Result<S, BoxError> {
    let state: S = serde_json::from_slice(stored)
        .map_err(|error| format!("this version of the service cannot read the saga's state: {error}"))?;
    // Deserializers cannot report the ignored fields of flattened structs and tagged enums, so this compares
    // the JSON.
    let kept = serde_json::to_vec(&state)?;
    if kept != stored
        && let (Some(stored), Some(kept)) = (Fields::parse(stored), Fields::parse(&kept))
        && let Some(field) = stored.missing_in(&kept)
    {
        return Err(format!(
            "this version of the service has no field {field:?} in the saga's state: run one that has it, and retry the saga"
        )
        .into());
    }
    Ok(state)
}

/// The names of the fields in a JSON value, as a tree. The elements of an array are merged, because a set may
/// change their order.
#[derive(Default)]
struct Fields {
    children: BTreeMap<String, Self>,
    /// False if the value is `null`, which is also what a missing optional field means.
    has_value: bool,
}

impl Fields {
    fn parse(json: &[u8]) -> Option<Self> {
        let mut fields = Self::default();
        fields.add(serde_json::from_slice(json).ok()?);
        Some(fields)
    }

    fn add(&mut self, value: Value) {
        self.has_value |= !value.is_null();
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    self.children.entry(name).or_default().add(value);
                }
            }
            Value::Array(elements) => {
                for element in elements {
                    self.add(element);
                }
            }
            _ => {}
        }
    }

    /// The path of a field that has a value here, and that `kept` lacks.
    fn missing_in(&self, kept: &Self) -> Option<String> {
        self.children
            .iter()
            .find_map(|(name, field)| match kept.children.get(name) {
                None => field.has_value.then(|| name.clone()),
                // The type has the field, and empties it on purpose, as with `skip_deserializing`.
                Some(kept) if kept.children.is_empty() => None,
                Some(kept) => field.missing_in(kept).map(|path| format!("{name}.{path}")),
            })
    }
}
