//! Errors about addresses that are malformed, unusable, or not to be used in plain text.

use std::fmt;

use thiserror::Error;
use unanimo_core::AddressError;

/// An address that cannot be used to connect.
#[derive(Debug, Error)]
#[error("{reason}")]
pub struct BadAddress {
    /// The given address, shortened if it is malformed.
    pub address: String,
    /// The error, which includes the address.
    reason: String,
}

impl BadAddress {
    /// The address cannot be parsed.
    pub fn new(error: AddressError) -> Self {
        Self {
            address: error.address().to_owned(),
            reason: error.to_string(),
        }
    }

    /// The address is valid but cannot be used here, for this reason.
    pub fn unusable(address: &str, reason: impl fmt::Display) -> Self {
        Self {
            address: address.to_owned(),
            reason: format!("cannot connect to {address}: {reason}"),
        }
    }
}

/// The refusal of plain text between machines, with both remedies. Nodes, clients, participants and commands
/// share it.
#[derive(Clone, Copy, Debug, Error)]
#[error(
    "plain text beyond loopback is refused. Use certificates (docs/operations/deploy.md), or set allow_plain_text (for commands: \
     --allow-plain-text). In plain text any program on the network can use and change the cluster, and all applications share their \
     idempotency keys, so each must give its keys a prefix of its own"
)]
pub struct PlainTextRefused;
