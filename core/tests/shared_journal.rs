//! A branch whose promise may be known to other processes of its participant.

#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use unanimo_core::table::Witness;
use unanimo_core::{
    Branch, BranchEffect, BranchInput, BranchPhase, Finish, Members, Operation, PrepareRequest, RequestHash,
    Resolution, SharedPromise, Timestamp, TransactionId, Vote,
};

const NOW: Timestamp = Timestamp::from_unix_ms(1);
/// After the deadline of the vote.
const LATE: Timestamp = Timestamp::from_unix_ms(5000);
const HASH: RequestHash = RequestHash::from_bytes([7; 32]);
const OTHER: RequestHash = RequestHash::from_bytes([8; 32]);

fn request(request_hash: RequestHash) -> PrepareRequest {
    PrepareRequest {
        cluster: "c".parse().unwrap(),
        members: Members::from(["p1".parse().unwrap()]),
        request_hash,
        operation: Some(Operation::new("x")),
        receipt: None,
        deadline: Timestamp::from_unix_ms(1000),
    }
}

fn preparing() -> Branch {
    let branch = Branch::unknown(TransactionId::new(NOW, 0));
    branch.step(BranchInput::Prepare(request(HASH)), NOW).0
}

fn promised(request_hash: RequestHash) -> BranchInput {
    BranchInput::Resolved(Resolution::Promised(Box::new(SharedPromise {
        prepared: request(request_hash).into_promise(Bytes::new(), None, NOW),
        witness: Witness::default(),
        identity: None,
    })))
}

fn votes(effects: &[BranchEffect]) -> Vec<bool> {
    let vote = |effect: &BranchEffect| match effect {
        BranchEffect::Vote(vote) => Some(*vote == Vote::Yes),
        _ => None,
    };
    effects.iter().filter_map(vote).collect()
}

#[test]
fn a_shared_promise_is_kept_even_after_the_deadline() {
    let (branch, effects) = preparing().step(promised(HASH), LATE);
    assert_eq!(votes(&effects), [true]);
    assert!(branch.in_doubt().is_some());
    // Another process has prepared for another request under the same id.
    let (branch, effects) = preparing().step(promised(OTHER), NOW);
    assert_eq!(votes(&effects), [false]);
    assert_eq!(branch.in_doubt().unwrap().request_hash, OTHER);
}

#[test]
fn an_abort_that_arrives_during_the_promise_releases_it() {
    let (branch, _) = preparing().step(BranchInput::Abort, NOW);
    let (branch, effects) = branch.step(promised(HASH), NOW);
    assert!(
        matches!(effects.as_slice(), [BranchEffect::Abort { .. }]),
        "{effects:?}"
    );
    assert!(matches!(branch.phase(), BranchPhase::Aborting { .. }));
}

#[test]
fn a_commit_by_another_process_counts_as_yes() {
    for (request_hash, is_yes) in [(HASH, true), (OTHER, false)] {
        let committed = BranchInput::Resolved(Resolution::Committed { request_hash });
        let (branch, effects) = preparing().step(committed, NOW);
        assert_eq!(votes(&effects), [is_yes]);
        assert_eq!(
            *branch.phase(),
            BranchPhase::Finished(Finish::Committed { request_hash })
        );
    }
}
