//! R2: no message or reply contains an outcome before the table has it, and all messages agree on the
//! outcome.

use unanimo_core::{RequestHash, TransactionId};

use super::{History, Invariant};
use crate::world::{Event, InquiryAnswer, Message};

pub(super) struct WriteAheadDecision;

impl Invariant for WriteAheadDecision {
    fn name(&self) -> &'static str {
        "R2 write-ahead decision"
    }

    fn observe(&mut self, history: &History, event: &Event) -> Result<(), String> {
        let Some((transaction, request_hash, commit)) = reported_outcome(event) else {
            return Ok(());
        };
        match history.commits(transaction, request_hash) {
            Some(decided) if decided == commit => Ok(()),
            Some(_) => Err("outcome contradicts the recorded decision".to_owned()),
            None => Err("outcome sent before the decision was recorded".to_owned()),
        }
    }
}

/// The outcome that this event reports, if any: the transaction, the request hash, and whether the outcome is
/// Commit.
fn reported_outcome(event: &Event) -> Option<(TransactionId, RequestHash, bool)> {
    match event {
        Event::Sent(envelope) => {
            let (request_hash, commit) = match &envelope.message {
                Message::Commit { request_hash } => (request_hash, true),
                Message::Abort { request_hash } => (request_hash, false),
                Message::Answered { request_hash, answer } => match answer {
                    InquiryAnswer::Committed => (request_hash, true),
                    InquiryAnswer::Aborted => (request_hash, false),
                    InquiryAnswer::Undecided => return None,
                },
                Message::Prepare { .. }
                | Message::Inquire { .. }
                | Message::Voted { .. }
                | Message::Acknowledged { .. } => {
                    return None;
                }
            };
            Some((envelope.transaction, *request_hash, commit))
        }
        Event::OutcomeReported {
            transaction,
            request_hash,
            decision,
            ..
        } => Some((*transaction, *request_hash, decision.is_commit())),
        // A request mismatch implies that this request never commits.
        Event::MismatchReported {
            transaction,
            request_hash,
            ..
        } => Some((*transaction, *request_hash, false)),
        _ => None,
    }
}
