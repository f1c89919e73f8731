//! Errors of a participant: failed starts, the reasons for a stop, and refused calls.

use std::error::Error;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tonic::Status;
use unanimo_client::{ClientError, SendError};
use unanimo_core::{
    AddressError, Cause, ClusterId, Contradiction, Generation, ParticipantId, Reason, TransactionId,
    UnexpandedPath, Violation, error_chain,
};
use unanimo_journal::{AppendError, OpenError, Sequence};
use unanimo_proto::storage::UnreadableRecord;
use unanimo_proto::{BadContext, ErrorReason, refusal, with_retry_after};
use unanimo_table::TableError;
use unanimo_transport::PlainTextRefused;

/// Retry hint during startup or above a limit. It is long enough for a few group commits, which free
/// capacity.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// A participant failed to start. It promised nothing, and recorded at most a new generation.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data folder cannot be used.
    #[error("cannot use the data folder {}: {}", path.display(), error_chain(source))]
    Data {
        /// Path of the data folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The certificate belongs to another participant or cluster.
    #[error(
        "the certificate is for {found}, and this participant is {expected}: use this participant's certificate folder"
    )]
    OtherCertificate {
        /// The role in the certificate.
        found: String,
        /// The role of this participant.
        expected: String,
    },
    /// The journal cannot be opened; the message has the remedy.
    #[error(transparent)]
    Journal(#[from] OpenError),
    /// The start could not be recorded.
    #[error("cannot record the start: {}", error_chain(.0))]
    Unrecorded(#[from] AppendError),
    /// The branch table cannot be opened, or failed.
    #[error(transparent)]
    Table(#[from] TableError),
    /// The data folder belongs to another participant.
    #[error(
        "the data folder belongs to participant {found}, this is participant {expected}: check the paths"
    )]
    OtherParticipant {
        /// This participant.
        expected: ParticipantId,
        /// The owner of the data.
        found: ParticipantId,
    },
    /// The data folder belongs to a participant of another cluster.
    #[error("the data folder belongs to cluster {found}, this is cluster {expected}: check the paths")]
    OtherCluster {
        /// The cluster in the options.
        expected: ClusterId,
        /// The cluster of the data.
        found: ClusterId,
    },
    /// This version cannot read a record.
    #[error("record {sequence} of the participant journal: {}", error_chain(source))]
    Unreadable {
        /// Position of the record in the journal.
        sequence: Sequence,
        /// The decoding error.
        source: UnreadableRecord,
    },
    /// The records contradict each other. No correct participant writes such a journal.
    #[error(
        "the data folder was mixed up or edited, and the cluster refuses older copies of it; docs/operations/runbook.md, \"Lost or \
         old participant data\", has the procedure: {0}"
    )]
    Contradiction(#[from] Contradiction),
    /// The generations in the journal do not increase.
    #[error(
        "the data folder was mixed up or edited, and the cluster refuses older copies of it; docs/operations/runbook.md, \"Lost or \
         old participant data\", has the procedure: start {found} is recorded after start {known}"
    )]
    StartsOutOfOrder {
        /// The generation of the earlier record.
        known: Generation,
        /// The generation found after it.
        found: Generation,
    },
    /// The branch table covers records that the journal does not have: the table or the journal is an old
    /// copy.
    #[error(
        "the branch table is complete up to record {table}, but the journal ends with record {journal}: \
         the table or the journal was restored from an old copy; restore both from the same copy"
    )]
    JournalBehind {
        /// The last record that the table covers.
        table: Sequence,
        /// The last record of the journal.
        journal: Sequence,
    },
    /// The resource manager lists a transaction as prepared that it has already committed: its data is an old
    /// copy.
    #[error(
        "the resource manager holds transaction {transaction} prepared, but it was committed: \
         its data is older than the journal; restore both from the same copy. After a failover, commit the transaction in the \
         database instead: later commits may be missing"
    )]
    ResourceManagerBehind {
        /// The committed transaction that is listed as prepared.
        transaction: TransactionId,
    },
    /// The resource manager has prepared a transaction that is closed (R7) and unknown here. It may have been
    /// committed and forgotten, so it is not rolled back automatically.
    #[error(
        "the resource manager holds transaction {transaction} prepared, but it is closed and forgotten here: it may have \
         been committed. Look it up at the transaction's other services. If the resource manager was restored from an old \
         copy, restore data at least as recent as the journal; if no such copy exists, end the transaction in the \
         resource manager by hand with the same outcome as the other services. Then restart the participant"
    )]
    ResourceManagerHoldsClosed {
        /// The closed transaction that is still prepared.
        transaction: TransactionId,
    },
    /// There is neither a data folder nor a database for the journal.
    #[error(
        "the participant has no data folder, and its resource manager has no shared journal: configure a folder, or use a database \
         (`ResourceManager::shared_journal`)"
    )]
    NoJournal,
    /// There is both a data folder and a database for the journal. The resource manager would expect promises
    /// through its shared journal, so a Yes would not be durable.
    #[error(
        "the participant has a data folder, but its resource manager is set up for a participant without one: connect to the database \
         with the same ParticipantOptions that start the participant, and leave `shares_journal` unchanged"
    )]
    TwoJournals,
    /// The participant has a database, but its resource manager hides a check of it. The participant could
    /// then roll back the promises of another folder, or leave its own prepared forever.
    #[error(
        "the participant's database cannot be checked, because its resource manager lacks `{method}`: a resource manager that wraps a \
         database adapter has to forward this method"
    )]
    NotForwarded {
        /// The method of [`ResourceManager`](crate::ResourceManager).
        method: &'static str,
    },
    /// The address is unspecified, such as `0.0.0.0`. The cluster could not tell the participant's processes
    /// apart by it.
    #[error("the address {address} names no host: use the address at which coordinators reach this process")]
    NoHost {
        /// The unspecified address, as given.
        address: String,
    },
    /// The participant has no certificate, and would talk to other machines.
    #[error(
        "the participant would use {address} without ParticipantOptions::with_credentials, but {PlainTextRefused}"
    )]
    PlainText {
        /// Its own address, or that of a coordinator.
        address: String,
    },
    /// The path of the data folder is one that only a shell understands.
    #[error("invalid data folder: {0}")]
    UnexpandedPath(#[from] UnexpandedPath),
    /// The participant's own address is invalid.
    #[error("invalid participant address: {0}")]
    Address(#[from] AddressError),
    /// An address of the coordinators is invalid.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The participant stopped during recovery.
    #[error("the participant stopped during recovery: {0}")]
    Stopped(StopReason),
    /// [`spawn`](crate::Participant::spawn) cannot bind the participant's address.
    #[error(
        "cannot listen on {address}: {source}; choose a free port on an address of this machine, or stop the process that has it"
    )]
    Listen {
        /// The address in the options.
        address: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// [`spawn`](crate::Participant::spawn) has started the participant, and has shut it down again.
    #[error(transparent)]
    NotReady(#[from] ReadyError),
}

/// A participant has not become [ready](crate::Participant::ready).
#[derive(Clone, Error)]
#[non_exhaustive]
pub enum ReadyError {
    /// The participant has stopped, for this reason.
    #[error("the participant stopped: {0}")]
    Stopped(StopReason),
    /// The cluster has not registered the participant in time. The participant keeps trying.
    #[error(
        "participant {participant} is not ready after {waited:?} ({}): check that a coordinator runs at {}; `unanimo dev` starts one \
         for development",
        last_error.as_deref().unwrap_or("no attempt to register has failed"),
        coordinators.join(" or ")
    )]
    TimedOut {
        /// This participant.
        participant: ParticipantId,
        /// The option [`ready_within`](crate::ParticipantOptions::ready_within).
        waited: Duration,
        /// The addresses that it calls.
        coordinators: Vec<String>,
        /// The error of its latest attempt to register.
        last_error: Option<String>,
    },
}

