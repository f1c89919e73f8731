//! The parts of a run's history that several invariants share: decisions, promises and commits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use unanimo_core::table::{Command, CommandResult, DecisionRecord};
use unanimo_core::{
    BranchInput, BranchPhase, Finish, Members, Prepared, Record, RequestHash, Timestamp, TransactionId,
    TransactionPhase, Vote,
};

use crate::counters::Sometimes;
use crate::event::{Conclusion, Event};
use crate::message::{CoordinatorReply, InquiryAnswer, Message, RefusalReason, Reply};
use crate::node::Node;
use crate::schedule::Time;

/// The first recorded decision of a transaction.
#[derive(Clone, Debug)]
pub(crate) struct RecordedDecision {
    pub(crate) record: DecisionRecord,
    pub(crate) at: Time,
    /// The term of the leader that proposed it.
    pub(crate) term: u64,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) decided: BTreeMap<TransactionId, RecordedDecision>,
    /// Every Yes vote, of any generation.
    pub(crate) voted_yes: BTreeSet<(u8, TransactionId, RequestHash)>,
    /// Every promise on the disk in use.
    pub(crate) promised: BTreeMap<(u8, TransactionId), Prepared>,
    /// The commits on each participant's disk, with their journal positions.
    pub(crate) committed: BTreeMap<(u8, TransactionId), u64>,
    /// The `committed` entries of each participant's newest disk, saved while an old copy replaces that disk.
    newest: BTreeMap<u8, BTreeMap<(u8, TransactionId), u64>>,
    /// Like `committed`, over all disks, because a disk that is not in use may be restored.
    pub(crate) ever_committed: BTreeSet<(u8, TransactionId)>,
    /// Decisions that the table has dropped.
    pub(crate) forgotten: BTreeSet<TransactionId>,
    /// Minimum retention of decisions, by cluster time.
    pub(crate) window: Duration,
    /// The last recorded cluster time.
    pub(crate) time: Timestamp,
    /// The highest watermark that was recorded.
    pub(crate) watermark: Option<TransactionId>,
    /// For each term: the highest index known to be committed, and the term of that entry.
    pub(crate) committed_entries: BTreeMap<u64, (u64, u64)>,
    /// Participants that run from an old copy of their data and have not registered since. Their actions
    /// violate no rule, because the cluster ignores such a participant until it registers (R11).
    copies: BTreeSet<Node>,
    /// The members of each request, from its Prepare messages.
    pub(crate) members: BTreeMap<(TransactionId, RequestHash), Members>,
    /// The term of each leader that is ready.
    terms: BTreeMap<Node, u64>,
    /// The term in which each transaction last had a voting phase.
    ran_in: BTreeMap<TransactionId, u64>,
    adopted: BTreeSet<TransactionId>,
    /// The branches that have aborted since their participant last crashed.
    aborted: BTreeSet<(u8, TransactionId)>,
    /// The balance change that each request asks of each member.
    pub(crate) requested_changes: BTreeMap<(TransactionId, RequestHash), BTreeMap<u8, i64>>,
}

impl History {
    pub(super) fn new_entry(event: &Event<'_>) -> bool {
        matches!(event, Event::Applied { first: true, .. })
    }

