//! R6: a leader's failure aborts no fully prepared transaction. Every abort has a cause: a member's No, the
//! initiator's request, or an expired voting deadline. A deadline justifies an abort if the whole voting
//! timeout has elapsed, the leader kept calling the missing members until the end, and each missing vote is
//! excused (see `missing_votes.rs`). It does not justify one if a member received the call and could have
//! answered, or if the leader ignored a vote that arrived.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::table::{Command, CommandResult, DecisionRecord, Witness};
use unanimo_core::{
    AbortReason, BranchInput, Decision, Members, RequestHash, TransactionId, TransactionPhase, Vote,
};

use super::missing_votes::MissingVotes;
use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::log_message::Entry;
use crate::message::{CoordinatorRequest, Message, Reply};
use crate::node::{Node, participant_index};
use crate::schedule::Time;

/// The voting phase of a transaction at a coordinator.
#[derive(Clone, Debug)]
struct VotingRun {
    request_hash: RequestHash,
    since: Time,
    /// Whether the coordinator is still collecting votes.
    collects: bool,
    /// The time of the last call to each member. Members that have to vote again are called again.
    asked: BTreeMap<u8, Time>,
    counted: BTreeSet<u8>,
    /// Members whose vote arrived and has to count, whether or not the leader has counted it.
    ignored: BTreeSet<u8>,
}

#[derive(Clone, Debug)]
struct ExpiredDeadline {
    request_hash: RequestHash,
    voting_timeout_elapsed: bool,
    /// The members whose missing votes are excused. The leader kept calling each of them until the deadline.
    excused: BTreeSet<u8>,
}

#[derive(Debug, Default)]
pub(crate) struct Takeover {
    voted_no: BTreeSet<(u8, TransactionId, RequestHash)>,
    runs: BTreeMap<(Node, TransactionId), VotingRun>,
    late: BTreeMap<(Node, TransactionId), Vec<ExpiredDeadline>>,
    asked: BTreeSet<TransactionId>,
    missing_votes: MissingVotes,
}

impl Invariant for Takeover {
    const NAME: &'static str = "R6 takeover adopts";

    fn observe(&mut self, history: &History, event: &Event<'_>, now: Time) -> Verdict {
        self.missing_votes.observe(history, event)?;
        if let Some((at, transaction, hash, Reply::Voted(Vote::No { .. }, _))) = event.sent_reply() {
            self.voted_no.insert((at, transaction, hash));
        }
        match event {
            Event::TransactionMoved {
                node,
                transaction,
                request_hash,
                from,
                to,
            } => match to {
                TransactionPhase::Preparing { .. } => {
                    self.record_voting_start((*node, *transaction), *request_hash, from.is_none(), now);
                }
                _ => {
                    if let Some(run) = self.runs.get_mut(&(*node, *transaction)) {
                        run.collects = false;
                    }
                }
            },
            Event::Sent {
                from,
                to: Node::Participant(at),
                message:
                    Message::Input {
                        transaction,
                        input: BranchInput::Prepare(_),
                        ..
                    },
            } => {
                if let Some(run) = self.runs.get_mut(&(*from, *transaction)) {
                    run.asked.insert(*at, now);
                }
            }
            Event::Delivered {
                from: Node::Participant(at),
                to,
                message:
                    Message::Replied {
                        transaction,
                        request_hash,
                        reply: Reply::Voted(_, witness),
                        ..
                    },
            } => self.record_vote_arrival((*to, *transaction), *request_hash, *at, *witness),
            Event::VoteReached {
                node,
                at,
                transaction,
                ..
            } => {
                if let Some(run) = self.runs.get_mut(&(*node, *transaction)) {
                    run.counted.insert(*at);
                }
            }
            Event::DeadlineFired {
                node,
                transaction,
                voting,
                attempt,
            } => self.record_deadline((*node, *transaction), *voting, *attempt, now),
            Event::Delivered {
                message:
                    Message::Call {
                        request: CoordinatorRequest::Abort { transaction, .. },
                        ..
                    },
                ..
            } => {
                self.asked.insert(*transaction);
            }
            Event::Applied {
                entry,
                first: true,
                applied: Some(CommandResult::Decided(record)),
                before: None,
                ..
            } => self.check_cause(entry, record)?,
            _ => {}
        }
        Ok(())
    }
}

