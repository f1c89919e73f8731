//! Invariants of a decision: there is only one (R1), it is durable before anyone hears it (R2), it respects
//! every No (R4), and it is recorded even if it is only presumed (R5).

use std::collections::BTreeSet;

use unanimo_core::table::{Command, CommandResult};
use unanimo_core::{BranchInput, Decision, RequestHash, TransactionId, TransactionPhase, Vote};

use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::message::{CoordinatorReply, InquiryAnswer, Message};
use crate::node::Node;
use crate::schedule::Time;

/// R1: the first applied decision is the only one, at every replica.
#[derive(Debug, Default)]
pub(crate) struct OneDecision;

impl Invariant for OneDecision {
    const NAME: &'static str = "R1 one decision";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        let Event::Applied {
            entry,
            applied: Some(CommandResult::Decided(record)),
            ..
        } = event
        else {
            return Ok(());
        };
        let Some(Command::Decide(proposal)) = &entry.command else {
            return Ok(());
        };
        let Some(first) = history.decided.get(&proposal.transaction) else {
            return Err("this replica has a decision that was never recorded".to_owned());
        };
        let first = &first.record;
        if (&record.decision, record.request_hash) == (&first.decision, first.request_hash) {
            Ok(())
        } else {
            Err(format!("decision changed: the first was {}", first.decision))
        }
    }
}

/// R2: no message or reply contains an outcome before it is on the disks of a quorum, and all messages agree
/// on the outcome.
#[derive(Debug, Default)]
pub(crate) struct WriteAheadDecision;

impl Invariant for WriteAheadDecision {
    const NAME: &'static str = "R2 write-ahead decision";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Sent { message, .. } => check_message(history, message),
            // Checked on delivery, because a reply reaches only the generation that inquired. A generation
            // that runs from an old copy of its data is exempt: it may inquire about a branch whose
            // acknowledged outcome the copy lacks, and the cluster refuses that generation later anyway.
            Event::Delivered {
                to,
                message:
                    Message::Answered {
                        answer: CoordinatorReply::Inquired(answers),
                        ..
                    },
                ..
            } if !history.runs_from_a_copy(*to) => check_inquiry_answers(history, answers),
            _ => Ok(()),
        }
    }
}

fn check_message(history: &History, message: &Message) -> Verdict {
    match message {
        Message::Input {
            transaction,
            request_hash,
            input: input @ (BranchInput::Commit { .. } | BranchInput::Abort),
            ..
        } => {
            let commit = *input != BranchInput::Abort;
            check_outcome(history, *transaction, *request_hash, commit)
        }
        Message::Answered {
            answer: CoordinatorReply::Decided(transaction, decision, _),
            ..
        } => match history.decided.get(transaction) {
            None => Err("outcome sent before the decision was recorded".to_owned()),
            Some(decided) if decided.record.decision.is_commit() != decision.is_commit() => {
                Err("outcome contradicts the recorded decision".to_owned())
            }
            Some(_) => Ok(()),
        },
        _ => Ok(()),
    }
}

fn check_inquiry_answers(
    history: &History,
    answers: &[(TransactionId, RequestHash, InquiryAnswer)],
) -> Verdict {
    for (transaction, request_hash, answer) in answers {
        let InquiryAnswer::Decided(decision) = answer else {
            continue;
        };
        // Abort is a valid answer for a closed transaction without a record. If the member has not
        // acknowledged a decision, the transaction was aborted or never started. If it has, the inquiry is
        // late and has no effect (R7). The invariant for R3 checks that no branch of a committed transaction
        // is aborted.
        let forgotten = !history.decided.contains_key(transaction) || history.forgotten.contains(transaction);
        if forgotten && !decision.is_commit() && history.is_closed(*transaction) {
            continue;
        }
        check_outcome(history, *transaction, *request_hash, decision.is_commit())?;
    }
    Ok(())
}

fn check_outcome(history: &History, transaction: TransactionId, hash: RequestHash, commit: bool) -> Verdict {
    match history.commits(transaction, hash) {
        Some(decided) if decided == commit => Ok(()),
        Some(_) => Err("outcome contradicts the recorded decision".to_owned()),
        None => Err("outcome sent before the decision was recorded".to_owned()),
    }
}

/// R4: once the leader has received a No, that vote is final, regardless of the same member's earlier votes.
#[derive(Debug, Default)]
pub(crate) struct FinalNo {
    /// The runs, by coordinator and request, that have received a No.
    received: BTreeSet<(Node, TransactionId, RequestHash)>,
}

impl Invariant for FinalNo {
    const NAME: &'static str = "R4 No is remembered by the leader";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::VoteReached {
                node,
                transaction,
                request_hash,
                vote: Vote::No { .. },
                ..
            } => {
                self.received.insert((*node, *transaction, *request_hash));
                Ok(())
            }
            Event::TransactionMoved {
                node,
                transaction,
                request_hash,
                from,
                to,
            } => {
                let run = (*node, *transaction, *request_hash);
                let commits = matches!(
                    to,
                    TransactionPhase::Deciding {
                        proposed: Decision::Commit,
                        ..
                    }
                );
                if from.is_none() {
                    self.received.remove(&run);
                }
                if commits && self.received.contains(&run) {
                    return Err("Commit proposed after a No vote".to_owned());
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

/// R5: a missing record is not enough for an Abort. An inquiry gets Abort only if the table records the
/// abort, or the id is closed.
#[derive(Debug, Default)]
pub(crate) struct PresumedAbort;

impl Invariant for PresumedAbort {
    const NAME: &'static str = "R5 presumed abort is recorded first";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        let Event::Sent { message, .. } = event else {
            return Ok(());
        };
        let recorded = |transaction: &TransactionId| {
            if history.decided.contains_key(transaction) || history.is_closed(*transaction) {
                Ok(())
            } else {
                Err("decision sent before it was recorded".to_owned())
            }
        };
        let Message::Answered { answer, .. } = message else {
            return Ok(());
        };
        match answer {
            CoordinatorReply::Inquired(answers) => {
                answers
                    .iter()
                    .try_for_each(|(transaction, _, answer)| match answer {
                        InquiryAnswer::Decided(_) => recorded(transaction),
                        InquiryAnswer::Undecided | InquiryAnswer::Refused(_) => Ok(()),
                    })
            }
            CoordinatorReply::Decided(transaction, ..) => recorded(transaction),
            _ => Ok(()),
        }
    }
}
