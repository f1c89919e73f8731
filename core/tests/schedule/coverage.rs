//! Coverage of the random runs: a rule is tested only if some run could have broken it.

use std::collections::BTreeMap;

use unanimo_core::table::{Command, CommandResult};
use unanimo_core::{
    AbortReason, BranchPhase, Decision, Finish, IgnoreReason, Record, Resolution, TransactionId,
    TransactionPhase, Vote,
};

use crate::invariants::History;
use crate::world::{Event, Message, NodeRun, Work, WorkResult};

/// Counters of events over all runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    counts: BTreeMap<&'static str, u64>,
}

/// Events that must happen in some run.
const REQUIRED_EVENTS: [&str; 37] = [
    "abort by No",
    "abort by deadline",
    "abort by request",
    "abort of a branch that was promising",
    "abort while the resource manager worked",
    "adopted and aborted",
    "adopted and committed",
    "adopted",
    "commit",
    "commit repeated by the resource manager after a crash",
    "coordinator crash while deciding",
    "coordinator crash while preparing",
    "crash between commit and its record",
    "crash in doubt",
    "crash lost a Prepared record that was not synced",
    "crash kept a record that was not synced",
    "crash of a participant that recovers",
    "decision lost against another decision",
    "holds restored",
    "inquiry answered Abort",
    "inquiry answered Commit",
    "join: extended",
    "join: interrupted while the resource manager worked",
    "join: joined",
    "join: released",
    "join: lost in a crash",
    "join: promised",
    "join: refused by the vote",
    "join: without changes by the vote",
    "join: refused by a tombstone",
    "late Prepare met a tombstone",
    "mismatch reported",
    "Prepare repeated in doubt",
    "proposal lost",
    "read-only vote",
    "repeated Prepare while preparing",
    "two leaders ran one transaction",
];