/// The message, because a `main` that returns this error prints it with `Debug`.
impl fmt::Debug for ReadyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The reason why a participant has stopped.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum StopReason {
    /// [`Participant::shutdown`](crate::Participant::shutdown) was called.
    Shutdown,
    /// The journal or the branch table failed, so the state of the disk is unknown. The process must exit,
    /// and restart with a working disk (R10).
    StorageFailed {
        /// The error of the journal or the branch table.
        source: Arc<dyn Error + Send + Sync>,
    },
    /// The resource manager's storage failed. The process must exit and restart (R10).
    ResourceManagerFailed {
        /// The error that the resource manager returned.
        source: Arc<dyn Error + Send + Sync>,
    },
    /// A bug: an assertion of this crate failed in a state change of a branch, or in a background task. The
    /// process must exit and restart: the journal is correct, but the state in memory may not be. Also
    /// reported if the runtime that runs a shutdown is dropped before the shutdown completes.
    Broken,
    /// The cluster has seen a later position of this participant than its journal contains. Either the
    /// participant runs from an old copy of its data, or another process runs in its place (R11). A restart
    /// does not help. The message has the address that the cluster knows.
    Outdated {
        /// The cluster's message.
        message: String,
    },
    /// The cluster refuses to register this participant. A restart with the same options does not help.
    Refused {
        /// The cluster's message.
        message: String,
    },
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shutdown => f.write_str("it was shut down"),
            Self::StorageFailed { source } => write!(
                f,
                "its storage failed: {}. Check the disk and its free space, then restart it: it recovers \
                 from disk",
                error_chain(&**source)
            ),
            Self::ResourceManagerFailed { source } => {
                write!(f, "its resource manager failed: {}", error_chain(&**source))
            }
            Self::Broken => {
                f.write_str("an internal assertion failed, or a runtime ended during the shutdown")
            }
            Self::Outdated { message } => {
                write!(
                    f,
                    "it runs from an old copy of its data, or is running twice: {message}"
                )
            }
            Self::Refused { message } => write!(f, "the cluster refused to register it: {message}"),
        }
    }
}

