//! Why a member votes No: a [`Cause`] for programs, and a text for people.
//!
//! What happens after an abort depends only on its cause. A service's refusal is an answer, and final for the
//! idempotency key. Every other cause is an accident, after which [another attempt](crate::attempt) may run.
//!
//! Every reason gets its cause where it is made. Two readers derive it from a text instead: `Reason::from`,
//! for a service's short form "busy: …", and `Reason::of_record`, for data that was stored without causes.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::{Output, abbreviate};

/// Why a transaction was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Cause {
    /// The service has understood the operation, and its rules forbid it: the funds are insufficient.
    Refused,
    /// The service cannot do it right now: a lock is taken, a pool is exhausted, its database is away.
    Busy,
    /// The service has a defect: a statement is wrong, a function panicked, a result is too large.
    Failed,
    /// No process of the service knows the operation's name, or all of its fields, or can parse it.
    NotUnderstood,
    /// The deadline passed before every member had promised.
    Deadline,
    /// A member does not hold the work that it should vote on, because a process or a message was lost.
    WorkLost,
    /// A member had already ended its branch, or closed the transaction's id.
    Ended,
    /// The transaction's id belongs to another request.
    OtherRequest,
    /// The initiator or an operator requested the abort.
    Requested,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 9] = [
        Self::Refused,
        Self::Busy,
        Self::Failed,
        Self::NotUnderstood,
        Self::Deadline,
        Self::WorkLost,
        Self::Ended,
        Self::OtherRequest,
        Self::Requested,
    ];

    /// Whether the cause may pass by itself, so that it is worth trying again at once.
    pub fn may_pass(self) -> bool {
        match self {
            Self::Busy | Self::Deadline | Self::WorkLost | Self::Ended => true,
            Self::Refused | Self::Failed | Self::NotUnderstood | Self::OtherRequest | Self::Requested => {
                false
            }
        }
    }

    /// The name in JSON, logs and metrics, such as `not_understood`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Busy => "busy",
            Self::Failed => "failed",
            Self::NotUnderstood => "not_understood",
            Self::Deadline => "deadline",
            Self::WorkLost => "work_lost",
            Self::Ended => "ended",
            Self::OtherRequest => "other_request",
            Self::Requested => "requested",
        }
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The reason for a No. It displays as its text, and dereferences to it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reason(Arc<Parts>);

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Parts {
    cause: Cause,
    text: String,
    value: Option<Output>,
}

/// A bare text with this prefix has the cause [`Cause::Busy`].
const BUSY: &str = "busy:";

