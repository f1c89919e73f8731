//! Votes, their tally, and the reasons for a No that come from the protocol and not from a resource manager.

use std::collections::BTreeMap;
use std::fmt;

use crate::mutants::{self, Mutant};
use crate::{Members, ParticipantId};

/// The vote of a branch, in the reply to `Prepare`. The services of the database adapters also return one for
/// each operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Vote {
    /// Ready to commit. A branch's Yes is a promise: the Prepared record is durable, and only the decision
    /// releases it (R3).
    Yes,
    /// The branch only read, and takes no part in phase two. Its locks are released, and any changes are
    /// rolled back.
    ReadOnly,
    /// Refused, permanently (R4). Its changes are rolled back.
    No {
        /// The reason for the initiator, such as "sold out". The prefix "busy:" means that a retry as a new
        /// transaction may succeed.
        reason: String,
    },
}

impl Vote {
    /// A No with this reason.
    pub fn no(reason: impl Into<String>) -> Self {
        Self::No {
            reason: reason.into(),
        }
    }
}

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Yes => f.write_str("Yes"),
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
        reason: String,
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
            (None, _) | (Some(Vote::Yes | Vote::ReadOnly), Vote::No { .. }) => {
                self.missing -= usize::from(counted.is_none());
                self.refused += usize::from(matches!(vote, Vote::No { .. }));
                *counted = Some(vote);
                true
            }
            (Some(Vote::Yes | Vote::ReadOnly), Vote::Yes | Vote::ReadOnly) | (Some(Vote::No { .. }), _) => {
                false
            }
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
            Some(Vote::Yes | Vote::ReadOnly) | None => None,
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
        let may_have_promised = |vote: &Option<Vote>| matches!(vote, None | Some(Vote::Yes));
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

// The reasons for a No that the protocol itself gives.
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

#[cfg(test)]
mod tests {
    use super::*;

    fn participant(name: &str) -> ParticipantId {
        ParticipantId::new(name).unwrap()
    }

    fn no(reason: &str) -> Vote {
        Vote::No {
            reason: reason.to_owned(),
        }
    }

    #[test]
    fn the_verdict_follows_the_votes() {
        let refused = |who: &str| Verdict::Refused {
            participant: participant(who),
            reason: "x".to_owned(),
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
