//! Form 3 of a report in `unanimo-branch`, which is about a call and not about a branch.
//!
//! ```text
//! 3;shop;019aa5e2-…;seats;busy;refused;4.1;the%20row%20is%20locked;;5be2c7a1900d4f62
//! version;cluster;transaction;participant;cause;state;call;text;value;tag
//! ```
//!
//! It says why a call went wrong, and lets a service that is no participant answer at all. It shares the
//! header with the reports on branches, so that a caller that passes those on cannot lose it.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use unanimo_core::{CallNumber, Cause, ClusterId, Output, ParticipantId, Reason, TransactionId, in_one_line};

use crate::context::{open, seal};
use crate::{BRANCH_KEY, BadContext, BranchState, Doom};

const VERSION: &str = "3";
/// The bytes that a text or value must not contain literally, besides those outside of ASCII.
const RESERVED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%').add(b',').add(b';');
/// A longer text is cut. The whole one is in the body of the reply.
const MAX_TEXT_BYTES: usize = 384;
/// A larger refusal is only in the body of the reply.
const MAX_REFUSAL_BYTES: usize = 512;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CallSummary {
    pub(crate) cluster: ClusterId,
    pub(crate) transaction: TransactionId,
    pub(crate) call: CallNumber,
    pub(crate) finding: Finding,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The call has left nothing behind.
    Nothing,
    /// Something has failed without an effect on the transaction.
    Setback(Reason),
    /// The transaction can only be aborted. The participant is the one that has refused an operation.
    Doom(Option<ParticipantId>, Reason),
}

impl CallSummary {
    pub(crate) fn is_form_of(report: &str) -> bool {
        report.split(';').next() == Some(VERSION)
    }

    /// The call that a doom in the handler of `call` is about, and the finding there.
    pub(crate) fn describe(call: &CallNumber, doom: &Doom) -> (CallNumber, Finding) {
        let fits = |value: &Output| value.as_bytes().len() <= MAX_REFUSAL_BYTES;
        let (call, participant, reason) = match doom {
            Doom::Refused { participant, reason } if reason.value().is_none_or(fits) => {
                (call, Some(participant.clone()), reason.clone())
            }
            // Without its value the refusal must not become the answer under a key.
            Doom::Refused { participant, reason } => {
                let text = format!(
                    "the refusal of {participant} has more than {MAX_REFUSAL_BYTES} bytes, so only the body of its \
                     reply has it: {reason}"
                );
                (call, None, Reason::new(reason.cause(), text))
            }
            Doom::InCall { call, reason } if reason.value().is_some_and(fits) => (call, None, reason.clone()),
            Doom::InCall { call, reason } => (call, None, Reason::new(reason.cause(), reason.text())),
            other => (call, None, Reason::new(other.cause(), other.to_string())),
        };
        (call.clone(), Finding::Doom(participant, reason))
    }

    pub(crate) fn to_wire(&self) -> String {
        let (state, participant, reason) = match &self.finding {
            Finding::Nothing => (BranchState::Untouched, None, None),
            Finding::Setback(reason) => (BranchState::Untouched, None, Some(reason)),
            Finding::Doom(participant, reason) => (BranchState::Refused, participant.as_ref(), Some(reason)),
        };
        let text = shortened(reason.map_or("", Reason::text));
        let value = reason.and_then(Reason::value);
        let fields = [
            self.cluster.as_str(),
            &self.transaction.to_string(),
            participant.map_or("", ParticipantId::as_str),
            reason.map_or("", |reason| reason.cause().name()),
            state.as_str(),
            &self.call.to_string(),
            &percent_encode(text.as_bytes(), RESERVED).to_string(),
            &percent_encode(value.map_or(&[][..], Output::as_bytes), RESERVED).to_string(),
        ];
        seal(BRANCH_KEY, VERSION, &fields)
    }

    /// `implied` is the cause of a doom that names none, from the status of the reply to its call.
    pub(crate) fn from_wire(
        report: &str,
        implied: impl Fn(&CallNumber) -> Option<Cause>,
    ) -> Result<Self, BadContext> {
        let key = BRANCH_KEY;
        let malformed = |field| BadContext::Malformed { key, field };
        let [cluster, transaction, participant, cause, state, call, text, value] =
            open(key, VERSION, report)?;
        let participant = (!participant.is_empty()).then(|| participant.parse()).transpose();
        let participant = participant.map_err(|_| malformed("participant"))?;
        let call = call.parse().map_err(|_| malformed("call"))?;
        let text = in_one_line(&percent_decode_str(text).decode_utf8_lossy());
        let value: Vec<u8> = percent_decode_str(value).collect();
        let reason = match Cause::ALL.into_iter().find(|known| known.name() == cause) {
            Some(Cause::Refused) if !value.is_empty() => Reason::refused_with(text, Output::new(value)),
            None if cause.is_empty() => Reason::new(implied(&call).unwrap_or(Cause::Failed), text),
            // An unknown cause is neither retried nor final.
            known => Reason::new(known.unwrap_or(Cause::Failed), text),
        };
        let finding = match BranchState::parse(state) {
            Some(BranchState::Untouched) if cause.is_empty() => Finding::Nothing,
            Some(BranchState::Untouched) => Finding::Setback(reason),
            Some(BranchState::Refused) => Finding::Doom(participant, reason),
            Some(BranchState::Joined) | None => return Err(malformed("state")),
        };
        Ok(Self {
            cluster: cluster.parse().map_err(|_| malformed("cluster"))?,
            transaction: transaction.parse().map_err(|_| malformed("transaction"))?,
            call,
            finding,
        })
    }
}

fn shortened(text: &str) -> Cow<'_, str> {
    if text.len() <= MAX_TEXT_BYTES {
        return text.into();
    }
    let end = (0..=MAX_TEXT_BYTES - '…'.len_utf8()).rfind(|end| text.is_char_boundary(*end));
    format!("{}…", &text[..end.unwrap_or_default()]).into()
}
