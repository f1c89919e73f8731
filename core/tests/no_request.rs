//! An initiator may abort a transaction that no leader is running. The table records that abort without a
//! request hash, and it is the outcome of every request under that id (R12).

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use unanimo_core::table::{Command, CommandResult, DecisionRecord, DecisionTable, Proposal};
use unanimo_core::{
    AbortReason, Decision, Members, Operation, ParticipantId, Request, RequestHash, Timestamp, Transaction,
    TransactionEffect, TransactionId, TransactionInput, Vote,
};

const NOW: Timestamp = Timestamp::from_unix_ms(7);

fn transaction() -> TransactionId {
    TransactionId::new(NOW, 1)
}

fn participant(name: &str) -> ParticipantId {
    ParticipantId::new(name).unwrap()
}

/// Records an abort that has no request hash and names only this member. Returns the record.
fn record_abort(member: &str, table: &mut DecisionTable) -> DecisionRecord {
    let members = Members::from([participant(member)]);
    let applied = table.apply(&Command::Decide(Proposal {
        transaction: transaction(),
        decision: Decision::Abort(AbortReason::Requested),
        request_hash: RequestHash::NONE,
        unacknowledged: members.clone(),
        members,
        witnesses: BTreeMap::new(),
        decided_at: NOW,
        results: Default::default(),
    }));
    let CommandResult::Decided(record) = applied else {
        panic!("{applied:?}")
    };
    record
}

#[test]
fn a_record_without_a_request_matches_every_request_only_if_aborted() {
    let record = record_abort("a", &mut DecisionTable::new());
    for asked in [RequestHash::NONE, RequestHash::from_bytes([9; 32])] {
        assert!(record.is_for(asked));
        assert_eq!(
            record.decision_for(asked),
            Decision::Abort(AbortReason::Requested)
        );
    }
    let commit = DecisionRecord {
        decision: Decision::Commit,
        ..record
    };
    assert!(!commit.is_for(RequestHash::from_bytes([9; 32])));
    assert!(!commit.decision_for(RequestHash::from_bytes([9; 32])).is_commit());
}

/// A leader that was partitioned finds the abort when it proposes Commit. It delivers the abort to the
/// members that voted Yes, even if the record names other members.
#[test]
fn an_abort_without_a_request_is_delivered_to_the_actual_members() {
    let operation = |name| (participant(name), Operation::default());
    let request = Request::new([operation("b"), operation("c")], Default::default()).unwrap();
    let (mut run, _) = Transaction::submitted(transaction(), &request, NOW);
    for name in ["b", "c"] {
        let vote = TransactionInput::Voted {
            participant: participant(name),
            vote: Vote::Yes,
            witness: None,
            promise: None,
        };
        run.step(vote, NOW);
    }
    let mut table = DecisionTable::new();
    let record = record_abort("a", &mut table);
    let effects = run.step(TransactionInput::DecisionRecorded(record), NOW);
    let decision = Decision::Abort(AbortReason::Requested);
    let deliver = |name| TransactionEffect::Deliver {
        participant: participant(name),
        decision: decision.clone(),
    };
    let expected = [
        TransactionEffect::Answer(decision.clone()),
        deliver("b"),
        deliver("c"),
    ];
    assert_eq!(effects, expected);
}
