//! The limit on message sizes. A larger message is refused before it is sent, so the error is definite.

use prost::Message;
use thiserror::Error;

/// Maximum message size: gRPC's usual 4 MiB. Larger data is sent in chunks.
pub const MAX_MESSAGE_BYTES: usize = 4 * 1024 * 1024;

/// Refuses a message over the limit before it is sent. Otherwise the transport fails the call, and its
/// outcome is unknown.
pub fn check_size(message: &impl Message) -> Result<(), TooLarge> {
    match message.encoded_len() {
        ..=MAX_MESSAGE_BYTES => Ok(()),
        bytes => Err(TooLarge { bytes }),
    }
}

/// A message is over the limit. Definite: it was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the message would have {bytes} bytes, the limit is {MAX_MESSAGE_BYTES}; it was not sent")]
pub struct TooLarge {
    bytes: usize,
}
