//! R2: no message or reply contains an outcome before it is on the disks of a quorum, and all messages agree
//! on the outcome.

use unanimo_core::{BranchInput, RequestHash, TransactionId};

use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::message::{CoordinatorReply, InquiryAnswer, Message};
use crate::schedule::Time;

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
            answer: CoordinatorReply::Decided(transaction, decision),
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
