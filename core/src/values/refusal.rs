//! Reasons for a No that come from the protocol and not from a resource manager.

pub(crate) const ABORTED: &str = "the transaction is aborted";
pub(crate) const NEVER_SAW: &str = "this participant never saw its operation";
pub(crate) const TOO_LATE: &str = "the deadline passed before the participant could promise";
pub(crate) const EXPIRED: &str =
    "the deadline passed before the commit was requested, or the participant shut down";
pub(crate) const SUPERSEDED: &str = "this participant has already promised or finished the transaction";
pub(crate) const PROMISE_LOST: &str = "the participant's database no longer has the promise";
/// Why a shared journal refuses to promise a closed transaction.
pub const CLOSED: &str = "the transaction is closed: its outcome may be forgotten";
pub(crate) const OTHER_WORK: &str =
    "the vote was requested without a receipt of exactly the calls that this participant holds";
/// Part of the protocol: a cluster that replaces a lost one recognises this text.
pub(crate) const OTHER_REQUEST: &str = "the transaction id belongs to another request";

/// Whether a No with this reason is transient, so that the same operation may succeed later.
pub(crate) fn is_transient(reason: &str) -> bool {
    [ABORTED, NEVER_SAW, TOO_LATE, EXPIRED, OTHER_WORK, PROMISE_LOST].contains(&reason)
}
