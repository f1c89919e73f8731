//! Counting votes in any order, with duplicates.

#![allow(clippy::unwrap_used)]

mod selected_mutant;

use proptest::collection::vec;
use proptest::prelude::*;
use unanimo_core::{Members, ParticipantId, Tally, Verdict, Vote};

const MEMBERS: usize = 3;

fn member(number: usize) -> ParticipantId {
    ParticipantId::new(&format!("p{number}")).unwrap()
}

fn votes() -> impl Strategy<Value = Vec<(usize, Vote)>> {
    let reason = || "no".to_owned();
    let vote = prop_oneof![
        6 => Just(Vote::Yes),
        2 => Just(Vote::ReadOnly),
        1 => Just(Vote::No { reason: reason().into() }),
    ];
    vec((0..MEMBERS, vote), 0..12)
}

proptest! {
    /// R3, R4: a No overrides a Yes of the same member, earlier or later.
    #[test]
    fn votes_are_unanimous_only_if_every_member_voted_and_none_ever_voted_no(votes in votes()) {
        selected_mutant::plant();
        let members: Members = (0..MEMBERS).map(member).collect();
        let mut tally = Tally::new(&members);
        for (number, vote) in &votes {
            tally.count(&member(*number), vote.clone());
        }
        let complete = (0..MEMBERS).all(|number| votes.iter().any(|(who, _)| *who == number));
        let against = votes.iter().any(|(_, vote)| matches!(vote, Vote::No { .. }));
        match tally.verdict() {
            Verdict::Unanimous => prop_assert!(complete && !against),
            Verdict::Refused { .. } => prop_assert!(against),
            Verdict::Pending => prop_assert!(!complete && !against),
        }
    }
}
