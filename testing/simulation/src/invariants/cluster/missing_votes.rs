//! Tracks which members could have voted and did not, for R6. A missing vote is excused in four cases: the
//! call or the reply is in transit or lost; the member has restarted since the call; its resource manager is
//! working; or a record is being synced. Otherwise the member has received the call and could have answered.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::table::{Command, CommandResult};
use unanimo_core::{BranchInput, Generation, Record, RequestHash, TransactionId};

use crate::event::Event;
use crate::invariants::{History, Verdict};
use crate::message::{Message, RefusalReason, Reply};
use crate::node::{Node, participant_index};

/// The state of one participant. Its pending calls and work end with its process; its Prepared records
/// survive.
#[derive(Debug, Default)]
struct Member {
    /// Unanswered Prepare calls, by caller.
    unanswered: BTreeMap<(Node, TransactionId, RequestHash), u32>,
    at_work: BTreeSet<TransactionId>,
    /// The position of the record for which each branch waits.
    recording: BTreeMap<TransactionId, u64>,
    /// The branches that have voted Yes with a Prepared record on the disk in use.
    promised: BTreeSet<(TransactionId, RequestHash)>,
    /// The registered generations, by the log index of their registration.
    registered: BTreeMap<u64, Generation>,
}

#[derive(Debug, Default)]
pub(super) struct MissingVotes {
    members: BTreeMap<u8, Member>,
    /// The applied log index of each coordinator.
    applied: BTreeMap<Node, u64>,
}

impl MissingVotes {
    /// Tracks calls and replies. A member that refuses to repeat its vote for a prepared branch violates the
    /// rule immediately.
    pub(super) fn observe(&mut self, history: &History, event: &Event<'_>) -> Verdict {
        match event {
            Event::Delivered {
                from,
                to: Node::Participant(at),
                message:
                    Message::Input {
                        transaction,
                        input: BranchInput::Prepare(request),
                        ..
                    },
            } => {
                let asked = (*from, *transaction, request.request_hash);
                *self.member(*at).unanswered.entry(asked).or_default() += 1;
            }
            Event::Sent { to, .. } => return self.observe_reply(history, *to, event),
            Event::WorkBegan { at, transaction, .. } => {
                self.member(*at).at_work.insert(*transaction);
            }
            Event::WorkDone { at, transaction, .. } => {
                self.member(*at).at_work.remove(transaction);
            }
            Event::Written {
                at,
                position,
                record:
                    Record::Prepared(transaction, _)
                    | Record::Committed { transaction, .. }
                    | Record::Aborted { transaction, .. },
                forced: true,
            } => {
                self.member(*at).recording.insert(*transaction, *position);
            }
            Event::Synced { at, upto } => {
                self.member(*at).recording.retain(|_, position| *position > *upto);
            }
            Event::Crashed {
                node: Node::Participant(at),
                ..
            } => self.member(*at).clear(),
            Event::DiskReplaced {
                node: Node::Participant(at),
                ..
            } => self.member(*at).promised.clear(),
            Event::Installed { node, index } => {
                self.applied.insert(*node, *index);
            }
            Event::Applied {
                node,
                index,
                entry,
                first,
                applied,
                ..
            } => {
                self.applied.insert(*node, *index);
                if let (
                    true,
                    Some(Command::Register {
                        participant,
                        registration,
                    }),
                    Some(CommandResult::Registered),
                ) = (first, &entry.command, applied)
                {
                    let at = participant_index(participant) as u8;
                    let generation = registration.witness.generation;
                    self.member(at).registered.insert(*index, generation);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn member(&mut self, at: u8) -> &mut Member {
        self.members.entry(at).or_default()
    }

    fn observe_reply(&mut self, history: &History, to: Node, event: &Event<'_>) -> Verdict {
        let Some((at, transaction, request_hash, reply)) = event.sent_reply() else {
            return Ok(());
        };
        let member = self.member(at);
        let refused = match reply {
            Reply::Voted(vote, _) => {
                if vote.is_yes() && history.has_promised(at, transaction, request_hash) {
                    member.promised.insert((transaction, request_hash));
                }
                None
            }
            Reply::Refused { prepare: true, why } => Some(*why),
            _ => return Ok(()),
        };
        let asked = (to, transaction, request_hash);
        if let Some(unanswered) = member.unanswered.get_mut(&asked) {
            *unanswered -= 1;
            if *unanswered == 0 {
                member.unanswered.remove(&asked);
            }
        }
        let promised = member.promised.contains(&(transaction, request_hash));
        let undecided = !history.decided.contains_key(&transaction) && !history.is_closed(transaction);
        match refused {
            // `NoLeader` means that the participant is still recovering.
            None | Some(RefusalReason::NoLeader) => Ok(()),
            Some(why) if promised && undecided => Err(format!(
                "p{} refused a call for a branch that it has promised: {why}",
                at + 1
            )),
            Some(_) => Ok(()),
        }
    }

    /// Whether the member has an unanswered call from this leader, and nothing prevents a reply.
    pub(super) fn owes_reply(
        &self,
        at: u8,
        leader: Node,
        transaction: TransactionId,
        request_hash: RequestHash,
    ) -> bool {
        self.members.get(&at).is_some_and(|member| {
            member
                .unanswered
                .contains_key(&(leader, transaction, request_hash))
                && !member.at_work.contains(&transaction)
                && !member.recording.contains_key(&transaction)
        })
    }

    /// Whether the leader accepts votes of this generation, given the registrations that it has applied so
    /// far (R11).
    pub(super) fn accepts_generation(&self, at: u8, leader: Node, generation: Generation) -> bool {
        let applied = self.applied.get(&leader).copied().unwrap_or_default();
        let registered = self.members.get(&at).and_then(|member| {
            let known = member.registered.range(..=applied).next_back();
            known.map(|(_, generation)| *generation)
        });
        registered.is_none_or(|registered| registered == generation)
    }
}

impl Member {
    fn clear(&mut self) {
        self.unanswered.clear();
        self.at_work.clear();
        self.recording.clear();
    }
}
