//! Classifies a client's call that ends without an answer as definite or indefinite (R13).

use crate::mutants::{self, Mutant};

/// The earlier call, from any process, that may have started the same transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierCall {
    /// None: this is the first call with a new id.
    None,
    /// This is the first commit call, but the application has already used the id in calls that joined participants.
    Join,
    /// The id is new, but an earlier call may have used the same idempotency key.
    SameKey,
    /// A call with the same id.
    SameId,
}

/// The refusal that ended a call. A call that timed out after transient errors has none. A refused attempt has started nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastRefusal {
    /// A retry gets the same refusal.
    Permanent,
    /// The id is older than the retention window.
    Expired,
    /// The id's timestamp was still too far ahead of the cluster's clocks when the call timed out.
    Premature,
}

/// The conclusion from a call without an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEnd {
    /// The call was refused, and has started nothing.
    Refused,
    /// Neither an attempt of this call nor an earlier call has started the transaction.
    NotStarted,
    /// The id is closed and cannot be used again. An earlier call or attempt may have committed the transaction.
    Expired,
    /// The transaction may have committed, or may still commit.
    Unknown,
    /// The transaction is aborted. A missing answer never proves an abort: only the planted bug M21 returns this variant. The bug is
    /// planted here so that the client and the simulator share it.
    Aborted,
}

impl CallEnd {
    /// The conclusion if the call ends now. `may_have_started` is true if any of its attempts may have started the transaction.
    pub fn of(earlier: EarlierCall, may_have_started: bool, refusal: Option<LastRefusal>) -> Self {
        match refusal {
            // The id is new, so no earlier call can have used it. It looks expired only because a clock is wrong.
            Some(LastRefusal::Expired)
                if !may_have_started && matches!(earlier, EarlierCall::None | EarlierCall::SameKey) =>
            {
                Self::Refused
            }
            Some(LastRefusal::Expired) => Self::Expired,
            Some(LastRefusal::Permanent) if !may_have_started => Self::Refused,
            Some(LastRefusal::Permanent) => Self::Unknown,
            _ if mutants::is_on(Mutant::M21) && may_have_started => Self::Aborted,
            Some(LastRefusal::Premature) if !may_have_started && earlier != EarlierCall::SameId => {
                Self::Refused
            }
            None if !may_have_started && matches!(earlier, EarlierCall::None | EarlierCall::Join) => {
                Self::NotStarted
            }
            Some(LastRefusal::Premature) | None => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_call_that_started_nothing_ends_definitely() {
        use EarlierCall::{Join, None as First, SameId, SameKey};
        use LastRefusal::{Expired, Permanent, Premature};
        let started_nothing = [
            (Some(Permanent), [CallEnd::Refused; 4]),
            (
                Some(Premature),
                [
                    CallEnd::Refused,
                    CallEnd::Refused,
                    CallEnd::Refused,
                    CallEnd::Unknown,
                ],
            ),
            (
                Some(Expired),
                [
                    CallEnd::Refused,
                    CallEnd::Expired,
                    CallEnd::Refused,
                    CallEnd::Expired,
                ],
            ),
            (
                None,
                [
                    CallEnd::NotStarted,
                    CallEnd::NotStarted,
                    CallEnd::Unknown,
                    CallEnd::Unknown,
                ],
            ),
        ];
        for (refusal, ends) in started_nothing {
            for (earlier, end) in [First, Join, SameKey, SameId].into_iter().zip(ends) {
                assert_eq!(
                    CallEnd::of(earlier, false, refusal),
                    end,
                    "{earlier:?}, {refusal:?}"
                );
                let may_have_started = match refusal {
                    Some(Expired) => CallEnd::Expired,
                    _ => CallEnd::Unknown,
                };
                assert_eq!(
                    CallEnd::of(earlier, true, refusal),
                    may_have_started,
                    "{earlier:?}, {refusal:?}"
                );
            }
        }
    }
}
