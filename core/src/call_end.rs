//! Classifies a client's call that ends without an answer as definite or indefinite (R13).

use crate::mutants::{self, Mutant};

/// The earlier call, from any process, that may have started the same transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierCall {
    /// None: this is the first call with a new id.
    None,
    /// This is the first commit call, but the application has already used the id in calls that joined
    /// participants.
    Join,
    /// The id is new, but an earlier call may have used the same idempotency key.
    SameKey,
    /// A call with the same id.
    SameId,
}

/// How far the attempts of a call have got. Of several attempts, the greatest value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// The request was never written, for example because there was no connection.
    Unsent,
    /// The request was written, and refused. A proxy may have sent it several times, and the client sees only
    /// the reply to the last copy. Every copy gets a permanent refusal, but a temporary one proves nothing
    /// about the others.
    Refused,
    /// The request was written, and may have started the transaction.
    Unanswered,
}

/// The refusal that ended a call. A call that timed out after temporary errors has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastRefusal {
    /// A retry gets the same refusal.
    Permanent,
    /// The id is older than the retention window.
    Expired,
}

/// What a client may conclude from a call that ends without an outcome (R13).
///
/// The client retries until it has the decision, is refused permanently, or runs out of time. In the last two
/// cases its error must say whether the transaction may have taken effect. Silence never proves an abort. Nor
/// does a temporary refusal, because a proxy may have delivered another copy of the request. So an error is
/// *definite* only if no attempt can have started the transaction. That depends on how far the attempts got
/// ([`Reach`]), on the [`LastRefusal`], and on whether there may have been an [`EarlierCall`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEnd {
    /// The call was refused, and has started nothing.
    Refused,
    /// Neither an attempt of this call nor an earlier call has started the transaction.
    NotStarted,
    /// The id is closed and cannot be used again. An earlier call or attempt may have committed the
    /// transaction.
    Expired,
    /// The transaction may have committed, or may still commit.
    Unknown,
    /// The transaction is aborted. A missing answer never proves an abort: only the planted bug M21 returns
    /// this variant.
    Aborted,
}

impl CallEnd {
    /// The conclusion if the call ends now.
    pub fn of(earlier: EarlierCall, reach: Reach, refusal: Option<LastRefusal>) -> Self {
        use EarlierCall::{Join, None as First, SameKey};
        match (refusal, reach, earlier) {
            // The id is new, so no earlier call can have used it. It looks expired only because a clock is
            // wrong.
            (Some(LastRefusal::Expired), Reach::Unsent | Reach::Refused, First | SameKey) => Self::Refused,
            (Some(LastRefusal::Expired), _, _) => Self::Expired,
            (Some(LastRefusal::Permanent), Reach::Unsent | Reach::Refused, _) => Self::Refused,
            (Some(LastRefusal::Permanent), Reach::Unanswered, _) => Self::Unknown,
            (None, Reach::Unanswered, _) if mutants::is_on(Mutant::M21) => Self::Aborted,
            (None, Reach::Unsent, First | Join) => Self::NotStarted,
            (None, _, _) => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_call_that_started_nothing_ends_definitely() {
        use CallEnd::{Expired, NotStarted, Refused, Unknown};
        use EarlierCall::{Join, None as First, SameId, SameKey};
        let (permanent, expired) = (Some(LastRefusal::Permanent), Some(LastRefusal::Expired));
        for (reach, refusal, ends) in [
            (Reach::Unsent, None, [NotStarted, NotStarted, Unknown, Unknown]),
            (Reach::Refused, None, [Unknown; 4]),
            (Reach::Refused, permanent, [Refused; 4]),
            (Reach::Refused, expired, [Refused, Expired, Refused, Expired]),
            (Reach::Unanswered, None, [Unknown; 4]),
            (Reach::Unanswered, permanent, [Unknown; 4]),
            (Reach::Unanswered, expired, [Expired; 4]),
        ] {
            let found = [First, Join, SameKey, SameId].map(|earlier| CallEnd::of(earlier, reach, refusal));
            assert_eq!(found, ends, "{reach:?}, {refusal:?}");
        }
    }
}
