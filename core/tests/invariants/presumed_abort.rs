//! R5: a missing record never justifies an answer. An inquiry gets Abort only if the table has a decision for
//! the transaction.

use super::{History, Invariant};
use crate::world::{Event, InquiryAnswer, Message};

pub(super) struct PresumedAbort;

impl Invariant for PresumedAbort {
    fn name(&self) -> &'static str {
        "R5 presumed abort is recorded first"
    }

    fn observe(&mut self, history: &History, event: &Event) -> Result<(), String> {
        let Event::Sent(envelope) = event else {
            return Ok(());
        };
        let Message::Answered {
            answer: InquiryAnswer::Aborted,
            ..
        } = &envelope.message
        else {
            return Ok(());
        };
        if history.decided.contains_key(&envelope.transaction) {
            Ok(())
        } else {
            Err("the inquiry is answered Abort without a record".to_owned())
        }
    }
}
