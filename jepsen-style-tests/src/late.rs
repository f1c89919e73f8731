//! Kinds of late, repeated and misdirected messages, and the replies to them.

use serde::{Deserialize, Serialize};
use tonic::Status;
use unanimo_proto::v1::{self, prepare_reply};
use unanimo_proto::{ErrorReason, reason_of};

use crate::history::Tx;

/// A count of identical replies from one process to messages with the same fault, method, kind of delivery
/// and known outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateAnswers {
    /// The fault that sent the messages.
    pub fault: String,
    /// The process that replied: `p1`, `c2`.
    pub to: String,
    /// The method: `Prepare`.
    pub method: String,
    /// The kind of delivery.
    #[serde(rename = "came")]
    pub delivery: DeliveryKind,
    /// The known outcome of its transaction before the message was sent.
    pub ended: KnownOutcome,
    /// Whether the transaction was below the watermark, in which case it may have expired.
    pub forgotten: bool,
    /// The receiver's reply to each of these messages.
    pub answer: Reaction,
    /// Number of such replies.
    pub times: u64,
    /// The transaction of one such reply.
    pub example: Option<Tx>,
}

/// The kind of a message's delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryKind {
    /// The first delivery, after a delay.
    Late,
    /// A repeated delivery.
    Again,
    /// Late or repeated, after a restart of the receiver.
    AfterRestart,
    /// Sent to the wrong process.
    #[serde(rename = "to_the_wrong_one")]
    Misdirected,
    /// With the name of another cluster.
    FromAnotherCluster,
    /// With a different request under the same transaction id.
    WithAnotherRequest,
    /// With the opposite decision.
    Contradicting,
    /// From an earlier generation.
    #[serde(rename = "from_an_old_life")]
    StaleGeneration,
    /// Malformed or oversized.
    Malformed,
}

/// The known outcome of a transaction before a message was sent: for a participant, its own acknowledgement
/// or vote; for a coordinator, the decision that it has sent to participants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KnownOutcome {
    /// Unknown or undecided.
    Open,
    /// Committed.
    Committed,
    /// Aborted.
    Aborted,
}

/// The kind of a reply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reaction {
    /// A Yes vote.
    Yes,
    /// A read-only vote.
    ReadOnly,
    /// A No vote.
    No,
    /// An acknowledgement of a decision.
    Acknowledged,
    /// The transaction is committed.
    Committed,
    /// The transaction is aborted.
    Aborted,
    /// There is no decision yet.
    Undecided,
    /// Success of any other call.
    Done,
    /// The process crashed.
    Died,
    /// Refused, with this reason.
    Refused(String),
    /// No reply, or an error that is not Unanimo's. Proves nothing.
    Nothing(String),
}

impl Reaction {
    /// Converts a participant's reply to a Prepare.
    pub fn to_prepare(answer: &Result<v1::PrepareReply, Status>) -> Self {
        match answer {
            Ok(reply) => match reply.vote {
                Some(prepare_reply::Vote::Yes(_)) => Self::Yes,
                Some(prepare_reply::Vote::ReadOnly(_)) => Self::ReadOnly,
                Some(prepare_reply::Vote::No(_)) => Self::No,
                None => Self::Nothing("no vote".to_owned()),
            },
            Err(status) => Self::refusal(status),
        }
    }

    /// Converts a participant's reply to a decision.
    pub fn to_decision<A>(answer: &Result<A, Status>) -> Self {
        match answer {
            Ok(_) => Self::Acknowledged,
            Err(status) => Self::refusal(status),
        }
    }

    /// Converts a coordinator's reply with an outcome.
    pub fn outcome(answer: Result<Option<v1::Outcome>, Status>) -> Self {
        match answer {
            Ok(outcome) => match outcome.and_then(|outcome| outcome.outcome) {
                Some(v1::outcome::Outcome::Committed(_)) => Self::Committed,
                Some(v1::outcome::Outcome::Aborted(_)) => Self::Aborted,
                None => Self::Nothing("no outcome".to_owned()),
            },
            Err(status) => Self::refusal(&status),
        }
    }

    /// Converts an error status.
    pub fn refusal(status: &Status) -> Self {
        match reason_of(status) {
            Some(reason) => Self::Refused(reason.as_str().to_owned()),
            None => Self::Nothing(status.code().to_string()),
        }
    }

    /// Whether it is a refusal with this reason.
    pub fn is_refused_as(&self, reason: ErrorReason) -> bool {
        matches!(self, Self::Refused(found) if found == reason.as_str())
    }

    /// The reply, for summaries.
    pub fn label(&self) -> String {
        match self {
            Self::Yes => "yes".to_owned(),
            Self::ReadOnly => "read only".to_owned(),
            Self::No => "no".to_owned(),
            Self::Acknowledged => "acknowledged".to_owned(),
            Self::Committed => "committed".to_owned(),
            Self::Aborted => "aborted".to_owned(),
            Self::Undecided => "undecided".to_owned(),
            Self::Done => "done".to_owned(),
            Self::Died => "died".to_owned(),
            Self::Refused(reason) => format!("refused as {reason}"),
            Self::Nothing(why) => format!("nothing ({why})"),
        }
    }
}