impl StopReason {
    pub(crate) fn storage(source: impl Error + Send + Sync + 'static) -> Self {
        Self::StorageFailed {
            source: Arc::new(source),
        }
    }
}

/// Serving ended without a request to stop.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The participant stopped itself, for this reason.
    #[error("the participant stopped: {0}")]
    Stopped(StopReason),
    /// The gRPC server stopped with a transport error.
    #[error("the server failed: {}", error_chain(.0))]
    Transport(#[from] tonic::transport::Error),
}

/// An operation of an interactive transaction was not accepted.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The resource manager refused it, or the branch is already aborted or committing. The transaction can
    /// only be aborted.
    #[error("{reason}")]
    Refused {
        /// Why the operation was refused.
        reason: Reason,
    },
    /// Another operation of the transaction is running here; nothing was changed. Run a transaction's
    /// operations one at a time.
    #[error("another operation of this transaction is running here; nothing was done")]
    Busy,
    /// Another copy of the call has joined, for example because a proxy retried it; nothing was done. If the
    /// client gets the reply of this copy, it lacks the other one's result, and can only abort.
    #[error("another copy of this call has joined the transaction; nothing was done")]
    Repeated,
    /// The context is invalid, expired or of another cluster; nothing was done.
    #[error("{0}; nothing was done")]
    BadContext(BadContext),
    /// The operation exceeds the size limit; nothing was done.
    #[error("the operation has {bytes} bytes; this participant's limit is {limit}; nothing was done")]
    TooLarge {
        /// Size of the operation, in bytes.
        bytes: usize,
        /// The maximum size of an operation, in bytes.
        limit: usize,
    },
    /// The call has already been answered, so its reply cannot report the operation; nothing was done.
    #[error("the call has already returned and takes no more operations; nothing was done")]
    TooLate,
    /// The participant does not admit the operation, for example while it starts or is overloaded; nothing
    /// was done.
    #[error("{}", .0.message())]
    NotStarted(Status),
    /// The participant stopped during the call. The transaction's holds here are lost, so it can only be
    /// aborted.
    #[error("{}", .0.message())]
    Unknown(Status),
    /// A call that the handler has made to another service has failed. The error of that call converts into
    /// this one, so that a handler needs only one type of error.
    #[error("a nested call failed: {reason}")]
    NestedCall {
        /// The cause and the error of the call.
        reason: Reason,
    },
}

