//! Why a member votes No: a [`Cause`] for programs, and a text for people.
//!
//! What happens after an abort depends only on its cause. A service's refusal is an answer, and final for the
//! idempotency key. Every other cause is an accident, after which [another attempt](crate::attempt) may run.
//!
//! A reason may also arrive as a bare text: from `Vote::no`, from a participant that sends no cause, or from
//! a stored record that has none. `Reason::from` gives such a text its cause, and no other code reads one.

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

// The texts of the protocol's own reasons. They never change, because stored records have them without a
// cause.
pub(crate) const ABORTED: &str = "the transaction is aborted";
pub(crate) const NEVER_SAW: &str = "this participant never saw its operation";
pub(crate) const TOO_LATE: &str = "the deadline passed before the participant could promise";
pub(crate) const EXPIRED: &str =
    "the deadline passed before the commit was requested, or the participant shut down";
pub(crate) const SUPERSEDED: &str = "this participant has already promised or finished the transaction";
pub(crate) const PROMISE_LOST: &str = "the participant's database no longer has the promise";
const CLOSED: &str = "the transaction is closed: its outcome may be forgotten";
pub(crate) const OTHER_WORK: &str =
    "the vote was requested without a receipt of exactly the calls that this participant holds";
pub(crate) const UNFINISHED: &str = "an operation was still running when the commit was requested";
pub(crate) const OTHER_REQUEST: &str = "the transaction id belongs to another request";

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

    /// The cause, unless the text alone implies it. Records omit an implied cause, so a record that an
    /// earlier version has written keeps its bytes when it is written again.
    #[doc(hidden)]
    pub fn explicit_cause(&self) -> Option<Cause> {
        Some(self.cause()).filter(|cause| *cause != implied_cause(self.text()))
    }
}

fn implied_cause(text: &str) -> Cause {
    match text {
        ABORTED | SUPERSEDED | CLOSED => Cause::Ended,
        NEVER_SAW | PROMISE_LOST | OTHER_WORK | UNFINISHED => Cause::WorkLost,
        TOO_LATE | EXPIRED => Cause::Deadline,
        OTHER_REQUEST => Cause::OtherRequest,
        _ if text == "busy" || text.starts_with(BUSY) => Cause::Busy,
        _ if text.starts_with("malformed operation:") => Cause::NotUnderstood,
        _ => Cause::Refused,
    }
}

/// A bare text is a refusal, unless it begins with "busy:" or is one of the library's own.
impl From<String> for Reason {
    fn from(text: String) -> Self {
        Self::new(implied_cause(&text), text)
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
        write!(f, "{:?}", self.text())?;
        self.explicit_cause()
            .map_or(Ok(()), |cause| write!(f, " ({cause})"))
    }
}

impl std::error::Error for Reason {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_text_gets_its_cause() {
        for (text, cause) in [
            ("insufficient funds", Cause::Refused),
            ("", Cause::Refused),
            ("business closed", Cause::Refused),
            ("busy", Cause::Busy),
            ("busy: too many audits", Cause::Busy),
            ("malformed operation: expected a number", Cause::NotUnderstood),
            ("this participant never saw its operation", Cause::WorkLost),
            ("the transaction is aborted", Cause::Ended),
            (
                "the transaction id belongs to another request",
                Cause::OtherRequest,
            ),
        ] {
            assert_eq!(Reason::from(text).cause(), cause, "{text}");
        }
    }

    #[test]
    fn a_given_cause_does_not_depend_on_the_text() {
        assert_eq!(Reason::failed("busy: no").cause(), Cause::Failed);
        assert_eq!(Reason::new(Cause::Refused, ABORTED).cause(), Cause::Refused);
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
