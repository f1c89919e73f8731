//! The lines of a history: operations with their steps and answers.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use unanimo_client::TransactionId;

/// A transaction's id, serialised as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Tx(pub TransactionId);

impl Tx {
    /// The transaction ids in a text.
    pub(crate) fn all_in(text: &str) -> impl Iterator<Item = Self> {
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
        words.filter_map(|word| word.parse().ok().map(Self))
    }
}

/// Part of the error of an operation that its client cancelled on purpose. Checkers look for this text.
pub(crate) const CLIENT_CANCELLED: &str = "the client went away";
/// In an error text, separates the first call's unknown outcome from the refusal of its retry. Checkers
/// look for this text.
pub(crate) const REFUSED_LATER: &str = "; then it was refused: ";

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Its position in the history, from 0.
    pub index: u64,
    /// Nanoseconds since the start of the run, by the rig's monotonic clock.
    pub time_ns: u64,
    /// The logical client process, as in Jepsen. It runs at most one operation at a time.
    pub process: Process,
    /// Invocation, or kind of completion.
    #[serde(rename = "type")]
    pub kind: Kind,
    /// The operation. A completion repeats it with the values read.
    pub call: Call,
    /// The answer. Always present for `ok`. Present for `fail` if the transaction was aborted, or if it
    /// committed although the client sent no Commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<Answer>,
    /// Why the operation failed, or why its outcome is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Present if a call with attempts, or a lookup, got the final answer of its key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub final_answer: Option<FinalAnswer>,
}

/// A commit or a refusal under a key that allows several attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalAnswer {
    /// The attempt that committed, or was refused.
    pub transaction: Tx,
    /// By participant: the results of a commit, or the value of a refusal.
    pub values: BTreeMap<String, String>,
}

/// A client of the workload. After an unknown outcome the client continues as a new process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Process(pub u32);

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// The operation starts.
    Invoke,
    /// It took effect.
    Ok,
    /// It had no effect and never will.
    Fail,
    /// The outcome is unknown.
    Info,
}

/// A client's request to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "f")]
pub enum Call {
    /// A transaction: new, or the retry of an earlier one.
    Transact {
        /// Its id. Absent in the invocation if the cluster generates the id, or the transaction has a key.
        transaction: Option<Tx>,
        /// How it is run.
        style: Style,
        /// The idempotency key it was submitted with.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        /// The transaction's operations, each on one cell.
        steps: Vec<Step>,
    },
    /// Queries a transaction's outcome at one node.
    Query {
        /// The queried transaction.
        transaction: Tx,
        /// The node, by its id.
        node: u64,
    },
    /// Asks the cluster to abort a transaction. The answer is its decision.
    Abort {
        /// The transaction to abort.
        transaction: Tx,
        /// The names of the transaction's participants.
        members: Vec<String>,
    },
    /// Asks what has happened under an idempotency key.
    LookUp {
        /// The key.
        key: String,
    },
}

/// The way in which a client runs a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Style {
    /// `Submit` with all steps. Reads are only checks at the participant and return nothing.
    OneShot,
    /// `Begin`, calls to the participants, `Commit`.
    Interactive,
    /// One-shot with results, under a key, and tried again while the cause of an abort may pass. A failure is
    /// that of the latest attempt, which the completion names.
    Attempts,
    /// As `Attempts`, after a request for the attempt that follows the key's current one, whatever its state.
    /// The client library never sends that for a running, committed or refused attempt.
    Insisting,
}

/// An operation on one cell.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The name of the participant that holds the cell.
    pub participant: String,
    /// The cell's name within that participant.
    pub cell: String,
    /// The action on the cell.
    pub action: Action,
}

/// The kind of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Adds to the cell's number. The participant votes No if the result is below the floor.
    Add {
        /// The amount to add; negative to subtract.
        delta: i64,
        /// The lowest allowed result.
        floor: i64,
    },
    /// Appends to the cell's list. Values are unique in a run.
    Append(u64),
    /// Reads the cell. The completion has the values.
    Read {
        /// The number that was read; absent in the invocation.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        number: Option<i64>,
        /// The list that was read; absent in the invocation.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        list: Option<Vec<u64>>,
    },
}

/// The answer to an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// Committed.
    Committed,
    /// Aborted, with the reason.
    Aborted(String),
    /// Queries and lookups only: the node has no decision yet.
    Undecided,
    /// Queries only: the transaction's retention has expired.
    Expired,
}

impl Action {
    /// A read without values, as it appears in an invocation.
    pub fn read() -> Self {
        Self::Read {
            number: None,
            list: None,
        }
    }
}

impl Call {
    /// The id of its transaction, if known.
    pub fn transaction(&self) -> Option<Tx> {
        match self {
            Self::Transact { transaction, .. } => *transaction,
            Self::Query { transaction, .. } | Self::Abort { transaction, .. } => Some(*transaction),
            Self::LookUp { .. } => None,
        }
    }

    /// Its idempotency key, if it has one.
    pub fn key(&self) -> Option<&str> {
        match self {
            Self::Transact { key, .. } => key.as_deref(),
            Self::LookUp { key } => Some(key),
            Self::Query { .. } | Self::Abort { .. } => None,
        }
    }

    /// Whether it is a transaction whose key allows several attempts.
    pub fn has_attempts(&self) -> bool {
        matches!(
            self,
            Self::Transact {
                style: Style::Attempts | Style::Insisting,
                ..
            }
        )
    }

    /// Its steps; empty unless it is a transaction.
    pub fn steps(&self) -> &[Step] {
        match self {
            Self::Transact { steps, .. } => steps,
            Self::Query { .. } | Self::Abort { .. } | Self::LookUp { .. } => &[],
        }
    }
}

impl fmt::Display for Tx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<Tx> for String {
    fn from(tx: Tx) -> Self {
        tx.to_string()
    }
}

impl TryFrom<String> for Tx {
    type Error = unanimo_core::IdError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}
