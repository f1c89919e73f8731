//! Votes, and their tally.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::mutants::{self, Mutant};
use crate::{Members, Output, ParticipantId, Reason, Results};

/// The vote of a branch, in the reply to `Prepare`. The services of the database adapters also return one for
/// each operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Vote {
    /// Ready to commit. A branch's Yes is a promise: the Prepared record is durable, and only the decision
    /// releases it (R3).
    Yes,
    /// A Yes with a result for the initiator. The result is part of the promise, so the branch promises even
    /// if it only read.
    YesWith(Output),
    /// The branch only read, and takes no part in phase two. Its locks are released, and any changes are
    /// rolled back.
    ReadOnly,
    /// The branch is aborted, permanently (R4). Its changes are rolled back.
    No {
        /// The reason for the initiator.
        reason: Reason,
    },
}

impl Vote {
    /// A Yes with a result, which the initiator gets as JSON if the transaction commits. A result over the
    /// [limit](Output::MAX_BYTES) makes it a No.
    pub fn yes(result: impl Serialize) -> Self {
        Output::json(result).map_or_else(Self::from, Self::YesWith)
    }

    /// Refuses the operation, and tells the initiator why in a type that both know. The refusal is final for
    /// the transaction's idempotency key.
    pub fn refuse(refusal: impl Serialize) -> Self {
        Reason::refuse(refusal).into()
    }

    /// Refuses the operation with a text, such as "sold out". A text that begins with "busy:" is short for
    /// [`busy`](Self::busy).
    pub fn no(text: impl Into<String>) -> Self {
        Reason::from(text.into()).into()
    }

    /// A No because the service cannot do it right now. The initiator tries again.
    pub fn busy(text: impl fmt::Display) -> Self {
        Reason::busy(text).into()
    }

    /// A Yes, with this result if there is one.
    #[doc(hidden)]
    pub fn promising(result: Option<Output>) -> Self {
        result.map_or(Self::Yes, Self::YesWith)
    }

    /// Whether this is a Yes, with or without a result.
    pub fn is_yes(&self) -> bool {
        matches!(self, Self::Yes | Self::YesWith(_))
    }

    /// The result of a Yes.
    pub fn result(&self) -> Option<&Output> {
        match self {
            Self::YesWith(result) => Some(result),
            Self::Yes | Self::ReadOnly | Self::No { .. } => None,
        }
    }
}

impl From<Reason> for Vote {
    fn from(reason: Reason) -> Self {
        Self::No { reason }
    }
}

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Yes => f.write_str("Yes"),
            Self::YesWith(result) => write!(f, "Yes({result:?})"),
            Self::ReadOnly => f.write_str("ReadOnly"),
            Self::No { reason } => write!(f, "No({reason})"),
        }
    }
}

/// The result of the votes so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A vote is missing, and no member has voted No.
    Pending,
    /// All members voted Yes or ReadOnly.
    Unanimous,
    /// A member voted No, which is final.
    Refused {
        /// The first such member by name.
        participant: ParticipantId,
        /// The reason that the member gave with its No.
        reason: Reason,
    },
}

/// The votes of the members of one transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Tally {
    members: Members,
    votes: BTreeMap<ParticipantId, Option<Vote>>,
    /// Counts of missing votes and of No votes, so that counting a vote needs no scan.
    missing: usize,
    refused: usize,
}

impl Tally {
    /// A tally without votes.
    pub fn new(members: &Members) -> Self {
        assert!(!members.is_empty(), "a transaction has at least one member");
        Self {
            members: members.clone(),
            votes: members.iter().map(|member| (member.clone(), None)).collect(),
            missing: members.len(),
            refused: 0,
        }
    }

    /// Counts a vote, and returns whether the tally changed. A No overrides a Yes of the same member,
    /// regardless of their order. A Yes is a promise, so a later ReadOnly does not replace it.
    pub fn count(&mut self, participant: &ParticipantId, vote: Vote) -> bool {
        let Some(counted) = self.votes.get_mut(participant) else {
            return false;
        };
        if mutants::is_on(Mutant::M23) && counted.is_some() {
            return false;
        }
        match (&*counted, &vote) {
            (None, _) | (Some(Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly), Vote::No { .. }) => {
                self.missing -= usize::from(counted.is_none());
                self.refused += usize::from(matches!(vote, Vote::No { .. }));
                *counted = Some(vote);
                true
            }
            (
                Some(Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly),
                Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly,
            )
            | (Some(Vote::No { .. }), _) => false,
        }
    }

    /// Removes the votes of these members, because they voted in an earlier generation and may have lost
    /// their promises (R11).
    pub fn withdraw(&mut self, participants: &Members) {
        for (member, vote) in &mut self.votes {
            if participants.contains(member) {
                self.missing += usize::from(vote.is_some());
                self.refused -= usize::from(matches!(vote, Some(Vote::No { .. })));
                *vote = None;
            }
        }
    }

