//! Counts the cases that runs have met: a rule is tested only if some run could have broken it. Random
//! schedules and the model each list the cases that they have to reach.

// Three test programs include this module, and each uses a part of it.
#![allow(dead_code)]

use std::sync::atomic::{AtomicU64, Ordering};

use unanimo_core::registration::{RegistrationReply, RegistrationVerdict};
use unanimo_core::table::{Command, CommandResult};
use unanimo_core::{
    AbortReason, BranchPhase, Decision, Finish, IgnoreReason, Record, Resolution, Transaction, TransactionId,
    TransactionPhase, Vote,
};

use crate::driver::{
    BranchEvent, Cluster, Envelope, Event, InquiryAnswer, Member, Message, NodeRun, ParticipantState,
    TransactionEvent, Work, WorkResult,
};
use crate::invariants::{History, VoteKind};

/// The functions of this module show when each case counts. The callers count those that no event shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Case {
    AbortByDeadline,
    AbortByNo,
    AbortByRequest,
    AbortOvertookPrepare,
    AbortWhilePromising,
    AbortWhileWorking,
    Adopted,
    AdoptedAndAborted,
    AdoptedAndCommitted,
    Commit,
    CommitRepeatedByResource,
    CopyWaits,
    CrashBeforeCommittedRecord,
    CrashInDoubt,
    CrashKeptUnsyncedRecord,
    CrashLostPromise,
    CrashLostTombstone,
    CrashWhileRecovering,
    DecisionLost,
    DuplicateAcknowledgement,
    ExpiredToInitiator,
    ExpiredToLeader,
    Forgotten,
    HoldRefused,
    HoldsRestored,
    InquiryAnsweredAbort,
    InquiryAnsweredCommit,
    InquiryOfClosed,
    Joined,
    JoinExtended,
    JoinInterrupted,
    JoinLostInCrash,
    JoinMetTombstone,
    JoinPromised,
    JoinRefusedByVote,
    JoinReleased,
    JoinWithoutChanges,
    KeptForMember,
    KeyMismatch,
    LateAcknowledgement,
    LateInquiry,
    Mismatch,
    NodeCrashWhileDeciding,
    NodeCrashWhilePreparing,
    OldCopyRefused,
    PrepareByNewLeader,
    PrepareInDoubt,
    PrepareMetTombstone,
    PrepareMismatch,
    PrepareWhilePreparing,
    PromiseMissed,
    ProposalLost,
    ReadOnlyThenPromised,
    ReadOnlyVote,
    RenewalOvertaken,
    Superseded,
    TwoLeaders,
    /// Stays the last, because it gives the number of cases.
    UnknownAcknowledged,
}

/// A counter for each case, which threads may share.
#[derive(Debug)]
pub(crate) struct Coverage([AtomicU64; Case::UnknownAcknowledged as usize + 1]);

impl Default for Coverage {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl Coverage {
    pub(crate) fn count(&self, case: Case) {
        self.count_if(true, case);
    }

