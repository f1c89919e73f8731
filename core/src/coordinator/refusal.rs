//! Errors of the coordinator's rules.

use std::convert::Infallible;
use std::time::Duration;

use crate::{ParticipantId, RequestError, RequestHash, TransactionId};

/// Why the coordinator refuses a request. Each variant documents what the caller may conclude.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The transaction is closed and has no record: its outcome is unknown, and nothing will happen under
    /// this id (R7).
    Expired {
        /// The id whose outcome is unknown.
        transaction: TransactionId,
        /// Transactions below it are closed.
        watermark: TransactionId,
    },
    /// The timestamp in the id is too far ahead, so its record would be retained for too long. Nothing was
    /// started.
    Premature {
        /// The id whose timestamp is too far ahead.
        transaction: TransactionId,
        /// How far the id is ahead of a majority's clocks.
        ahead: Duration,
        /// The maximum by which an id may be ahead.
        tolerance: Duration,
    },
    /// The leader has yet to read the clocks of a majority. Nothing was started; a retry succeeds soon.
    TimeUnknown,
    /// The id or the key belongs to another request. This request has no effect under that id or key, now or
    /// later (R12).
    Mismatch {
        /// The transaction of the other request.
        transaction: TransactionId,
        /// The hash of the other request.
        stored: RequestHash,
        /// The hash of this request.
        asked: RequestHash,
    },
    /// A member is not registered. Nothing was started.
    UnknownParticipant {
        /// The name without a registration.
        participant: ParticipantId,
    },
    /// The request is malformed or exceeds a limit. Nothing was started (R14).
    NotAllowed(RequestError),
    /// The transaction is older than this cluster, and the lost predecessor may have decided it differently.
    Lost {
        /// The id that predates this cluster.
        transaction: TransactionId,
    },
}

impl From<RequestError> for Refusal {
    fn from(error: RequestError) -> Self {
        Self::NotAllowed(error)
    }
}

/// Reads of tables in memory cannot fail.
impl From<Infallible> for Refusal {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}
