//! Commands that a saga sends to itself, through the outbox and the saga's topic. Other services send
//! messages to the same topic.

use unanimo_sql::{BoxError, Sql};

use crate::dead_letters::RUN_COMMAND;
use crate::message::Message;
use crate::outbox::{Event, Outbox};

/// Whether a message is a saga's own command. Do not discard such a dead letter, because the saga would pause
/// for up to twelve hours, and then repeat the step: [skip](super::Sagas::skip) the step or
/// [compensate](super::Sagas::compensate) the saga instead.
pub fn is_command(message: &Message) -> bool {
    Command::read(message).is_some()
}

/// A saga's next action. The message's payload is the revision of the saga for which the command is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command {
    /// Run the step, or its compensation.
    Run,
    /// Continue as if the step or compensation had succeeded.
    Skip,
    /// Abandon the step, and compensate the saga.
    Compensate,
}

impl Command {
    /// The module `dead_letters` recognizes commands by the prefix `unanimo.saga.`.
    fn kind(self) -> &'static str {
        match self {
            Self::Run => RUN_COMMAND,
            Self::Skip => "unanimo.saga.skip",
            Self::Compensate => "unanimo.saga.compensate",
        }
    }

    /// Reads a command and its revision. None if the message comes from a service.
    pub(super) fn read(message: &Message) -> Option<(Self, i64)> {
        let mut all = [Self::Run, Self::Skip, Self::Compensate].into_iter();
        let command = all.find(|command| command.kind() == message.kind)?;
        let revision = str::from_utf8(&message.payload).ok()?.parse().ok()?;
        Some((command, revision))
    }

    /// Sends the command in an SQL transaction.
    pub(super) async fn send(
        self,
        sql: &mut impl Sql,
        saga: &str,
        id: &str,
        revision: i64,
    ) -> Result<(), BoxError> {
        let revision = revision.to_string();
        let event = Event {
            key: id,
            kind: self.kind(),
            payload: revision.as_bytes(),
        };
        Ok(Outbox::new(saga).send(sql, event).await?)
    }
}
