//! R9: messages are idempotent. A duplicate has no further effect, and gets the same answer.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::{ParticipantId, Record, TransactionId, Vote};

use super::history::RequestBranch;
use super::{History, Invariant};
use crate::world::{Address, Envelope, Event, Message, Work, WorkResult};

#[derive(Default)]
pub(super) struct Idempotence {
    /// Each branch's latest vote in the participant's current generation.
    votes: BTreeMap<RequestBranch, Vote>,
    /// Commits requested from the resource manager in this generation of the participant.
    asked_to_commit: BTreeSet<(ParticipantId, TransactionId)>,
    /// The branches whose effects were applied, in any generation.
    committed: BTreeSet<(ParticipantId, TransactionId)>,
}

impl Invariant for Idempotence {
    fn name(&self) -> &'static str {
        "R9 once"
    }

    fn observe(&mut self, history: &History, event: &Event) -> Result<(), String> {
        match event {
            Event::ParticipantCrashed { at, .. } => {
                self.votes.retain(|(participant, ..), _| participant != at);
                self.asked_to_commit.retain(|(participant, _)| participant != at);
                Ok(())
            }
            Event::ResourceStarted {
                at,
                work: Work::Commit(id),
            } => {
                let done = |record: &Record| matches!(record, Record::Committed { .. });
                let first = self.asked_to_commit.insert((at.clone(), *id));
                if first && !history.has_record(at, *id, done) {
                    Ok(())
                } else {
                    Err("duplicate commit call to the resource manager".to_owned())
                }
            }
            Event::ResourceFinished {
                at,
                work: Work::Commit(id),
                finished: WorkResult::Committed,
            } => match self.committed.insert((at.clone(), *id)) {
                true => Ok(()),
                false => Err("effect applied twice".to_owned()),
            },
            Event::Sent(envelope) => match (&envelope.from, &envelope.message) {
                (
                    Address::Participant(at),
                    Message::Voted {
                        request_hash, vote, ..
                    },
                ) => {
                    let asked = (at.clone(), envelope.transaction, *request_hash);
                    self.check_vote(history, asked, vote)
                }
                (Address::Participant(at), Message::Acknowledged { .. }) => {
                    check_acknowledgement(history, at, envelope)
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

impl Idempotence {
    fn check_vote(&mut self, history: &History, asked: RequestBranch, vote: &Vote) -> Result<(), String> {
        let aborted = history.commits(asked.1, asked.2) == Some(false);
        let promised = history.voted_yes.contains(&asked);
        if promised && !matches!(vote, Vote::Yes) && !aborted {
            return Err("member retracted its Yes without an Abort decision".to_owned());
        }
        let before = self.votes.insert(asked, vote.clone());
        let same = match (&before, vote) {
            (None, _) => true,
            (Some(Vote::Yes), Vote::Yes) | (Some(Vote::ReadOnly), Vote::ReadOnly) => true,
            (Some(Vote::No { .. }), Vote::No { .. }) => true,
            // An Abort has released the promise, so the tombstone answers a duplicate Prepare with No.
            (Some(Vote::Yes), Vote::No { .. }) => aborted,
            (Some(_), _) => false,
        };
        if same {
            Ok(())
        } else {
            Err(format!(
                "a duplicate Prepare got a different vote: previous={before:?}"
            ))
        }
    }
}

/// Checks that a member acknowledges a Commit only once its Committed record is durable. Read-only branches
/// write no record and are exempt.
fn check_acknowledgement(history: &History, at: &ParticipantId, envelope: &Envelope) -> Result<(), String> {
    let id = envelope.transaction;
    let Some(record) = history.decided.get(&id) else {
        return Err("acknowledgement without a decision".to_owned());
    };
    let promised = history.voted_yes.contains(&(at.clone(), id, record.request_hash));
    let durable = history.has_record(at, id, |record| matches!(record, Record::Committed { .. }));
    if record.decision.is_commit() && promised && !durable {
        return Err("commit acknowledged before sync".to_owned());
    }
    Ok(())
}
