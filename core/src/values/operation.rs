//! Operations: the opaque payloads that participants execute.

use std::fmt;

use bytes::Bytes;

/// The operation of one participant. Opaque to the protocol; its resource manager interprets it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Operation(Bytes);

impl Operation {
    /// Wraps a payload without parsing it.
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// The payload, which only the participant interprets.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The bytes, without a copy.
    pub fn to_shared(&self) -> Bytes {
        self.0.clone()
    }
}

impl fmt::Debug for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}