/// A reason that the protocol itself gives.
#[derive(Clone, Copy)]
pub(crate) struct ProtocolReason(Cause, &'static str);

pub(crate) const ABORTED: ProtocolReason = ProtocolReason(Cause::Ended, "the transaction is aborted");
pub(crate) const NEVER_SAW: ProtocolReason =
    ProtocolReason(Cause::WorkLost, "this participant never saw its operation");
pub(crate) const TOO_LATE: ProtocolReason = ProtocolReason(
    Cause::Deadline,
    "the deadline passed before the participant could promise",
);
pub(crate) const EXPIRED: ProtocolReason = ProtocolReason(
    Cause::Deadline,
    "the deadline passed before the commit was requested, or the participant shut down",
);
pub(crate) const SUPERSEDED: ProtocolReason = ProtocolReason(
    Cause::Ended,
    "this participant has already promised or finished the transaction",
);
pub(crate) const PROMISE_LOST: ProtocolReason = ProtocolReason(
    Cause::WorkLost,
    "the participant's database no longer has the promise",
);
const CLOSED: ProtocolReason = ProtocolReason(
    Cause::Ended,
    "the transaction is closed: its outcome may be forgotten",
);
pub(crate) const OTHER_WORK: ProtocolReason = ProtocolReason(
    Cause::WorkLost,
    "the vote was requested without a receipt of exactly the calls that this participant holds",
);
pub(crate) const UNFINISHED: ProtocolReason = ProtocolReason(
    Cause::WorkLost,
    "an operation was still running when the commit was requested",
);
pub(crate) const OTHER_REQUEST: ProtocolReason = ProtocolReason(
    Cause::OtherRequest,
    "the transaction id belongs to another request",
);

/// Stored records may have these texts without a cause, so the texts never change.
const STORED_WITHOUT_CAUSE: [ProtocolReason; 10] = [
    ABORTED,
    NEVER_SAW,
    TOO_LATE,
    EXPIRED,
    SUPERSEDED,
    PROMISE_LOST,
    CLOSED,
    OTHER_WORK,
    UNFINISHED,
    OTHER_REQUEST,
];

impl Reason {
    /// Longer texts are cut, in characters.
    const MAX_TEXT: usize = 1024;

    /// A reason with this cause. A text of more than 1,024 characters is cut.
    pub fn new(cause: Cause, text: impl Into<String>) -> Self {
        Self::of(cause, text.into(), None)
    }

    /// The service refuses the operation. The initiator gets `value`, and people read `text`. A value over
    /// the [limit](Output::MAX_BYTES) makes it a [failure](Cause::Failed).
    pub fn refused_with(text: impl Into<String>, value: Output) -> Self {
        match Output::check_size(value.as_bytes().len()) {
            Ok(()) => Self::of(Cause::Refused, text.into(), Some(value)),
            Err(too_large) => too_large,
        }
    }

    /// The service refuses the operation, and tells the initiator why in a type that both know. People read
    /// the value's JSON.
    pub fn refuse(value: impl serde::Serialize) -> Self {
        match Output::json(value) {
            Ok(value) => Self::refused_with(String::from_utf8_lossy(value.as_bytes()), value.clone()),
            Err(unwritable) => unwritable,
        }
    }

    /// The service is [busy](Cause::Busy). The text is shown after "busy:".
    pub fn busy(text: impl fmt::Display) -> Self {
        Self::new(Cause::Busy, format!("{BUSY} {text}"))
    }

    /// The service has [failed](Cause::Failed).
    pub fn failed(text: impl Into<String>) -> Self {
        Self::new(Cause::Failed, text)
    }

    /// The service does [not understand](Cause::NotUnderstood) the operation.
    pub fn not_understood(text: impl Into<String>) -> Self {
        Self::new(Cause::NotUnderstood, text)
    }

    /// A shared journal has closed the transaction's id (R7).
    #[doc(hidden)]
    pub fn closed() -> Self {
        CLOSED.into()
    }

    fn of(cause: Cause, text: String, value: Option<Output>) -> Self {
        let text = match text.len() <= Self::MAX_TEXT {
            true => text,
            false => abbreviate(&text, Self::MAX_TEXT),
        };
        Self(Arc::new(Parts { cause, text, value }))
    }

    /// The cause, on which programs act.
    pub fn cause(&self) -> Cause {
        self.0.cause
    }

    /// The text, which is for people.
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// The value of a typed refusal.
    pub fn value(&self) -> Option<&Output> {
        self.0.value.as_ref()
    }

    /// The same cause and value with another text, such as a shorter one.
    #[must_use]
    pub fn with_text(&self, text: impl Into<String>) -> Self {
        Self::of(self.cause(), text.into(), self.0.value.clone())
    }

    /// The reason in a record that has a text and no cause.
    #[doc(hidden)]
    pub fn of_record(text: String) -> Self {
        match STORED_WITHOUT_CAUSE.into_iter().find(|known| known.1 == text) {
            Some(known) => known.into(),
            None if text.starts_with("malformed operation:") => Self::not_understood(text),
            None => text.into(),
        }
    }
}

impl From<ProtocolReason> for Reason {
    fn from(ProtocolReason(cause, text): ProtocolReason) -> Self {
        Self::new(cause, text)
    }
}

/// A bare text is a refusal, unless it begins with "busy:".
impl From<String> for Reason {
    fn from(text: String) -> Self {
        let is_busy = text == "busy" || text.starts_with(BUSY);
        Self::new(if is_busy { Cause::Busy } else { Cause::Refused }, text)
    }
}

impl From<&str> for Reason {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl Deref for Reason {
    type Target = str;

    fn deref(&self) -> &str {
        self.text()
    }
}

/// Serialises as its text.
impl serde::Serialize for Reason {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.text())
    }
}

/// Compares the text.
impl PartialEq<str> for Reason {
    fn eq(&self, text: &str) -> bool {
        self.text() == text
    }
}

impl PartialEq<&str> for Reason {
    fn eq(&self, text: &&str) -> bool {
        self.text() == *text
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

impl fmt::Debug for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} ({})", self.text(), self.cause())
    }
}

impl std::error::Error for Reason {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_text_of_a_record_implies_a_cause_other_than_refused_or_busy() {
        use Cause::{Busy, Ended, NotUnderstood, OtherRequest, Refused, WorkLost};
        for (text, of_service, of_record) in [
            ("insufficient funds", Refused, Refused),
            ("", Refused, Refused),
            ("business closed", Refused, Refused),
            ("busy", Busy, Busy),
            ("busy: too many audits", Busy, Busy),
            ("malformed operation: expected a number", Refused, NotUnderstood),
            ("this participant never saw its operation", Refused, WorkLost),
            ("the transaction is aborted", Refused, Ended),
            (
                "the transaction id belongs to another request",
                Refused,
                OtherRequest,
            ),
        ] {
            assert_eq!(Reason::from(text).cause(), of_service, "{text}");
            assert_eq!(Reason::of_record(text.to_owned()).cause(), of_record, "{text}");
        }
    }

    #[test]
    fn a_given_cause_does_not_depend_on_the_text() {
        assert_eq!(Reason::failed("busy: no").cause(), Cause::Failed);
        assert_eq!(Reason::new(Cause::Refused, "busy: no").cause(), Cause::Refused);
        assert_eq!(Reason::busy("a lock").with_text("cut").cause(), Cause::Busy);
    }

    #[test]
    fn a_typed_refusal_keeps_its_whole_value_up_to_the_limit() {
        let of_size = |bytes: usize| Reason::refuse("x".repeat(bytes - 2));
        let largest = of_size(Output::MAX_BYTES);
        assert_eq!(largest.cause(), Cause::Refused);
        assert_eq!(largest.value().unwrap().as_bytes().len(), Output::MAX_BYTES);
        assert_eq!(largest.chars().count(), Reason::MAX_TEXT + 1);
        let larger = of_size(Output::MAX_BYTES + 1);
        assert_eq!((larger.cause(), larger.value()), (Cause::Failed, None));
        assert!(larger.contains("16385 bytes"), "{larger}");
    }
}
