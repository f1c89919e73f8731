//! Attempts and results in the decision table, case by case. `exhaustive/attempts.rs` explores their races.

#![allow(clippy::unwrap_used)]

mod selected_mutant;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use unanimo_core::attempt::{Attempt, NextAttempt, Standing};
use unanimo_core::coordinator::{
    ClientKey, CommitRequest, Freshness, KeyResolution, KeyStep, KeyedRequest, Node, Refusal, bind_key,
    resolve_key,
};
use unanimo_core::table::{
    ClusterIdentity, Command, CommandResult, DecisionRecord, DecisionTable, HolderId, Horizon, KeyBinding,
    Level, Proposal, Setting,
};
use unanimo_core::{
    AbortReason, Cause, ClientId, Decision, IdempotencyKey, Limits, Members, Output, ParticipantId, Reason,
    Receipts, RequestHash, Results, Timestamp, TransactionId, Vote,
};

fn id(number: u8) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(1), number.into())
}

fn member(number: u8) -> ParticipantId {
    ParticipantId::new(&format!("p{number}")).unwrap()
}

/// Requests differ by their only member.
fn hash(request: u8) -> RequestHash {
    RequestHash::of_members(&[member(request)].into())
}

fn key() -> IdempotencyKey {
    IdempotencyKey::new("key").unwrap()
}

fn voted_no(reason: Reason) -> Decision {
    let participant = member(0);
    Decision::Abort(AbortReason::VotedNo { participant, reason })
}

fn busy() -> Decision {
    voted_no(Reason::busy("a lock"))
}

fn interactive(vote: Vote) -> Attempt {
    let members = Members::from([member(0)]);
    Attempt::Interactive { members, vote }
}

/// An attempt of request 0.
fn attempt(number: u8, client: Option<&str>) -> KeyBinding {
    KeyBinding {
        transaction: id(number),
        request_hash: hash(0),
        attempt: Attempt::OneShot,
        owner: client.map(|name| ClientId::new(name).unwrap()),
        holder: None,
        others: BTreeSet::new(),
    }
}

fn of_request(request: u8, binding: KeyBinding) -> KeyBinding {
    let request_hash = hash(request);
    KeyBinding {
        request_hash,
        ..binding
    }
}

struct Leader(DecisionTable);

impl Leader {
    fn at(level: Level) -> Self {
        selected_mutant::plant();
        let mut table = DecisionTable::new();
        table.apply(&Command::Configure(Setting::Level {
            level,
            identity: ClusterIdentity::from_u128(1),
            window: Duration::from_secs(60),
        }));
        Self(table)
    }

    /// The binding after the command, which a replay of it must not change.
    fn bind(&mut self, binding: KeyBinding, after: Option<u8>) -> KeyBinding {
        let (key, after) = (key(), after.map(id));
        let command = Command::Bind { key, binding, after };
        let applied = self.0.apply(&command);
        let once = self.0.clone();
        self.0.apply(&command);
        assert_eq!(self.0, once, "the replay of {command:?} has changed the table");
        match applied {
            CommandResult::Bound(bound) => bound,
            other => panic!("{other:?}"),
        }
    }

    fn passes(&mut self, next: KeyBinding, after: Option<u8>) -> bool {
        next.transaction == self.bind(next.clone(), after).transaction
    }

    fn decide(&mut self, number: u8, decision: Decision, results: Results) -> DecisionRecord {
        self.0.apply(&Command::Decide(Proposal {
            transaction: id(number),
            decision,
            results,
            request_hash: hash(0),
            members: [member(0)].into(),
            unacknowledged: Members::new(),
            witnesses: BTreeMap::new(),
            decided_at: Timestamp::default(),
        }));
        self.0.records()[&id(number)].clone()
    }

    fn run(&mut self, binding: KeyBinding, decision: Decision) {
        let number = (0..u8::MAX).find(|number| id(*number) == binding.transaction);
        assert!(self.passes(binding, None));
        self.decide(number.unwrap(), decision, Results::new());
    }