impl<E: std::error::Error + 'static> From<SendError<E>> for JoinError {
    fn from(error: SendError<E>) -> Self {
        let reason = match error {
            SendError::NotSent(status) => Reason::failed(status.message()),
            SendError::Transport(error) => Reason::new(Cause::Busy, error_chain(&error)),
        };
        Self::NestedCall { reason }
    }
}

/// For the errors of `error_for_status`, and of reading a body.
#[cfg(feature = "reqwest")]
impl From<reqwest::Error> for JoinError {
    fn from(error: reqwest::Error) -> Self {
        let cause = match error.status().map(|status| status.as_u16()) {
            Some(409 | 422) => Cause::Refused,
            Some(408 | 429 | 502..=504) => Cause::Busy,
            None if error.is_timeout() || error.is_body() => Cause::Busy,
            Some(_) | None => Cause::Failed,
        };
        let reason = Reason::new(cause, error_chain(&error));
        Self::NestedCall { reason }
    }
}

impl JoinError {
    /// The error as a reason, whose [cause](Cause::may_pass) says whether a new transaction may succeed.
    pub fn reason(&self) -> Reason {
        let cause = match self {
            Self::Refused { reason } | Self::NestedCall { reason } => return reason.clone(),
            Self::Busy | Self::NotStarted(_) => Cause::Busy,
            Self::Repeated | Self::Unknown(_) => Cause::WorkLost,
            Self::BadContext(BadContext::Expired { .. }) => Cause::Deadline,
            Self::BadContext(_) | Self::TooLarge { .. } | Self::TooLate => Cause::Failed,
        };
        Reason::new(cause, self.to_string())
    }

    /// Whether the transaction is unchanged, so that it may continue without this operation.
    pub fn changed_nothing(&self) -> bool {
        match self {
            Self::Refused { .. } | Self::Repeated | Self::Unknown(_) | Self::NestedCall { .. } => false,
            Self::Busy
            | Self::BadContext(_)
            | Self::TooLarge { .. }
            | Self::TooLate
            | Self::NotStarted(_) => true,
        }
    }
}

impl From<JoinError> for Status {
    fn from(error: JoinError) -> Self {
        let message = error.to_string();
        match error {
            JoinError::Refused { .. } | JoinError::TooLate => Self::failed_precondition(message),
            JoinError::Busy | JoinError::Repeated => Self::aborted(message),
            JoinError::NestedCall { reason } => match reason.cause() {
                Cause::Refused => Self::failed_precondition(message),
                Cause::Busy => Self::unavailable(message),
                _ => Self::internal(message),
            },
            JoinError::BadContext(error) => error.into(),
            JoinError::TooLarge { .. } => refusal(ErrorReason::Malformed, message),
            JoinError::NotStarted(status) | JoinError::Unknown(status) => status,
        }
    }
}

