//! The values that members hand to the initiator: results of operations, and typed refusals.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{ParticipantId, Reason};

/// A value for the initiator of a transaction, such as a new balance. It is usually JSON, and opaque to the
/// protocol, which stores and repeats its bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Output(Bytes);

/// The results of a committed transaction, for each member that gave one.
pub type Results = BTreeMap<ParticipantId, Output>;

impl Output {
    /// The limit of a typed refusal, and of all results of a transaction together. They are part of the
    /// decision, which every node keeps for the whole retention window.
    pub const MAX_BYTES: usize = 16 * 1024;

    /// Wraps bytes in any format.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// Serialises a value as JSON.
    ///
    /// # Errors
    ///
    /// The reason for a No, if the value has no JSON form or exceeds the [limit](Self::MAX_BYTES).
    pub fn json(value: impl Serialize) -> Result<Self, Reason> {
        let json = serde_json::to_vec(&value)
            .map_err(|error| Reason::failed(format!("the result cannot be written as JSON: {error}")))?;
        Self::check_size(json.len())?;
        Ok(Self::new(json))
    }

    /// Parses the value from JSON.
    ///
    /// # Errors
    ///
    /// The bytes are not the JSON of a `T`.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        serde_json::from_slice(&self.0)
    }

    /// The bytes that the member gave.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The bytes, without a copy.
    pub fn to_shared(&self) -> Bytes {
        self.0.clone()
    }

    /// Checks a size against the [limit](Self::MAX_BYTES).
    ///
    /// # Errors
    ///
    /// The reason for a No.
    pub fn check_size(bytes: usize) -> Result<(), Reason> {
        if bytes <= Self::MAX_BYTES {
            return Ok(());
        }
        Err(Reason::failed(format!(
            "the results have {bytes} bytes, the limit for a transaction is {}; store the value and return a reference",
            Self::MAX_BYTES
        )))
    }
}

/// Only the size, because the value may be personal data.
impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}