    /// The answer to a first request without TLS.
    fn answer_anonymous(&self, request: u8, attempt: &Attempt) -> Result<KeyResolution, Refusal> {
        let (members, receipts) = (Members::from([member(request)]), Receipts::new());
        let keyed = KeyedRequest {
            key: &ClientKey::from(key()),
            request: CommitRequest::interactive(id(99), &members, &receipts),
            attempt,
            after: None,
        };
        match bind_key(self, &keyed, Freshness::Confirmed)? {
            KeyStep::Bound(binding) => resolve_key(self, &binding, &keyed),
            step => panic!("{step:?}"),
        }
    }
}

impl Node for Leader {
    type Table = DecisionTable;
    type Error = Refusal;

    fn table(&self) -> &DecisionTable {
        &self.0
    }

    fn is_active(&self, _: TransactionId) -> bool {
        false
    }

    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn future_tolerance(&self) -> Duration {
        Duration::MAX
    }

    fn majority_time(&self) -> Option<Timestamp> {
        None
    }
}

#[test]
fn only_a_commit_or_a_refusal_is_final_for_a_key_with_attempts() {
    use Standing::{Final, Open};
    let missing = Members::from([member(0)]);
    let mut cases = vec![
        (Decision::Commit, Final),
        (voted_no("sold out".into()), Final),
        (voted_no(Reason::refuse(7)), Final),
        (Decision::Abort(AbortReason::DeadlinePassed { missing }), Open),
        (Decision::Abort(AbortReason::Requested), Open),
        (Decision::Abort(AbortReason::Presumed), Open),
    ];
    let accidents = Cause::ALL.into_iter().filter(|cause| *cause != Cause::Refused);
    cases.extend(accidents.map(|cause| (voted_no(Reason::new(cause, "sold out")), Open)));
    for (decision, standing) in cases {
        for (attempt, expected) in [
            (Attempt::OneShot, standing),
            (interactive(Vote::yes(7)), standing),
            (interactive(Vote::refuse(7)), Final),
            (Attempt::Only, Final),
        ] {
            assert_eq!(attempt.standing(&decision), expected, "{attempt:?}, {decision:?}");
            let mut leader = Leader::at(Level::ANSWERS);
            let first = self::attempt(1, None);
            leader.run(KeyBinding { attempt, ..first }, decision.clone());
            let passes = leader.passes(self::attempt(2, None), Some(1));
            assert_eq!(passes, expected == Open, "{decision:?}");
        }
    }
}

#[test]
fn a_call_repeats_only_what_may_pass() {
    for (cause, has_tried, next) in [
        (Cause::Busy, true, NextAttempt::AfterBackoff),
        (Cause::Failed, true, NextAttempt::LeaveToLaterCall),
        (Cause::Failed, false, NextAttempt::AtOnce),
    ] {
        assert_eq!(NextAttempt::after(cause, has_tried), next, "{cause}");
    }
}

#[test]
fn a_key_passes_once_and_only_from_the_aborted_attempt_that_the_request_names() {
    let mut leader = Leader::at(Level::ANSWERS);
    assert!(leader.passes(attempt(1, None), None));
    assert!(!leader.passes(attempt(2, None), Some(1)), "undecided");
    leader.decide(1, busy(), Results::new());
    assert!(!leader.passes(attempt(2, None), None));
    assert!(!leader.passes(attempt(2, None), Some(7)));
    let single = KeyBinding {
        attempt: Attempt::Only,
        ..attempt(2, None)
    };
    assert!(!leader.passes(single, Some(1)));
    assert!(leader.passes(attempt(2, None), Some(1)));
    leader.decide(2, busy(), Results::new());
    assert!(!leader.passes(attempt(3, None), Some(1)), "a late request");
    assert!(!leader.passes(attempt(1, None), None), "a late copy");
    assert!(leader.passes(of_request(1, attempt(3, None)), Some(2)));
}

