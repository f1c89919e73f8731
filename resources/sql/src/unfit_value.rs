//! Recognises a value that the server cannot take: one beyond MariaDB's `max_allowed_packet`, or a text with
//! a character that the encoding of a PostgreSQL database lacks.
//!
//! Such a server works for all other values, so it is not refused. But the failure must not pass for an
//! outage, because a retry would meet it again.

use std::error::Error;

use unanimo_values::{causes, error_chain};

use crate::loan::postgres_state;

/// PostgreSQL's `SQLSTATE` for a character that an encoding lacks.
pub(crate) const UNTRANSLATABLE: &str = "22P05";

/// The cause and the remedy of a statement or a row that is too large.
pub const PACKET_LIMIT: &str = "a value is too large for the server's max_allowed_packet. Raise that setting, or store the content \
     elsewhere";

/// A statement was too large for the server, and has not run. Its connection may be closed.
#[cfg(feature = "mysql_async")]
#[derive(Debug, thiserror::Error)]
#[error("{PACKET_LIMIT} (the statement's values take {bytes} bytes)")]
pub(crate) struct TooLarge {
    pub(crate) bytes: usize,
    pub(crate) source: mysql_async::Error,
}

/// Whether this error of a driver reports a statement or a row beyond `max_allowed_packet`. Looks at the
/// text, because `mysql_async` does not export the type of its own refusal, and the server's has no code of
/// its own.
pub fn exceeds_packet_limit(error: &(dyn Error + 'static)) -> bool {
    error_chain(error).contains("max_allowed_packet")
}

/// Whether PostgreSQL has refused a text, because the database's encoding lacks one of its characters.
pub fn is_untranslatable(error: &(dyn Error + 'static)) -> bool {
    causes(error).find_map(postgres_state).as_deref() == Some(UNTRANSLATABLE)
}
