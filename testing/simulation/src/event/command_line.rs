//! Commands of the replicated log, as the transcript shows them.

use std::fmt;

use unanimo_core::TransactionId;
use unanimo_core::table::Command;

use super::line::Names;

/// Formats the command of an entry.
pub(super) struct CommandLine<'a> {
    pub(super) command: Option<&'a Command>,
    pub(super) names: &'a Names,
}

impl fmt::Display for CommandLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let t = |id: &TransactionId| self.names.number(*id);
        match self.command {
            None => f.write_str("Blank"),
            Some(Command::Decide(proposal)) => write!(
                f,
                "Decide {} {}",
                self.names.request(proposal.transaction, proposal.request_hash),
                proposal.decision
            ),
            Some(Command::Acknowledge {
                transactions,
                participants,
                ..
            }) => {
                f.write_str("Acknowledge")?;
                transactions.iter().try_for_each(|id| write!(f, " t{}", t(id)))?;
                write!(f, " {participants:?}")
            }
            Some(Command::Register {
                participant,
                registration,
            }) => write!(
                f,
                "Register {participant} {}{}",
                registration.witness.generation, registration.witness.position
            ),
            Some(Command::Advance(horizon)) => write!(f, "Advance {}", horizon.time),
            Some(Command::Forget { transactions }) => {
                f.write_str("Forget")?;
                transactions.iter().try_for_each(|id| write!(f, " t{}", t(id)))
            }
            Some(Command::Bind { key, binding, after }) => {
                write!(f, "Bind {key}")?;
                binding.owner.iter().try_for_each(|owner| write!(f, "/{owner}"))?;
                write!(f, " t{}", t(&binding.transaction))?;
                after
                    .iter()
                    .try_for_each(|after| write!(f, " after t{}", t(after)))
            }
            Some(Command::Release { keys }) => {
                f.write_str("Release")?;
                keys.iter().try_for_each(|(slot, _)| {
                    write!(f, " {}", slot.key)?;
                    slot.client.iter().try_for_each(|client| write!(f, "/{client}"))
                })
            }
            Some(Command::Configure(setting)) => write!(f, "Configure {setting:?}"),
            Some(Command::Unregister { participant }) => write!(f, "Unregister {participant}"),
            Some(Command::Audit(entry)) => write!(f, "Audit {}", entry.command),
            Some(Command::Revoke { serial, .. }) => write!(f, "Revoke {serial}"),
        }
    }
}
