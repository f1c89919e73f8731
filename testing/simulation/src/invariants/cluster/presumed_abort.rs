//! R5: a missing record is not enough for an Abort. An inquiry gets Abort only if the table records the
//! abort, or the id is closed.

use unanimo_core::TransactionId;

use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::message::{CoordinatorReply, InquiryAnswer, Message};
use crate::schedule::Time;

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
            CoordinatorReply::Decided(transaction, _) => recorded(transaction),
            _ => Ok(()),
        }
    }
}
