//! The values and parsers of Unanimo that need no protocol: ids, keys, times, addresses and error texts.
//!
//! This crate is internal. It is apart from `unanimo-core`, which exports all of it, so that a service that
//! only sends messages does not compile the protocol, and an edit of the protocol rebuilds no broker. Like
//! `unanimo-core` it does no IO, reads no clock and draws no random numbers.

mod backoff;
mod id;
mod key;
mod name;
mod text;
mod time;

pub use backoff::{Backoff, BatchBackoff};
pub use id::{
    ClientId, ClusterId, Generation, HoldId, IdError, OperatorId, ParticipantId, Position, TransactionId,
};
pub use key::{IdempotencyKey, KeyError, key_in_header};
pub use text::address::{Address, AddressError};
pub use text::error_chain::{causes, error_chain, panic_text, with_causes};
pub use text::files::{
    UnexpandedPath, UnfitSetting, check_expanded, check_setting, is_pem, normalize_pem, trim_secret,
};
pub use text::secrets::{URL_ESCAPES, has_late_at_sign, may_have_secret, unless_secret};
pub use text::untrusted::{abbreviate, in_one_line, is_interpreted, printable};
pub use time::Timestamp;
