//! R13: no initiator receives "unknown participant" for a participant that had registered before the call.
//! The error is definite, so the initiator would not retry.

use std::collections::BTreeSet;

use unanimo_core::table::{Command, CommandResult};
use unanimo_core::{Members, ParticipantId};

use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::message::{CoordinatorReply, Message, RefusalReason};
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(crate) struct RegisteredMembers {
    registered: BTreeSet<ParticipantId>,
    /// Calls that were sent before all of their members had registered.
    early: BTreeSet<u64>,
}

impl Invariant for RegisteredMembers {
    const NAME: &'static str = "R13 registered participants are known";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Applied {
                entry,
                first: true,
                applied: Some(CommandResult::Registered),
                ..
            } => {
                if let Some(Command::Register { participant, .. }) = &entry.command {
                    self.registered.insert(participant.clone());
                }
                Ok(())
            }
            Event::Sent {
                message: Message::Call { call, request },
                ..
            } => {
                let members: Members = request.members();
                if !members.is_subset(&self.registered) {
                    self.early.insert(*call);
                }
                Ok(())
            }
            Event::Sent {
                message:
                    Message::Answered {
                        call,
                        answer: CoordinatorReply::Refused(RefusalReason::UnknownParticipant),
                    },
                ..
            } if !self.early.contains(call) => Err(
                "call refused for an unknown participant, although every member had registered before it"
                    .to_owned(),
            ),
            _ => Ok(()),
        }
    }
}