    pub(crate) fn add(&mut self, event: &Event<'_>, now: Time) {
        if let Some((at, transaction, request_hash, Reply::Voted(Vote::Yes | Vote::YesWith(_), _))) =
            event.sent_reply()
        {
            self.voted_yes.insert((at, transaction, request_hash));
        }
        match event {
            Event::Applied {
                entry,
                applied: Some(applied),
                ..
            } if Self::new_entry(event) => match (&entry.command, applied) {
                (Some(Command::Decide(proposal)), CommandResult::Decided(record)) => {
                    let decided = || RecordedDecision {
                        record: record.clone(),
                        at: now,
                        term: entry.term,
                    };
                    self.decided.entry(proposal.transaction).or_insert_with(decided);
                }
                (Some(Command::Advance(horizon)), CommandResult::Advanced) => {
                    self.watermark = self.watermark.max(Some(horizon.watermark));
                    self.time = self.time.max(horizon.time);
                }
                _ => {}
            },
            Event::Sent {
                message:
                    Message::Input {
                        transaction,
                        input: BranchInput::Prepare(request),
                        ..
                    },
                ..
            } => {
                let asked = self.members.entry((*transaction, request.request_hash));
                asked.or_insert_with(|| request.members.clone());
            }
            Event::Ready { node, term } => {
                self.terms.insert(*node, *term);
            }
            Event::Unready { node, .. } => _ = self.terms.remove(node),
            Event::TransactionMoved {
                node,
                transaction,
                from: None,
                to: TransactionPhase::Preparing { .. },
                ..
            } => {
                let term = self.terms.get(node).copied();
                self.ran_in.insert(*transaction, term.unwrap_or_default());
            }
            Event::Adopted { transaction, .. } => {
                self.adopted.insert(*transaction);
            }
            Event::BranchMoved {
                at,
                transaction,
                to: BranchPhase::Finished(Finish::Aborted { .. }),
                ..
            } => {
                self.aborted.insert((*at, *transaction));
            }
            Event::Crashed {
                node: Node::Participant(crashed),
                ..
            } => self.aborted.retain(|(at, _)| at != crashed),
            Event::Forgotten { transaction, .. } => {
                self.forgotten.insert(*transaction);
            }
            Event::OnDisk {
                at,
                record: Record::Prepared(transaction, prepared),
                ..
            } => {
                self.promised.insert((*at, *transaction), prepared.clone());
            }
            Event::OnDisk {
                at,
                position,
                record: Record::Committed { transaction, .. },
            } => {
                self.committed.insert((*at, *transaction), *position);
                self.ever_committed.insert((*at, *transaction));
            }
            Event::Registered { at, .. } => {
                self.copies.remove(&Node::Participant(*at));
            }
            Event::DiskReplaced {
                node: node @ Node::Participant(replaced),
                end,
                old,
            } => {
                if *old {
                    self.copies.insert(*node);
                } else {
                    self.copies.remove(node);
                }
                self.promised.retain(|(at, _), _| at != replaced);
                let (mut ours, others): (BTreeMap<_, _>, BTreeMap<_, _>) =
                    std::mem::take(&mut self.committed)
                        .into_iter()
                        .partition(|((at, _), _)| at == replaced);
                self.committed = others;
                // The `OnDisk` events that follow omit records that the journal has released, so this
                // restores the disk's commits directly.
                if *old {
                    self.newest.insert(*replaced, ours.clone());
                    ours.retain(|_, position| *position <= *end);
                } else {
                    ours = self.newest.remove(replaced).unwrap_or_default();
                }
                self.committed.append(&mut ours);
            }
            _ => {}
        }
    }

