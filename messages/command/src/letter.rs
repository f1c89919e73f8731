//! A consumer's dead letter, or a message that the broker has refused.

use std::fmt;
use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};

use unanimo_messages::saga::Instance;
use unanimo_messages::{DeadLetter, Message, RefusedMessage, Unreadable};
use unanimo_values::Timestamp;

/// Identifies a message for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LetterId {
    /// A dead letter of a consumer.
    Inbox(i64),
    /// A message that the broker has refused.
    Outbox(i64),
}

/// A dead letter or a refused message. Later messages of its key wait behind it.
pub(crate) struct Letter {
    pub(crate) id: LetterId,
    /// The consumer. None if the message is in the outbox.
    pub(crate) consumer: Option<String>,
    pub(crate) message: Result<Message, Unreadable>,
    /// The error of the last attempt, or the broker's reason.
    pub(crate) error: String,
    pub(crate) since: Timestamp,
    /// The number of failed attempts. None if the message is in the outbox, which does not count them.
    pub(crate) attempts: Option<u32>,
    /// The time of the next attempt. None if the message waits for an operator.
    pub(crate) next_attempt: Option<Timestamp>,
    /// The number of later messages of the same key that this message blocks.
    pub(crate) waiting: u64,
    /// The saga, if the message is a command of a saga that has not ended. Only `Letters::find` sets it.
    pub(crate) saga: Option<Instance>,
}

impl Letter {
    /// Describes a message that the broker has refused. `waiting` is the number of messages behind it.
    pub(crate) fn refused(refused: RefusedMessage, waiting: u64) -> Self {
        Self {
            id: LetterId::Outbox(refused.number),
            consumer: None,
            message: Ok(refused.message),
            error: refused.reason,
            since: timestamp(refused.since),
            attempts: None,
            next_attempt: None,
            waiting,
            saga: None,
        }
    }

    /// The service that has sent the message. None if the message is unreadable, or is in the outbox, whose
    /// only sender is the service.
    pub(crate) fn source(&self) -> Option<&str> {
        let message = self.message.as_ref().ok()?;
        Some(&*message.source).filter(|source| !source.is_empty())
    }

    pub(crate) fn payload(&self) -> &[u8] {
        match &self.message {
            Ok(message) => &message.payload,
            Err(unreadable) => &unreadable.payload,
        }
    }
}

impl From<DeadLetter> for Letter {
    fn from(letter: DeadLetter) -> Self {
        Self {
            id: LetterId::Inbox(letter.number),
            consumer: Some(letter.consumer),
            message: letter.message,
            error: letter.error,
            since: timestamp(letter.since),
            attempts: Some(letter.attempts),
            next_attempt: letter.next_attempt.map(timestamp),
            waiting: letter.waiting,
            saga: None,
        }
    }
}

pub(crate) fn timestamp(time: SystemTime) -> Timestamp {
    Timestamp::default().after(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

impl fmt::Display for LetterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inbox(number) => write!(f, "inbox/{number}"),
            Self::Outbox(number) => write!(f, "outbox/{number}"),
        }
    }
}

impl FromStr for LetterId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = match text.split_once('/') {
            Some(("inbox", number)) => number.parse().map(Self::Inbox).ok(),
            Some(("outbox", number)) => number.parse().map(Self::Outbox).ok(),
            _ => None,
        };
        parsed.ok_or("`list` shows the ids, such as inbox/7 and outbox/7")
    }
}