/// The reason why a message is answered with an error instead of a vote or acknowledgement.
#[derive(Clone, Debug)]
pub(crate) enum Refusal {
    /// The holds of prepared branches are being restored.
    Recovering,
    /// Holds of earlier branches are missing, so operations of new transactions are refused.
    Unrestored,
    /// The cluster has not confirmed this start yet, so new transactions are refused (R11).
    Unregistered,
    /// The commit was applied, but cannot be acknowledged until the confirmation of this start is durable
    /// (R11).
    Unconfirmed,
    /// A shutdown has begun.
    ShuttingDown,
    /// The participant has stopped.
    Stopped(StopReason),
    /// A limit is reached; nothing was started.
    Overloaded { what: &'static str, limit: usize },
    /// A message that no correct coordinator sends.
    Violation(Violation),
    /// The transaction is closed (R7).
    Expired,
    /// The id is so far in the future that its record could not be forgotten (R7).
    Premature { max: Duration },
    /// The vote or acknowledgement is pending.
    StillPending,
    /// The branch or the message predates the replacement of a lost cluster.
    ClusterReplaced,
    /// The decision waits for an operator.
    SetAside,
    /// An operator tries to settle a decision that the participant keeps retrying.
    RetryInProgress,
}

impl From<Refusal> for Status {
    fn from(refused: Refusal) -> Self {
        match refused {
            Refusal::Recovering => with_retry_after(
                ErrorReason::Recovering,
                "the participant is restoring its promises; nothing was done",
                RETRY_AFTER,
            ),
            Refusal::Unrestored => with_retry_after(
                ErrorReason::Recovering,
                "the resource manager cannot restore earlier promises; nothing was done",
                RETRY_AFTER,
            ),
            Refusal::Unregistered => with_retry_after(
                ErrorReason::Recovering,
                "the participant has not registered since it started; nothing was done",
                RETRY_AFTER,
            ),
            Refusal::Unconfirmed => with_retry_after(
                ErrorReason::Recovering,
                "committed, but the participant's registration is not confirmed yet; retry",
                RETRY_AFTER,
            ),
            Refusal::ShuttingDown => refusal(
                ErrorReason::ShuttingDown,
                "the participant is stopping; nothing was done",
            ),
            Refusal::Stopped(reason) => refusal(
                match reason {
                    StopReason::Shutdown => ErrorReason::ShuttingDown,
                    StopReason::StorageFailed { .. }
                    | StopReason::ResourceManagerFailed { .. }
                    | StopReason::Broken => ErrorReason::StorageFailed,
                    StopReason::Outdated { .. } | StopReason::Refused { .. } => ErrorReason::Outdated,
                },
                format!("the participant has stopped: {reason}"),
            ),
            Refusal::Overloaded { what, limit } => with_retry_after(
                ErrorReason::Overloaded,
                format!("more than {limit} {what}; nothing was started"),
                RETRY_AFTER,
            ),
            Refusal::Violation(violation) => refusal(
                ErrorReason::Violation,
                format!("{violation}; nothing was changed"),
            ),
            Refusal::Expired => refusal(
                ErrorReason::Expired,
                "the transaction is below the watermark; nothing was done",
            ),
            Refusal::Premature { max } => refusal(
                ErrorReason::Premature,
                format!(
                    "the transaction's id is {max:?} or more ahead of this participant's clock; nothing was done"
                ),
            ),
            Refusal::SetAside => refusal(
                ErrorReason::BadState,
                "the decision is recorded, but the service's resource manager cannot apply it; the branch waits for an operator",
            ),
            Refusal::RetryInProgress => refusal(
                ErrorReason::BadState,
                "the branch is not set aside: this process retries its decision, and the call has settled nothing. Fix the error that \
                 `unanimo why` shows; after a manual change, check that the decision ends up applied exactly once",
            ),
            // Without an `ErrorReason` the coordinator would fail over, as if the process were down.
            Refusal::ClusterReplaced => refusal(
                ErrorReason::OutcomeUnknown,
                "the cluster was replaced during the transaction, so the participant has to check its branch again; retry",
            ),
            Refusal::StillPending => Self::unavailable(
                "timed out waiting for the vote or acknowledgement; the branch may be in progress, retry",
            ),
        }
    }
}