    /// The coverage counter that this event increments, given the earlier events.
    pub(crate) fn coverage_of(&self, event: &Event<'_>) -> Option<Sometimes> {
        if let Some((at, transaction, request_hash, reply)) = event.sent_reply() {
            return match reply {
                Reply::Voted(Vote::Yes | Vote::YesWith(_), _)
                    if self.voted_yes.contains(&(at, transaction, request_hash)) =>
                {
                    Some(Sometimes::RepeatedPrepareAnsweredYes)
                }
                Reply::Refused {
                    why: RefusalReason::Expired,
                    ..
                } => Some(Sometimes::ForgottenAndLateMessageExpired),
                Reply::Refused {
                    why: RefusalReason::Overloaded,
                    ..
                } => Some(Sometimes::OverloadedParticipantRefused),
                _ => None,
            };
        }
        match event {
            Event::Sent {
                from,
                message: Message::Answered { answer, .. },
                ..
            } => match answer {
                CoordinatorReply::Inquired(answers) => {
                    let decided = |answer: &InquiryAnswer| matches!(answer, InquiryAnswer::Decided(_));
                    let (first, ..) = answers.iter().find(|(.., answer)| decided(answer))?;
                    let has_record = self.decided.contains_key(first) && !self.forgotten.contains(first);
                    match (has_record, self.terms.contains_key(from)) {
                        (false, _) => Some(Sometimes::ClosedWithoutARecordMeantAbort),
                        (true, false) => Some(Sometimes::InquiryAnsweredByAFollower),
                        (true, true) => None,
                    }
                }
                CoordinatorReply::Undecided => Some(Sometimes::UndecidedReported),
                CoordinatorReply::Refused(RefusalReason::Expired) => {
                    Some(Sometimes::InitiatorReceivedExpired)
                }
                CoordinatorReply::Refused(RefusalReason::Premature) => Some(Sometimes::IdTooFarAhead),
                CoordinatorReply::Refused(RefusalReason::Mismatch) => Some(Sometimes::RivalRequestRefused),
                CoordinatorReply::Refused(RefusalReason::Overloaded) => {
                    Some(Sometimes::OverloadedCoordinatorRefused)
                }
                _ => None,
            },
            Event::Adopted {
                node, transaction, ..
            } => {
                let same_leader = self.ran_in.get(transaction) == self.terms.get(node);
                Some(match same_leader {
                    true => Sometimes::AdoptedByTheLeaderThatDroppedIt,
                    false => Sometimes::AdoptedByANewLeader,
                })
            }
            // Skips requested aborts without a request hash: the leader that records one starts its delivery,
            // so nothing is resumed.
            Event::TransactionMoved {
                node,
                transaction,
                request_hash,
                from: None,
                to: TransactionPhase::Completing { .. },
            } if *request_hash != RequestHash::NONE => {
                let decided_in = self.decided.get(transaction).map(|decided| &decided.term);
                Some(match decided_in == self.terms.get(node) {
                    true => Sometimes::ResumedByTheSameLeader,
                    false => Sometimes::ResumedByANewLeader,
                })
            }
            Event::TransactionMoved {
                transaction,
                to: TransactionPhase::Completing { decision, .. },
                ..
            } if decision.is_commit() && self.adopted.contains(transaction) => {
                Some(Sometimes::AdoptedAndCommitted)
            }
            Event::Delivered {
                to: Node::Participant(at),
                message:
                    Message::Input {
                        transaction,
                        input: BranchInput::Prepare(_),
                        ..
                    },
                ..
            } if self.aborted.contains(&(*at, *transaction)) => Some(Sometimes::TombstoneRefusedAPrepare),
            Event::Crashed {
                journal_tail: Some(journal_tail),
                ..
            } if journal_tail.kept > 0 => Some(match journal_tail.lost {
                0 => Sometimes::UnforcedRecordSurvived,
                _ => Sometimes::PartOfTheTailSurvived,
            }),
            Event::Concluded {
                conclusion: Conclusion::Failed,
                ..
            } => Some(Sometimes::KeyLeftOpen),
            Event::Applied {
                entry,
                first: true,
                applied: Some(CommandResult::Bound(bound)),
                ..
            } => match &entry.command {
                Some(Command::Bind { binding, after, .. }) => (after.is_some()
                    && binding.transaction == bound.transaction)
                    .then_some(Sometimes::KeyPassed),
                _ => None,
            },
            Event::WorkDone { repeated: true, .. } => Some(Sometimes::CommitRepeatedAfterItsEffect),
            Event::Registered { at, .. } if self.copies.contains(&Node::Participant(*at)) => {
                Some(Sometimes::OldCopyAccepted)
            }
            _ => None,
        }
    }

    /// Whether the participant's disk has the transaction's Committed record, or a Prepared record for this
    /// request that names all members.
    pub(crate) fn has_promised(&self, at: u8, transaction: TransactionId, request_hash: RequestHash) -> bool {
        let promise = self.promised.get(&(at, transaction));
        let asked = self.members.get(&(transaction, request_hash));
        let is_complete = promise.zip(asked).is_some_and(|(promise, asked)| {
            promise.request_hash == request_hash && promise.members == *asked
        });
        is_complete || self.committed.contains_key(&(at, transaction))
    }

    /// Whether a Commit relies on a promise that the disk does not have.
    pub(crate) fn has_lost_a_promise(&self, at: u8) -> bool {
        self.decided.iter().any(|(id, RecordedDecision { record, .. })| {
            record.decision.is_commit()
                && self.voted_yes.contains(&(at, *id, record.request_hash))
                && !self.promised.contains_key(&(at, *id))
                && !self.committed.contains_key(&(at, *id))
                && !self.is_closed(*id)
        })
    }

    /// Whether this request is committed; None if its transaction is undecided.
    pub(crate) fn commits(&self, transaction: TransactionId, request_hash: RequestHash) -> Option<bool> {
        let decided = self.decided.get(&transaction)?;
        Some(decided.record.decision_for(request_hash).is_commit())
    }

    /// Whether the node runs from an undetected old copy of its data.
    pub(crate) fn runs_from_a_copy(&self, node: Node) -> bool {
        self.copies.contains(&node)
    }

    /// Whether the id is closed, so that nothing can be decided under it.
    pub(crate) fn is_closed(&self, transaction: TransactionId) -> bool {
        self.watermark.is_some_and(|watermark| transaction < watermark)
    }
}