impl Coverage {
    /// The events that never happened.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        REQUIRED_EVENTS
            .into_iter()
            .filter(|wanted| !self.counts.contains_key(wanted))
            .collect()
    }

    fn increment(&mut self, what: &'static str) {
        debug_assert!(REQUIRED_EVENTS.contains(&what), "{what} is not listed");
        *self.counts.entry(what).or_default() += 1;
    }

    /// Counts one run.
    pub(crate) fn count(&mut self, events: &[Event], history: &History) {
        let mut phases: BTreeMap<(NodeRun, TransactionId), (TransactionPhase, bool)> = BTreeMap::new();
        let mut branches = BTreeMap::new();
        let mut recovering = None;
        for event in events {
            match event {
                Event::Applied { command, applied, .. } => self.count_decision(command, applied),
                Event::Adopted { .. } => self.increment("adopted"),
                Event::TransactionMoved {
                    at,
                    transaction,
                    from,
                    to,
                    ..
                } => {
                    let elsewhere = phases.iter().any(|((node_run, id), (phase, _))| {
                        let has_ended = matches!(phase, TransactionPhase::Ended { .. });
                        id == transaction && node_run.node != at.node && !has_ended
                    });
                    if from.is_none() && elsewhere {
                        self.increment("two leaders ran one transaction");
                    }
                    phases.insert((*at, *transaction), (to.clone(), false));
                }
                Event::CoordinatorCrashed(node_run) => {
                    for (_, (phase, _)) in phases.iter().filter(|((at, _), _)| at == node_run) {
                        match phase {
                            TransactionPhase::Preparing { .. } => {
                                self.increment("coordinator crash while preparing")
                            }
                            TransactionPhase::Deciding { .. } => {
                                self.increment("coordinator crash while deciding")
                            }
                            TransactionPhase::Completing { .. } | TransactionPhase::Ended { .. } => {}
                        }
                    }
                    phases.retain(|(at, _), _| at != node_run);
                }
                Event::BranchMoved {
                    at,
                    transaction,
                    from,
                    to,
                } => {
                    self.count_branch_move(from, to);
                    branches.insert((at.clone(), *transaction), to.clone());
                }
                Event::ParticipantCrashed { at, kept, lost } => {
                    self.count_crash(kept, lost);
                    if recovering == Some(at) {
                        self.increment("crash of a participant that recovers");
                    }
                    for (_, phase) in branches.iter().filter(|((participant, _), _)| participant == at) {
                        match phase {
                            BranchPhase::Prepared(_) => self.increment("crash in doubt"),
                            BranchPhase::Joined { .. } => self.increment("join: lost in a crash"),
                            BranchPhase::Recording { .. } => {
                                self.increment("crash between commit and its record")
                            }
                            _ => {}
                        }
                    }
                    branches.retain(|(participant, _), _| participant != at);
                }
                Event::Recovering { at, .. } => recovering = Some(at),
                Event::Serving { .. } => recovering = None,
                Event::JoinRequested { at, transaction, .. } => {
                    let phase = branches.get(&(at.clone(), *transaction));
                    if let Some(BranchPhase::Finished(Finish::Aborted { .. })) = phase {
                        self.increment("join: refused by a tombstone");
                    }
                }
                Event::Sent(envelope) => self.count_message(&envelope.message),
                Event::Delivered(envelope) => {
                    if let Message::Prepare { .. } = envelope.message
                        && let crate::world::Address::Participant(at) = &envelope.to
                    {
                        match branches.get(&(at.clone(), envelope.transaction)) {
                            Some(BranchPhase::Finished(Finish::Aborted { .. })) => {
                                self.increment("late Prepare met a tombstone");
                            }
                            Some(BranchPhase::Prepared(_)) => self.increment("Prepare repeated in doubt"),
                            _ => {}
                        }
                    }
                }
                other => self.count_other(other),
            }
        }
        self.count_adoptions(events, history);
    }

    fn count_other(&mut self, event: &Event) {
        match event {
            Event::MismatchReported { .. } => self.increment("mismatch reported"),
            Event::ProposalLost { .. } => self.increment("proposal lost"),
            Event::ResourceRestored { .. } => self.increment("holds restored"),
            Event::ResourceFinished {
                finished: WorkResult::CommittedBefore,
                ..
            } => self.increment("commit repeated by the resource manager after a crash"),
            Event::ResourceStarted {
                work: Work::Extend(..),
                ..
            } => self.increment("join: extended"),
            Event::ResourceFinished {
                work: Work::Vote(..),
                finished: WorkResult::Resolved(voted),
                ..
            } => match voted {
                Resolution::NoWithLocks { .. } => self.increment("join: refused by the vote"),
                Resolution::ReadOnly => self.increment("join: without changes by the vote"),
                Resolution::Yes { .. }
                | Resolution::No { .. }
                | Resolution::Promised(_)
                | Resolution::Committed { .. } => {}
            },
            Event::BranchIgnored {
                why: IgnoreReason::AlreadyPreparing,
                ..
            } => self.increment("repeated Prepare while preparing"),
            _ => {}
        }
    }

    fn count_decision(&mut self, command: &Command, applied: &CommandResult) {
        let (Command::Decide(proposal), CommandResult::Decided(record)) = (command, applied) else {
            return;
        };
        if record.decision.is_commit() != proposal.decision.is_commit() {
            return self.increment("decision lost against another decision");
        }
        match &record.decision {
            Decision::Commit => self.increment("commit"),
            Decision::Abort(AbortReason::VotedNo { .. }) => self.increment("abort by No"),
            Decision::Abort(AbortReason::DeadlinePassed { .. }) => self.increment("abort by deadline"),
            Decision::Abort(AbortReason::Requested) => self.increment("abort by request"),
            Decision::Abort(AbortReason::Presumed) => {}
        }
    }

    fn count_branch_move(&mut self, from: &BranchPhase, to: &BranchPhase) {
        match (from, to) {
            (BranchPhase::Promising(_), BranchPhase::Aborting { .. }) => {
                self.increment("abort of a branch that was promising");
            }
            // Only joined work is voted on without an operation.
            (BranchPhase::Preparing(request), BranchPhase::Promising(_)) if request.operation.is_none() => {
                self.increment("join: promised");
            }
            (BranchPhase::Preparing(_), BranchPhase::Cancelling) => {
                self.increment("abort while the resource manager worked")
            }
            (BranchPhase::Joining { .. }, BranchPhase::Joined { .. }) => self.increment("join: joined"),
            (BranchPhase::Joining { .. }, BranchPhase::Interrupted { .. }) => {
                self.increment("join: interrupted while the resource manager worked");
            }
            (BranchPhase::Joined { .. }, BranchPhase::Aborting { .. }) => self.increment("join: released"),
            _ => {}
        }
    }

    fn count_crash(&mut self, kept: &[Record], lost: &[Record]) {
        if lost.iter().any(|record| matches!(record, Record::Prepared(..))) {
            self.increment("crash lost a Prepared record that was not synced");
        }
        if !kept.is_empty() {
            self.increment("crash kept a record that was not synced");
        }
    }

    fn count_message(&mut self, message: &Message) {
        use crate::world::InquiryAnswer;
        match message {
            Message::Voted {
                vote: Vote::ReadOnly, ..
            } => self.increment("read-only vote"),
            Message::Answered {
                answer: InquiryAnswer::Committed,
                ..
            } => self.increment("inquiry answered Commit"),
            Message::Answered {
                answer: InquiryAnswer::Aborted,
                ..
            } => self.increment("inquiry answered Abort"),
            _ => {}
        }
    }

    fn count_adoptions(&mut self, events: &[Event], history: &History) {
        for event in events {
            if let Event::Adopted {
                transaction,
                request_hash,
                ..
            } = event
            {
                match history.commits(*transaction, *request_hash) {
                    Some(true) => self.increment("adopted and committed"),
                    Some(false) => self.increment("adopted and aborted"),
                    None => {}
                }
            }
        }
    }
}
