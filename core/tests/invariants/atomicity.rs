//! Atomicity: the effects are applied at every member, or at none.

use unanimo_core::{BranchPhase, Finish};

use super::{History, Invariant};
use crate::world::{Event, Work, WorkResult};

pub(super) struct Atomicity;

impl Invariant for Atomicity {
    fn name(&self) -> &'static str {
        "atomicity"
    }

    fn observe(&mut self, history: &History, event: &Event) -> Result<(), String> {
        match event {
            Event::ResourceFinished {
                at,
                work: Work::Commit(id),
                finished: WorkResult::Committed,
            } => match history.decided.get(id) {
                Some(record) if record.decision.is_commit() && record.members.contains(at) => Ok(()),
                Some(record) => Err(format!(
                    "effect applied although the decision is {}",
                    record.decision
                )),
                None => Err("effect applied before a decision was recorded".to_owned()),
            },
            Event::BranchMoved {
                at,
                transaction,
                to:
                    BranchPhase::Cancelling
                    | BranchPhase::Aborting { .. }
                    | BranchPhase::Finished(Finish::Aborted { .. }),
                ..
            } => {
                let Some(record) = history.decided.get(transaction) else {
                    return Ok(());
                };
                let promised = history
                    .voted_yes
                    .contains(&(at.clone(), *transaction, record.request_hash));
                if record.decision.is_commit() && promised {
                    Err("a member that voted Yes aborts a committed transaction".to_owned())
                } else {
                    Ok(())
                }
            }
            _ => Ok(()),
        }
    }
}
