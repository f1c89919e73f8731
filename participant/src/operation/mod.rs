//! Parses an operation from JSON, without dropping any of it.
//!
//! During a rollout an initiator may send a field that this process does not know yet. By default serde skips
//! such a field, so the process would promise a part of the operation, such as a transfer without its fee,
//! while the other members apply all of it. Instead the process answers that it does not understand the
//! operation, and the leader asks the service's other processes, which may know the field.

mod probe;

use std::error::Error;

use serde::de::DeserializeOwned;
use serde_ignored::Path;
use thiserror::Error;
use unanimo_core::Reason;

/// An operation cannot be parsed.
#[derive(Debug, Error)]
pub enum OperationError {
    /// The operation is not JSON, or lacks a field, or has a wrong value.
    #[error(transparent)]
    Malformed(serde_json::Error),
    /// The operation has a field that its type lacks.
    #[error("this version of the service does not know the operation's field {name:?}")]
    UnknownField {
        /// The field's name, without those of the objects around it.
        name: String,
    },
}

/// Parses an operation from JSON, and refuses fields that its type would ignore, at any depth.
///
/// The adapters for databases call this function. A [`ResourceManager`](crate::ResourceManager) of your own
/// answers an error with `refusal_reason(&error).into()`. A type that means to accept any field has
/// to keep it, as with `#[serde(flatten)] others: serde_json::Map<String, serde_json::Value>`.
///
/// # Errors
///
/// See [`OperationError`].
pub fn parse_operation<O: DeserializeOwned>(json: &[u8]) -> Result<O, OperationError> {
    let mut ignored = None;
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let parsed = serde_ignored::deserialize(&mut deserializer, |path| {
        if let Path::Map { key, .. } = path {
            ignored.get_or_insert(key);
        }
    });
    let parsed = parsed.and_then(|operation| deserializer.end().map(|()| operation));
    let unknown = ignored.filter(|_| parsed.is_ok());
    match unknown.or_else(|| probe::find_unknown_field::<O>(json)) {
        Some(name) => Err(OperationError::UnknownField { name }),
        None => parsed.map_err(OperationError::Malformed),
    }
}

/// The reason of the No for an operation that cannot be parsed. Its cause is
/// [`NotUnderstood`](crate::Cause::NotUnderstood).
pub fn refusal_reason(error: &(dyn Error + 'static)) -> Reason {
    Reason::not_understood(match error.downcast_ref() {
        Some(OperationError::UnknownField { .. }) => {
            format!("{error}; upgrade the service, or leave the field out")
        }
        Some(OperationError::Malformed(_)) | None => format!("malformed operation: {error}"),
    })
}

#[cfg(test)]
mod tests;