impl Takeover {
    fn record_voting_start(
        &mut self,
        key: (Node, TransactionId),
        request_hash: RequestHash,
        is_new: bool,
        now: Time,
    ) {
        let since = match self.runs.get(&key) {
            Some(run) if !is_new => run.since,
            _ => now,
        };
        let run = VotingRun {
            request_hash,
            since,
            collects: true,
            asked: BTreeMap::new(),
            counted: BTreeSet::new(),
            ignored: BTreeSet::new(),
        };
        self.runs.insert(key, run);
    }

    fn record_vote_arrival(
        &mut self,
        key: (Node, TransactionId),
        request_hash: RequestHash,
        at: u8,
        witness: Option<Witness>,
    ) {
        let counts = witness.is_none_or(|witness| {
            self.missing_votes
                .accepts_generation(at, key.0, witness.generation)
        });
        if let Some(run) = self.runs.get_mut(&key)
            && run.collects
            && run.request_hash == request_hash
            && counts
        {
            run.ignored.insert(at);
        }
    }

    fn record_deadline(&mut self, key: (Node, TransactionId), voting: Time, attempt: Time, now: Time) {
        if let Some(run) = self.runs.get(&key) {
            let late = ExpiredDeadline {
                request_hash: run.request_hash,
                voting_timeout_elapsed: now >= run.since + voting,
                excused: run.excused(key, now, attempt, &self.missing_votes),
            };
            self.late.entry(key).or_default().push(late);
        }
    }

    /// Fails if the entry records an abort that has no cause.
    fn check_cause(&self, entry: &Entry, record: &DecisionRecord) -> Verdict {
        let Some(Command::Decide(proposal)) = &entry.command else {
            return Ok(());
        };
        let id = proposal.transaction;
        let caused = match &record.decision {
            Decision::Commit => true,
            Decision::Abort(AbortReason::VotedNo { participant, .. }) => {
                let at = participant_index(participant) as u8;
                self.voted_no.contains(&(at, id, record.request_hash))
            }
            Decision::Abort(AbortReason::DeadlinePassed { missing }) => {
                let key = (Node::Coordinator(entry.by), id);
                let late = self.late.get(&key).into_iter().flatten();
                let ours = |late: &&ExpiredDeadline| late.request_hash == record.request_hash;
                late.filter(ours).any(|late| late.justifies_abort(missing))
            }
            Decision::Abort(AbortReason::Requested) => self.asked.contains(&id),
            Decision::Abort(AbortReason::Presumed) => false,
        };
        if !caused {
            return Err(format!(
                "abort recorded without a valid cause: {}",
                record.decision
            ));
        }
        Ok(())
    }
}

impl VotingRun {
    /// The members that the leader has called within the last retry interval (`attempt`), and whose missing
    /// votes are excused.
    fn excused(
        &self,
        (node, id): (Node, TransactionId),
        now: Time,
        attempt: Time,
        missing_votes: &MissingVotes,
    ) -> BTreeSet<u8> {
        let excused = |(at, last): (&u8, &Time)| {
            let called_recently = now <= last + attempt;
            let answered = self.counted.contains(at) || self.ignored.contains(at);
            let silent = !answered && !missing_votes.owes_reply(*at, node, id, self.request_hash);
            (called_recently && silent).then_some(*at)
        };
        self.asked.iter().filter_map(excused).collect()
    }
}

impl ExpiredDeadline {
    /// Whether the whole voting timeout has elapsed, and all `missing` members are excused.
    fn justifies_abort(&self, missing: &Members) -> bool {
        let excused = |member| self.excused.contains(&(participant_index(member) as u8));
        self.voting_timeout_elapsed && !missing.is_empty() && missing.iter().all(excused)
    }
}
