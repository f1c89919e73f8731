//! The answer of a transaction under a key: its results, a refusal, or a failure.

use std::fmt;

use serde::de::DeserializeOwned;
use thiserror::Error;
use tonic::Status;
use unanimo_core::attempt::Standing;
use unanimo_core::{
    AbortReason, Cause, Decision, Members, Output, ParticipantId, Reason, Results, TransactionId, Vote,
};
use unanimo_proto::v1;

use crate::Answer;
use crate::messages::malformed;

/// How a [transaction](crate::Client::transaction) has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the transaction may not have committed"]
pub enum Outcome {
    /// Every service has committed. Each later call with the key gets the same results.
    Committed(Committed),
    /// A service has refused, and none has committed. Each later call with the key gets the same refusal.
    Refused(Refused),
    /// Nothing has committed, for a cause that is no answer: a service stayed busy until the deadline, or has
    /// a defect. A later call with the key tries again.
    Failed(Failure),
}

/// A committed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// The attempt that committed.
    pub transaction: TransactionId,
    /// The result of each member that gave one.
    pub results: Results,
    /// The result that the initiator of an interactive transaction gave.
    pub own_result: Option<Output>,
    /// The members at which a read may still miss the commit: see [`Answer::unapplied`].
    pub unapplied: Members,
}

/// A transaction that a service has refused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refused {
    /// The attempt that was refused.
    pub transaction: TransactionId,
    /// The member that refused. None if the initiator of an interactive transaction did.
    pub participant: Option<ParticipantId>,
    /// The text and the value of the refusal.
    pub refusal: Reason,
}

/// A transaction whose latest attempt has aborted without a refusal.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("nothing has committed: {message}")]
#[non_exhaustive]
pub struct Failure {
    /// The latest attempt.
    pub transaction: TransactionId,
    /// Why it aborted.
    pub cause: Cause,
    /// The explanation for people, which names the member.
    pub message: String,
    /// Whether a later call with the key tries again. It does, unless
    /// [`submit_with_key`](crate::Client::submit_with_key) has used the key for its single attempt.
    pub standing: Standing,
}

/// What the cluster knows under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyStatus {
    /// No transaction has started under the key within the retention window. A request may be on its way.
    Unused,
    /// This attempt is running, or its leader has died. It may still commit.
    Undecided(TransactionId),
    /// The outcome of the latest attempt.
    Decided(Outcome),
}

/// A result or a refusal cannot be read. The transaction's outcome stands all the same.
#[derive(Debug, Error)]
pub enum OutputError {
    /// No value was given: the vote was `Vote::Yes` or `Vote::no`, or the name is not that of a member.
    #[error("{giver} gave no value in transaction {transaction}")]
    Missing {
        /// The transaction whose outcome was read.
        transaction: TransactionId,
        /// The participant, or the initiator.
        giver: String,
    },
    /// The value is not the JSON of the requested type.
    #[error("the value that {giver} gave in transaction {transaction} is not of the expected type: {error}")]
    OtherType {
        /// The transaction whose outcome was read.
        transaction: TransactionId,
        /// The participant, or the initiator.
        giver: String,
        /// Where the value differs.
        error: serde_json::Error,
    },
}

const INITIATOR: &str = "the initiator";

fn parse<T: DeserializeOwned>(
    transaction: TransactionId,
    giver: &str,
    output: Option<&Output>,
) -> Result<T, OutputError> {
    let giver = giver.to_owned();
    match output.map(Output::parse) {
        Some(Ok(value)) => Ok(value),
        Some(Err(error)) => Err(OutputError::OtherType {
            transaction,
            giver,
            error,
        }),
        None => Err(OutputError::Missing { transaction, giver }),
    }
}

impl Committed {
    /// The value that a member passed to `Vote::yes`.
    ///
    /// # Errors
    ///
    /// The member gave no result, or one of another type.
    pub fn result<T: DeserializeOwned>(&self, participant: &str) -> Result<T, OutputError> {
        let result = self
            .results
            .iter()
            .find(|(member, _)| member.as_str() == participant);
        parse(self.transaction, participant, result.map(|(_, result)| result))
    }

    /// The value that the initiator of an interactive transaction passed to `Vote::yes`, in the attempt that
    /// committed.
    ///
    /// # Errors
    ///
    /// The initiator gave no result, or one of another type.
    pub fn value<T: DeserializeOwned>(&self) -> Result<T, OutputError> {
        parse(self.transaction, INITIATOR, self.own_result.as_ref())
    }
}

impl Refused {
    /// The value that was passed to `Vote::refuse`.
    ///
    /// # Errors
    ///
    /// The refusal is only a text, as after a constraint violation, or has another type.
    pub fn reason<T: DeserializeOwned>(&self) -> Result<T, OutputError> {
        parse(self.transaction, self.giver(), self.refusal.value())
    }

    fn giver(&self) -> &str {
        self.participant.as_ref().map_or(INITIATOR, ParticipantId::as_str)
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} refused: {}", self.giver(), self.refusal)
    }
}

impl std::error::Error for Refused {}

impl Outcome {
    /// The latest attempt.
    pub fn transaction(&self) -> TransactionId {
        match self {
            Self::Committed(Committed { transaction, .. })
            | Self::Refused(Refused { transaction, .. })
            | Self::Failed(Failure { transaction, .. }) => *transaction,
        }
    }

    /// Reads a reply under a key. `members` returns all members of the transaction.
    pub(crate) fn from_wire(
        transaction: &str,
        outcome: Option<v1::Outcome>,
        key_state: Option<v1::KeyState>,
        members: impl FnOnce() -> Members,
    ) -> Result<Self, Status> {
        let transaction = unanimo_proto::transaction_from_wire(transaction).map_err(malformed)?;
        let answer = Answer::from_wire(transaction, outcome, members)?;
        let (standing, own_vote) = v1::KeyState::parse(key_state);
        let refused = |participant, refusal| {
            Self::Refused(Refused {
                transaction,
                participant,
                refusal,
            })
        };
        Ok(match (answer.decision, own_vote) {
            (Decision::Commit, own_vote) => Self::Committed(Committed {
                transaction,
                results: answer.results,
                own_result: own_vote.result().cloned(),
                unapplied: answer.unapplied,
            }),
            (Decision::Abort(_), Vote::No { reason }) => refused(None, reason),
            (Decision::Abort(AbortReason::VotedNo { participant, reason }), _)
                if reason.cause() == Cause::Refused =>
            {
                refused(Some(participant), reason)
            }
            (Decision::Abort(reason), _) => Self::Failed(Failure {
                transaction,
                cause: reason.cause(),
                message: reason.to_string(),
                standing,
            }),
        })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Committed(_) => f.write_str("committed"),
            Self::Refused(refused) => refused.fmt(f),
            Self::Failed(failure) => failure.fmt(f),
        }
    }
}