    /// The result of the votes so far.
    pub fn verdict(&self) -> Verdict {
        let refusal = |(participant, vote): (&ParticipantId, &Option<Vote>)| match vote {
            Some(Vote::No { reason }) => Some(Verdict::Refused {
                participant: participant.clone(),
                reason: reason.clone(),
            }),
            Some(Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly) | None => None,
        };
        match (self.refused, self.missing) {
            (0, 0) => Verdict::Unanimous,
            (0, _) => Verdict::Pending,
            _ => match self.votes.iter().find_map(refusal) {
                Some(refused) => refused,
                None => unreachable!("tally has no reason for its No vote: {self:?}"),
            },
        }
    }

    /// Every member, sorted by name, with its vote if it has one.
    pub fn votes(&self) -> impl Iterator<Item = (&ParticipantId, Option<&Vote>)> {
        self.votes.iter().map(|(member, vote)| (member, vote.as_ref()))
    }

    /// The results in the votes.
    ///
    /// # Errors
    ///
    /// Together they exceed the limit (R14). Returns the member with the largest one, and the reason to abort.
    pub(crate) fn results(&self) -> Result<Results, (ParticipantId, Reason)> {
        let given = || {
            self.votes()
                .filter_map(|(member, vote)| Some((member, vote?.result()?)))
        };
        let bytes = |(_, result): &(&ParticipantId, &Output)| result.as_bytes().len();
        match (
            Output::check_size(given().map(|one| bytes(&one)).sum()),
            given().max_by_key(bytes),
        ) {
            (Err(reason), Some((largest, _))) => Err((largest.clone(), reason)),
            _ => Ok(given()
                .map(|(member, result)| (member.clone(), result.clone()))
                .collect()),
        }
    }

    /// Whether any member has yet to vote.
    pub fn is_incomplete(&self) -> bool {
        self.missing > 0
    }

    /// The members that have not voted.
    pub fn missing(&self) -> Members {
        self.votes
            .iter()
            .filter(|(_, vote)| vote.is_none())
            .map(|(member, _)| member.clone())
            .collect()
    }

    /// The members that must get the decision, because they may have promised: all except those that voted No
    /// or ReadOnly. A member without a vote may have promised, too.
    pub(crate) fn decision_recipients(&self) -> Members {
        let may_have_promised = |vote: &Option<Vote>| vote.as_ref().is_none_or(Vote::is_yes);
        if self.votes.values().all(may_have_promised) {
            // Returns the shared list, which has a fast path for comparisons by pointer.
            return self.members.clone();
        }
        self.votes
            .iter()
            .filter(|(_, vote)| may_have_promised(vote))
            .map(|(member, _)| member.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn participant(name: &str) -> ParticipantId {
        ParticipantId::new(name).unwrap()
    }

    fn no(reason: &str) -> Vote {
        Vote::No {
            reason: reason.into(),
        }
    }

    #[test]
    fn the_verdict_follows_the_votes() {
        let refused = |who: &str| Verdict::Refused {
            participant: participant(who),
            reason: "x".into(),
        };
        let cases: Vec<(Vec<(&str, Vote)>, Verdict)> = vec![
            (vec![], Verdict::Pending),
            (vec![("a", Vote::Yes)], Verdict::Pending),
            (vec![("a", Vote::Yes), ("b", Vote::Yes)], Verdict::Unanimous),
            (vec![("a", Vote::ReadOnly), ("b", Vote::Yes)], Verdict::Unanimous),
            (vec![("b", no("x"))], refused("b")),
            (vec![("a", Vote::Yes), ("b", no("x"))], refused("b")),
            // A No is final, regardless of the same member's other votes.
            (
                vec![("b", no("x")), ("b", Vote::Yes), ("a", Vote::Yes)],
                refused("b"),
            ),
            (
                vec![("b", Vote::Yes), ("b", no("x")), ("a", Vote::Yes)],
                refused("b"),
            ),
            // Votes of other participants do not count.
            (
                vec![("c", no("x")), ("a", Vote::Yes), ("b", Vote::Yes)],
                Verdict::Unanimous,
            ),
            // A duplicate vote counts once.
            (vec![("a", Vote::Yes), ("a", Vote::Yes)], Verdict::Pending),
        ];
        for (votes, verdict) in cases {
            let mut tally = Tally::new(&[participant("a"), participant("b")].into());
            for (who, vote) in &votes {
                tally.count(&participant(who), vote.clone());
            }
            assert_eq!(tally.verdict(), verdict, "{votes:?}");
        }
    }
}
