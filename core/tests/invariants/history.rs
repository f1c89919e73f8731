//! Facts about the past of a run, which the cluster does not keep or which the code under test may get wrong.
//!
//! The history is a part of the model's state, so two paths that differ in it are explored twice. Keep only
//! what a rule needs, and only for as long as the rule needs it.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::table::{Command, CommandResult, DecisionRecord, Proposal};
use unanimo_core::{BranchPhase, Output, Record, RequestHash, Resolution, TransactionId, Vote};

use crate::driver::{
    BranchEvent, Cluster, Envelope, Event, InquiryAnswer, Member, Message, Shared, TransactionEvent, Work,
    WorkResult,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum VoteKind {
    Yes,
    ReadOnly,
    No,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct SentVote {
    pub(super) member: Member,
    pub(super) transaction: TransactionId,
    pub(super) request_hash: RequestHash,
    pub(super) kind: VoteKind,
    /// Its result or typed refusal.
    pub(super) output: Option<Output>,
}

impl SentVote {
    pub(super) fn of(envelope: &Envelope) -> Option<Self> {
        let Message::Voted {
            request_hash, vote, ..
        } = &envelope.message
        else {
            return None;
        };
        let (kind, output) = match vote {
            Vote::Yes | Vote::YesWith(_) => (VoteKind::Yes, vote.result()),
            Vote::ReadOnly => (VoteKind::ReadOnly, None),
            Vote::No { reason } => (VoteKind::No, reason.value()),
        };
        Some(Self {
            member: envelope.member,
            transaction: envelope.transaction,
            request_hash: *request_hash,
            kind,
            output: output.cloned(),
        })
    }

    pub(super) fn branch(&self) -> (Member, TransactionId, RequestHash) {
        (self.member, self.transaction, self.request_hash)
    }
}

/// What makes a leader propose an abort, other than a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum AbortTrigger {
    Deadline(TransactionId),
    Request(TransactionId),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    /// The first record of each transaction, even after the table has forgotten it.
    pub(crate) decided: Shared<BTreeMap<TransactionId, DecisionRecord>>,
    pub(super) votes: Shared<BTreeSet<SentVote>>,
    /// The commits that were visible before they were durable.
    pub(super) visible: Shared<BTreeSet<(Member, TransactionId)>>,
    /// The participants that run on an old copy of their data, so that they may contradict earlier answers.
    old_copies: Shared<BTreeSet<Member>>,
    /// The trigger in the current step.
    pub(super) abort_trigger: Option<AbortTrigger>,

    // The rest begins anew at each crash of its participant.
    /// The aborts that a participant has to remember.
    pub(super) tombstones: Shared<BTreeSet<(Member, TransactionId)>>,
    /// The commits that were requested from a resource manager.
    pub(super) commit_calls: Shared<BTreeSet<(Member, TransactionId)>>,
    pub(super) last_votes: Shared<BTreeMap<(Member, TransactionId, RequestHash), VoteKind>>,
}

impl History {
    pub(super) fn add(&mut self, cluster: &Cluster, event: &Event<'_>) {
        if let Some((proposal, record)) = self.first_decision(event) {
            self.decided.insert(proposal.transaction, record.clone());
        }
        if let Some(branch) =
            aborted_branch(cluster, event).filter(|branch| !self.tombstones.contains(branch))
        {
            self.tombstones.insert(branch);
        }
        match *event {
            Event::Sent(envelope) => {
                if let Some(vote) = SentVote::of(envelope) {
                    self.add_vote(vote);
                }
            }
            Event::Transaction(_, id, TransactionEvent::DeadlineFired) => {
                self.abort_trigger = Some(AbortTrigger::Deadline(id));
            }
            Event::Transaction(_, id, TransactionEvent::AbortRequested) => {
                self.abort_trigger = Some(AbortTrigger::Request(id));
            }
            Event::Branch(at, id, BranchEvent::WorkStarted(Work::Commit(_))) => {
                self.commit_calls.insert((at, id));
            }
            Event::Branch(at, id, BranchEvent::CommitVisible) => {
                self.visible.insert((at, id));
            }
            Event::ParticipantCrashed { at, .. } => self.begin_anew(cluster, at),
            Event::OldCopyRestored(at) => {
                self.old_copies.insert(at);
                self.begin_anew(cluster, at);
            }
            _ => {}
        }
    }

    fn add_vote(&mut self, vote: SentVote) {
        if self.last_votes.get(&vote.branch()) != Some(&vote.kind) {
            self.last_votes.insert(vote.branch(), vote.kind);
        }
        if !self.votes.contains(&vote) {
            self.votes.insert(vote);
        }
    }

    fn begin_anew(&mut self, cluster: &Cluster, at: Member) {
        self.commit_calls.retain(|(member, _)| *member != at);
        self.last_votes.retain(|(member, ..), _| *member != at);
        self.tombstones.retain(|(member, _)| *member != at);
        for record in cluster.participant(at).journal.durable() {
            if let Record::Aborted { transaction, .. } = record {
                self.tombstones.insert((at, *transaction));
            }
        }
    }

    /// Call this after each step of the driver.
    pub(crate) fn end_step(&mut self) {
        self.abort_trigger = None;
    }

    /// The proposal and the record, if this event records the first decision of a transaction.
    pub(super) fn first_decision<'a>(&self, event: &Event<'a>) -> Option<(&'a Proposal, &'a DecisionRecord)> {
        let &Event::Applied { proposal, result, .. } = event else {
            return None;
        };
        match (&proposal.command, result) {
            (Command::Decide(proposal), CommandResult::Decided(record)) => {
                (!self.decided.contains_key(&proposal.transaction)).then_some((proposal, record))
            }
            _ => None,
        }
    }

    /// The first record of the transaction, if that is a commit.
    pub(crate) fn commit(&self, id: TransactionId) -> Option<&DecisionRecord> {
        self.decided.get(&id).filter(|first| first.decision.is_commit())
    }

    /// Whether this request commits; `None` while it is undecided. A transaction that is closed without a
    /// decision never commits.
    pub(crate) fn commits(&self, cluster: &Cluster, id: TransactionId, request: RequestHash) -> Option<bool> {
        match self.decided.get(&id) {
            Some(first) => Some(first.decision.is_commit() && first.request_hash == request),
            None => cluster.has_closed(id).then_some(false),
        }
    }

    /// The members that have to apply the transaction; none unless it is committed.
    pub(crate) fn committers(&self, id: TransactionId) -> impl Iterator<Item = Member> {
        let members = self
            .commit(id)
            .into_iter()
            .flat_map(|first| &first.unacknowledged);
        members.map(Member::of)
    }

    /// Whether a member has ever sent such a vote.
    pub(crate) fn has_voted(
        &self,
        member: Member,
        id: TransactionId,
        request: RequestHash,
        kind: VoteKind,
    ) -> bool {
        self.votes_of(member, id)
            .any(|vote| vote.kind == kind && vote.request_hash == request)
    }

    /// Whether a member has voted Yes for the request that is committed under this id.
    pub(super) fn has_promised_commit(&self, member: Member, id: TransactionId) -> bool {
        self.commit(id)
            .is_some_and(|first| self.has_voted(member, id, first.request_hash, VoteKind::Yes))
    }

    pub(super) fn votes_of(&self, member: Member, id: TransactionId) -> impl Iterator<Item = &SentVote> {
        self.votes
            .iter()
            .filter(move |vote| vote.member == member && vote.transaction == id)
    }

    pub(crate) fn has_old_copy(&self, member: Member) -> bool {
        self.old_copies.contains(&member)
    }
}

/// The branch, if any, that this event aborts: it learns of an Abort, or its resource manager answers No.
fn aborted_branch(cluster: &Cluster, event: &Event<'_>) -> Option<(Member, TransactionId)> {
    match *event {
        Event::Delivered(envelope) => {
            let (participant, id) = (cluster.participant(envelope.member), envelope.transaction);
            let aborts = match envelope.message {
                // A closed id needs no tombstone (R7).
                Message::Abort { .. } => {
                    !(participant.watermark.closes(id) && *participant.phase(id) == BranchPhase::Unknown)
                }
                Message::Answered { answer, .. } => {
                    answer == InquiryAnswer::Aborted && participant.is_in_doubt(id)
                }
                _ => false,
            };
            aborts.then_some((envelope.member, id))
        }
        Event::Branch(at, id, BranchEvent::WorkFinished(_, WorkResult::Resolved(answer))) => {
            matches!(answer, Resolution::No { .. } | Resolution::NoWithLocks { .. }).then_some((at, id))
        }
        _ => None,
    }
}