#[test]
fn a_key_does_not_pass_to_a_closed_transaction() {
    let mut leader = Leader::at(Level::ANSWERS);
    leader.run(attempt(5, None), busy());
    let (time, watermark) = (Timestamp::from_unix_ms(1), id(3));
    leader.0.apply(&Command::Advance(Horizon { time, watermark }));
    let (key, binding, after) = (key(), attempt(2, None), Some(id(5)));
    let applied = leader.0.apply(&Command::Bind { key, binding, after });
    assert_eq!(applied, CommandResult::Expired { watermark });
    assert!(leader.passes(attempt(6, None), Some(5)));
}

#[test]
fn a_key_passes_within_its_client_and_keeps_its_owner() {
    let (ann, bob) = (Some("ann"), Some("bob"));
    let holder = Some(HolderId([1; 16]));
    let held = |binding| KeyBinding { holder, ..binding };
    let mut leader = Leader::at(Level::ANSWERS);
    leader.run(held(attempt(1, ann)), busy());
    // Bob names Ann's attempt, and gets a key of his own.
    assert_eq!(leader.bind(attempt(2, bob), Some(1)), attempt(2, bob));
    leader.decide(2, busy(), Results::new());
    assert_eq!(leader.bind(attempt(3, ann), Some(2)).transaction, id(1));
    assert_eq!(leader.bind(attempt(3, bob), Some(2)), attempt(3, bob));
    // Ann's certificate has another name at this leader.
    let renamed = leader.bind(held(attempt(4, Some("anna"))), Some(1));
    assert_eq!(
        (renamed.transaction, renamed.owner),
        (id(4), attempt(4, ann).owner)
    );
    // The shared slot still lists Bob.
    assert_eq!(leader.bind(attempt(3, None), None).owner, attempt(3, bob).owner);
    assert_eq!(leader.0.bindings().len(), 2);
}

#[test]
fn a_caller_without_tls_continues_a_clients_key_only_with_the_same_request() {
    let mut leader = Leader::at(Level::ANSWERS);
    leader.run(attempt(1, Some("ann")), busy());
    assert!(!leader.passes(of_request(1, attempt(2, None)), Some(1)));
    let answer = leader.answer_anonymous(1, &Attempt::OneShot);
    assert!(matches!(answer, Err(Refusal::Mismatch { .. })), "{answer:?}");
    assert_eq!(leader.bind(attempt(2, None), Some(1)), attempt(2, Some("ann")));
}

#[test]
fn a_caller_without_tls_gets_no_outcome_if_two_clients_have_its_request() {
    for kind in [Attempt::OneShot, interactive(Vote::Yes)] {
        let mut leader = Leader::at(Level::ANSWERS);
        for (number, client) in [(1, "ann"), (2, "bob")] {
            let binding = KeyBinding {
                attempt: kind.clone(),
                ..attempt(number, Some(client))
            };
            leader.run(binding, Decision::Commit);
        }
        let answer = leader.answer_anonymous(0, &kind);
        assert!(matches!(answer, Err(Refusal::Mismatch { .. })), "{answer:?}");
    }
}

/// Replicas of the previous version apply the same log, and know none of the new fields.
#[test]
fn results_causes_and_attempts_are_dropped_below_their_level() {
    let results = Results::from([(member(0), Output::new("7"))]);
    let reasons = [Reason::refuse(7), Reason::failed("no such column")];
    for (level, is_kept) in [(Level::RECOVERY, false), (Level::ANSWERS, true)] {
        let mut leader = Leader::at(level);
        let commit = leader.decide(1, Decision::Commit, results.clone());
        assert_eq!(
            commit.results,
            if is_kept { results.clone() } else { Results::new() }
        );
        for (number, reason) in (2..).zip(&reasons) {
            let abort = leader.decide(number, voted_no(reason.clone()), Results::new());
            let stored = if is_kept {
                reason.clone()
            } else {
                reason.text().into()
            };
            assert_eq!(abort.decision, voted_no(stored));
        }
        leader.run(attempt(4, None), busy());
        assert_eq!(leader.passes(attempt(5, None), Some(4)), is_kept);
    }
}
