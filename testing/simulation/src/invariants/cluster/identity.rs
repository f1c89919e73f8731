//! R11: no Commit relies on a vote from a generation older than the member's registered one. The cluster
//! registers no participant that has lost a Prepared record on which a Commit relies. A participant whose
//! disk was never replaced does not stop as outdated.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::table::{Command, CommandResult};
use unanimo_core::{Decision, Generation, ParticipantId};

use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::node::Node;
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(crate) struct Identity {
    registered: BTreeMap<ParticipantId, Generation>,
    replaced_disks: BTreeSet<Node>,
}

impl Invariant for Identity {
    const NAME: &'static str = "R11 identity checks and fencing";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Registered { at, .. } if history.has_lost_a_promise(*at) => {
                Err("the participant's disk has lost a promise on which a Commit is based".to_owned())
            }
            Event::DiskReplaced { node, .. } => {
                self.replaced_disks.insert(*node);
                Ok(())
            }
            Event::Outdated { node } if !self.replaced_disks.contains(node) => {
                Err("the only copy of the participant's data was refused as outdated".to_owned())
            }
            Event::Applied {
                entry,
                first: true,
                applied: Some(applied),
                before,
                ..
            } => match (&entry.command, applied) {
                (
                    Some(Command::Register {
                        participant,
                        registration,
                    }),
                    CommandResult::Registered,
                ) => {
                    let generation = registration.witness.generation;
                    let known = self.registered.entry(participant.clone()).or_default();
                    *known = generation.max(*known);
                    Ok(())
                }
                (Some(Command::Decide(proposal)), CommandResult::Decided(record))
                    if before.is_none() && record.decision == Decision::Commit =>
                {
                    let earlier = proposal.witnesses.iter().find(|(member, witness)| {
                        let registered = self.registered.get(*member);
                        registered.is_some_and(|registered| witness.generation < *registered)
                    });
                    match earlier {
                        Some((member, witness)) => Err(format!(
                            "{member} voted as {}, an earlier generation",
                            witness.generation
                        )),
                        None => Ok(()),
                    }
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}