    pub(crate) fn count_if(&self, has_happened: bool, case: Case) {
        if has_happened {
            self.0[case as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Those of the cases that have never happened.
    pub(crate) fn missing(&self, required: &[Case]) -> Vec<Case> {
        let is_missing = |case: &Case| self.0[*case as usize].load(Ordering::Relaxed) == 0;
        required.iter().copied().filter(is_missing).collect()
    }

    pub(crate) fn observe(&self, cluster: &Cluster, history: &History, event: &Event<'_>) {
        match *event {
            Event::Sent(envelope) => self.count_sent(cluster, history, envelope),
            Event::Delivered(envelope) => self.count_delivery(cluster, envelope),
            Event::Transaction(at, id, ref event) => self.count_at_node(cluster, at, id, event),
            Event::Branch(at, id, ref event) => self.count_at_participant(cluster, at, id, event),
            Event::ProposalLost(_) => self.count(Case::ProposalLost),
            Event::Applied {
                proposal,
                result,
                before,
            } => {
                self.count_decision(&proposal.command, result);
                if cluster.table.records().len() < before.records().len() {
                    self.count(match proposal.command {
                        Command::Acknowledge { .. } => Case::KeptForMember,
                        _ => Case::Forgotten,
                    });
                }
            }
            Event::NodeCrashed(at) => {
                for running in cluster.node(at.node).running.values() {
                    match running.transaction.phase() {
                        TransactionPhase::Preparing { .. } => self.count(Case::NodeCrashWhilePreparing),
                        TransactionPhase::Deciding { .. } => self.count(Case::NodeCrashWhileDeciding),
                        TransactionPhase::Completing { .. } | TransactionPhase::Ended { .. } => {}
                    }
                }
            }
            Event::ParticipantCrashed { at, kept, lost } => self.count_crash(cluster, at, kept, lost),
            Event::RegistrationAnswered(_, reply, verdict) => {
                use RegistrationVerdict::{MissingPosition, Refused};
                self.count_if(
                    matches!(reply, RegistrationReply::LaterPosition(_)),
                    Case::RenewalOvertaken,
                );
                self.count_if(
                    matches!(verdict, Refused | MissingPosition(_)),
                    Case::OldCopyRefused,
                );
            }
            _ => {}
        }
    }

    fn count_sent(&self, cluster: &Cluster, history: &History, envelope: &Envelope) {
        let (at, id) = (envelope.member, envelope.transaction);
        let participant = cluster.participant(at);
        match envelope.message {
            Message::Prepare { operation: None, .. } => {
                self.count_if(envelope.node.node > 1, Case::PrepareByNewLeader)
            }
            Message::Voted {
                request_hash,
                ref vote,
                ..
            } => match vote {
                Vote::Yes | Vote::YesWith(_) => {
                    let has_read = history.has_voted(at, id, request_hash, VoteKind::ReadOnly);
                    self.count_if(has_read, Case::ReadOnlyThenPromised);
                }
                Vote::ReadOnly => self.count(Case::ReadOnlyVote),
                Vote::No { .. } => {
                    let has_rival = participant
                        .request_hash(id)
                        .is_some_and(|own| own != request_hash);
                    self.count_if(has_rival, Case::PrepareMismatch);
                }
            },
            Message::Answered { answer, .. } if answer != InquiryAnswer::Undecided => {
                self.count_if(answer == InquiryAnswer::Committed, Case::InquiryAnsweredCommit);
                self.count_if(answer == InquiryAnswer::Aborted, Case::InquiryAnsweredAbort);
                self.count_if(
                    cluster.record(id).is_none() && cluster.has_closed(id),
                    Case::InquiryOfClosed,
                );
                self.count_if(!participant.is_in_doubt(id), Case::LateInquiry);
            }
            _ => {}
        }
    }

    fn count_delivery(&self, cluster: &Cluster, envelope: &Envelope) {
        let (participant, id) = (cluster.participant(envelope.member), envelope.transaction);
        match (&envelope.message, participant.phase(id)) {
            (Message::Prepare { .. }, BranchPhase::Prepared(_)) => self.count(Case::PrepareInDoubt),
            (Message::Prepare { .. }, BranchPhase::Finished(Finish::Aborted { .. })) => {
                self.count(Case::PrepareMetTombstone);
            }
            (Message::Abort { .. }, BranchPhase::Unknown) => {
                self.count_if(!participant.watermark.closes(id), Case::AbortOvertookPrepare);
            }
            (Message::Commit { .. }, _) => {
                self.count_if(participant.may_have_forgotten(id), Case::UnknownAcknowledged)
            }
            (Message::Acknowledged { .. }, _) => {
                let phase = cluster
                    .node(envelope.node.node)
                    .transaction(id)
                    .map(Transaction::phase);
                if let Some(TransactionPhase::Completing { unacknowledged, .. }) = phase {
                    self.count_if(
                        !unacknowledged.contains(envelope.member.id()),
                        Case::LateAcknowledgement,
                    );
                }
            }
            _ => {}
        }
    }

    fn count_at_node(&self, cluster: &Cluster, at: NodeRun, id: TransactionId, event: &TransactionEvent<'_>) {
        self.count(match event {
            TransactionEvent::Adopted(_) => Case::Adopted,
            TransactionEvent::Moved { from: None, .. }
                if cluster
                    .nodes()
                    .any(|node| node.run != at && node.is_busy_with(id)) =>
            {
                Case::TwoLeaders
            }
            TransactionEvent::Mismatch(_) => Case::Mismatch,
            TransactionEvent::KeyMismatch(..) => Case::KeyMismatch,
            TransactionEvent::Expired => Case::ExpiredToInitiator,
            _ => return,
        });
    }

    fn count_at_participant(
        &self,
        cluster: &Cluster,
        at: Member,
        id: TransactionId,
        event: &BranchEvent<'_>,
    ) {
        use BranchPhase as Phase;
        self.count(match event {
            BranchEvent::Moved { from, to } => match (from, to) {
                (Phase::Preparing(_), Phase::Cancelling) => Case::AbortWhileWorking,
                (Phase::Promising(_), Phase::Aborting { .. }) => Case::AbortWhilePromising,
                (Phase::Joining { .. }, Phase::Joined { .. }) => Case::Joined,
                (Phase::Joining { .. }, Phase::Interrupted { .. }) => Case::JoinInterrupted,
                (Phase::Joined { .. }, Phase::Aborting { .. }) => Case::JoinReleased,
                // Only joined work is voted on without an operation.
                (Phase::Preparing(request), Phase::Promising(_)) if request.operation.is_none() => {
                    Case::JoinPromised
                }
                _ => return,
            },
            BranchEvent::JoinRequested(_) => match cluster.participant(at).phase(id) {
                Phase::Finished(Finish::Aborted { .. }) => Case::JoinMetTombstone,
                _ => return,
            },
            BranchEvent::WorkStarted(Work::Extend(_)) => Case::JoinExtended,
            BranchEvent::WorkFinished(Work::Vote(_), WorkResult::Resolved(answer)) => match answer {
                Resolution::NoWithLocks { .. } => Case::JoinRefusedByVote,
                Resolution::ReadOnly => Case::JoinWithoutChanges,
                _ => return,
            },
            BranchEvent::WorkFinished(_, WorkResult::CommittedBefore) => Case::CommitRepeatedByResource,
            BranchEvent::NotAdmitted(_) => Case::ExpiredToLeader,
            BranchEvent::PromiseMissing => Case::PromiseMissed,
            BranchEvent::HoldsRestored => Case::HoldsRestored,
            BranchEvent::Ignored(IgnoreReason::AlreadyPreparing) => Case::PrepareWhilePreparing,
            _ => return,
        });
    }

    fn count_decision(&self, command: &Command, result: &CommandResult) {
        self.count(match (command, result) {
            (_, CommandResult::Superseded { .. }) => Case::Superseded,
            (Command::Decide(proposal), CommandResult::Decided(record)) => match &record.decision {
                recorded if recorded.is_commit() != proposal.decision.is_commit() => Case::DecisionLost,
                Decision::Commit => Case::Commit,
                Decision::Abort(AbortReason::VotedNo { .. }) => Case::AbortByNo,
                Decision::Abort(AbortReason::DeadlinePassed { .. }) => Case::AbortByDeadline,
                Decision::Abort(AbortReason::Requested) => Case::AbortByRequest,
                Decision::Abort(AbortReason::Presumed) => return,
            },
            _ => return,
        });
    }

    fn count_crash(&self, cluster: &Cluster, at: Member, kept: &[Record], lost: &[Record]) {
        let participant = cluster.participant(at);
        self.count_if(
            participant.state == ParticipantState::Recovering,
            Case::CrashWhileRecovering,
        );
        self.count_if(!kept.is_empty(), Case::CrashKeptUnsyncedRecord);
        for record in lost {
            self.count_if(matches!(record, Record::Prepared(..)), Case::CrashLostPromise);
            self.count_if(matches!(record, Record::Aborted { .. }), Case::CrashLostTombstone);
        }
        for branch in participant.branches.values() {
            match branch.phase() {
                BranchPhase::Prepared(_) => self.count(Case::CrashInDoubt),
                BranchPhase::Joined { .. } => self.count(Case::JoinLostInCrash),
                BranchPhase::Recording { .. } => self.count(Case::CrashBeforeCommittedRecord),
                _ => {}
            }
        }
    }
}
