//! Errors of the driver. Most are definite: nothing was started.

use std::time::Duration;

use thiserror::Error;
use unanimo_core::table::Level;
use unanimo_core::{ParticipantId, RequestError, RequestHash, TransactionId};

use crate::raft::{NodeId, ProposeError};

/// Error of a call to the driver. `service/status.rs` maps it to a status code.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum DriverError {
    /// This node is not the leader, is not yet ready, or has no recent confirmation from a majority; nothing
    /// was started.
    #[error("this node is not the leader")]
    NotLeader,
    /// This node is stopping; nothing was started.
    #[error("this node is stopping and transferring its leadership; retry")]
    HandingOver,
    /// The outcome of a proposal is unknown: the decision may have been recorded.
    #[error("leadership lost before the decision was known; outcome unknown, retry")]
    Unknown,
    /// The in-flight limit is reached; nothing was started (R14).
    #[error(
        "in-flight limit of this node reached: {in_flight} transactions with {bytes} bytes of operations; {stalled} of them wait for \
         overdue votes"
    )]
    Overloaded {
        in_flight: usize,
        bytes: usize,
        stalled: usize,
    },
    /// A member has more work than it can do in time; nothing was started (R14).
    #[error(
        "participant {participant} is overloaded, and earlier transactions wait for it; nothing was started, retry"
    )]
    ParticipantOverloaded { participant: ParticipantId },
    /// Too many retried requests are waiting for the outcomes of active transactions (R14). The transactions
    /// themselves continue.
    #[error(
        "the transaction is active, and {calls} calls with {bytes} bytes of operations wait for the outcomes of retried requests; outcome \
         unknown, retry"
    )]
    TooManyRepeated { calls: usize, bytes: usize },
    /// The unanswered calls of this node fill their memory; nothing was started (R14).
    #[error(
        "the calls that wait at this node have {bytes} bytes, the most that limits.in_flight_mib allows; this call has started nothing, retry"
    )]
    TooManyWaiting { bytes: usize },
    /// The request is larger than this cluster allows; nothing was started (R14).
    #[error(transparent)]
    NotAllowed(#[from] RequestError),
    /// A member never registered; nothing was started.
    #[error(
        "participant {participant} is not registered in this cluster; a participant registers when it starts"
    )]
    UnknownParticipant { participant: ParticipantId },
    /// The id belongs to another request (R12).
    #[error(
        "transaction {transaction} belongs to another request: the stored hash is {stored}, but this request's is {asked}"
    )]
    Mismatch {
        transaction: TransactionId,
        stored: RequestHash,
        asked: RequestHash,
    },
    /// The transaction's id is below the watermark, and there is no record of it (R7).
    #[error(
        "transaction {transaction} has expired: its id is from {}, and outcomes of transactions from before {} are forgotten. Nothing \
         will happen under this id. If the id is new, its creator's clock is behind: correct it. If it is a retry, retry sooner or \
         increase retention.window_seconds",
        transaction.timestamp().date(), watermark.timestamp().date()
    )]
    Expired {
        transaction: TransactionId,
        watermark: TransactionId,
    },
    /// The time in the id is too far in the future, so its record would be kept for too long (R7). Nothing
    /// was started.
    #[error(
        "the id of transaction {transaction} is from {}, but the clocks of the cluster show {}, and the tolerance is {tolerance:?}: \
         nothing was started. The clock of the id's creator is ahead: correct it",
        transaction.timestamp().date(), transaction.timestamp().before(*ahead).date()
    )]
    Premature {
        transaction: TransactionId,
        ahead: Duration,
        tolerance: Duration,
    },
    /// The command does not fit into one log entry. The limits on members and names keep decisions far
    /// smaller.
    #[error("a log entry of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// The table has no room for another client of an idempotency key (R14).
    #[error(
        "{clients} other clients use this idempotency key, which is the limit, so the key was not bound. Use keys that are \
         unique among all clients, such as UUIDs"
    )]
    CrowdedKey { clients: usize },
    /// The limit on registered participants is reached, and this participant is new (R14).
    #[error(
        "participant {participant} was not registered: the limit of {limit} participants is reached. `unanimo status` lists them. If all \
         names are in use, increase limits.participants on every node"
    )]
    TooManyParticipants {
        participant: ParticipantId,
        limit: usize,
    },
    /// The participant registers an address that is only valid on its own host, and the coordinator cannot
    /// tell which host the registration came from.
    #[error(
        "participant {participant} registers the address {address}, which is only valid on its own host, and the registration's source \
         host is unknown: start the participant with an address that coordinators can reach"
    )]
    UnknownHost {
        participant: ParticipantId,
        address: String,
    },
    /// The registered generation of the participant still runs; nothing was registered.
    #[error(
        "participant {participant} waits as {offered}: the registered {registered} at {address} {finding}. If this process runs on a copy \
         of the data, give it another cluster or name. To replace the registered process, stop it, or run `unanimo admit-generation \
         --name {participant} --generation {offered}`"
    )]
    GenerationWaits {
        participant: ParticipantId,
        offered: unanimo_core::Generation,
        registered: unanimo_core::Generation,
        address: String,
        finding: &'static str,
    },
    /// The cluster's level does not have the feature; nothing was changed.
    #[error(
        "{feature} needs level {needed}, and the cluster is at level {level}; run `unanimo upgrade finish` once all nodes run this \
         version; nothing was changed"
    )]
    LevelTooLow {
        feature: &'static str,
        needed: Level,
        level: Level,
    },
    /// The transaction is older than this cluster, and the lost cluster that this one replaces may have
    /// decided it.
    #[error(
        "transaction {transaction} is from before this cluster replaced a lost one, which may have committed it: look up \
         the outcome at its other members and its initiator. Record it with `unanimo resolve`, or, after a retention window, apply the \
         same outcome to this branch manually; see docs/operations/recovery.md"
    )]
    Lost { transaction: TransactionId },
    /// Like [`Lost`](Self::Lost), for an initiator, whose retry gets the outcome once it is recorded.
    #[error(
        "transaction {transaction} is from before this cluster replaced a lost one, which may have committed it; outcome unknown \
         until its members have inquired or an operator runs `unanimo resolve`; see docs/operations/recovery.md"
    )]
    PossiblyCommitted { transaction: TransactionId },
    /// An operator wants to abort a transaction that is neither decided nor active on this leader.
    #[error(
        "transaction {transaction} is neither decided nor active, so it is not aborted: all its members may have prepared, and their \
         votes decide as soon as one of them inquires. If no member inquires, no member holds locks for it"
    )]
    NotVoting { transaction: TransactionId },
    /// The participant runs from an old copy of its data (R11).
    #[error("{0}")]
    Outdated(String),
    /// A voter's free disk space is below its reserve; nothing was started (R14).
    #[error(
        "the disk of node {node} is low: {} MiB are free, and it keeps {} MiB in reserve; nothing was started. The cluster accepts new \
         transactions again when old ones have expired, or the disk has more room",
        available >> 20, reserve >> 20
    )]
    DiskLow {
        node: NodeId,
        available: u64,
        reserve: u64,
    },
    /// This node's storage failed; the process is about to stop (R10).
    #[error("the storage of this node failed: {0}")]
    StorageFailed(String),
}

impl DriverError {
    pub(super) fn storage(error: impl std::fmt::Display) -> Self {
        Self::StorageFailed(error.to_string())
    }
}

impl From<ProposeError> for DriverError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } | ProposeError::Busy => Self::NotLeader,
            ProposeError::Unknown => Self::Unknown,
            ProposeError::TooLarge { bytes, limit } => Self::TooLarge { bytes, limit },
            ProposeError::CrowdedKey { clients } => Self::CrowdedKey { clients },
            ProposeError::Failed(message) => Self::StorageFailed(message),
        }
    }
}
