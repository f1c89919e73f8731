//! Decisions about transactions that a lost cluster may have decided.

use std::time::Duration;

use super::{NOW, TestNode, id, request};
use crate::coordinator::{
    AbortVotingStep, ClusterClock, Freshness, InquiredRequest, Refusal, ResolveStep, WallClocks,
    abort_voting, check_decision, known_decision, resolve,
};
use crate::promise::PromiseReport;
use crate::reason::OTHER_REQUEST;
use crate::table::{ClusterIdentity, Command, Horizon, Level, Predecessors, Proposal, Setting, Settings};
use crate::{
    AbortReason, Decision, Members, ParticipantId, PromiseReports, PromiseState, Request, RequestHash,
    Timestamp, Transaction, TransactionEffect, TransactionId, TransactionInput, Vote,
};

impl TestNode {
    /// A node of a cluster that began at `NOW`.
    fn of_new_cluster(members: &Members) -> Self {
        let mut node = Self::with_members(members);
        node.table.apply(&Command::Advance(Horizon {
            time: NOW,
            ..Horizon::default()
        }));
        node.table.apply(&Command::Configure(Setting::Level {
            level: Level::HIGHEST,
            identity: ClusterIdentity::from_u128(2),
            window: Duration::from_secs(1),
        }));
        node
    }

    /// Makes this cluster the replacement of a lost one.
    fn replace_lost(&mut self) {
        let lost = Setting::Predecessor {
            identity: ClusterIdentity::from_u128(1),
            accepted: NOW,
        };
        self.table.apply(&Command::Configure(lost));
    }
}

#[test]
fn an_abort_after_a_cluster_loss_needs_proof_that_no_member_committed() {
    let members = request("x").members().clone();
    let (a, b): (ParticipantId, ParticipantId) = ("a".parse().unwrap(), "b".parse().unwrap());
    let mut node = TestNode::of_new_cluster(&members);
    let check = |node: &TestNode, transaction, decision: Decision, report| {
        // One member has voted No, and the other one has promised.
        let unacknowledged = Members::from([a.clone()]);
        let proposal = Proposal {
            transaction,
            decision,
            request_hash: request("x").hash(),
            members: members.clone(),
            unacknowledged,
            witnesses: std::collections::BTreeMap::new(),
            decided_at: NOW,
            results: Default::default(),
        };
        let mut reports = PromiseReports::default();
        reports.add(a.clone(), report);
        check_decision(node, &proposal, &reports)
    };
    let no = Decision::Abort(AbortReason::VotedNo {
        participant: b,
        reason: "no funds".into(),
    });
    let late = Decision::Abort(AbortReason::DeadlinePassed {
        missing: Members::from([a.clone()]),
    });
    let (absent, in_doubt) = (PromiseReport::Absent, PromiseReport::State(PromiseState::InDoubt));
    assert_eq!(check(&node, id(5), late.clone(), absent), Ok(()));
    node.replace_lost();
    let refused = Err(Refusal::Lost { transaction: id(5) });
    assert_eq!(check(&node, id(5), Decision::Commit, absent), Ok(()));
    assert_eq!(check(&node, id(5), no.clone(), absent), refused);
    assert_eq!(check(&node, id(5), no.clone(), in_doubt), Ok(()));
    assert_eq!(check(&node, id(5), late.clone(), in_doubt), refused);
    // This transaction began in the new cluster.
    assert_eq!(
        check(&node, TransactionId::new(NOW, 8), late.clone(), absent),
        Ok(())
    );
    node.decide(id(5), request("x").hash(), Decision::Commit);
    assert_eq!(check(&node, id(5), late, absent), Ok(()));
}

#[test]
fn an_operator_cannot_abort_voting_on_a_lost_clusters_transaction() {
    let mut node = TestNode::of_new_cluster(request("x").members());
    node.active.push(id(5));
    let abort = |node: &TestNode, freshness| abort_voting(node, id(5), freshness);
    assert_eq!(abort(&node, Freshness::Applied), Ok(AbortVotingStep::AbortActive));
    node.replace_lost();
    assert_eq!(abort(&node, Freshness::Applied), Ok(AbortVotingStep::ReadBarrier));
    let refused = Err(Refusal::Lost { transaction: id(5) });
    assert_eq!(abort(&node, Freshness::Confirmed), refused);
    node.active.clear();
    assert_eq!(abort(&node, Freshness::Confirmed), refused);
    node.decide(id(5), request("x").hash(), Decision::Commit);
    let committed = AbortVotingStep::Answer(Decision::Commit);
    assert_eq!(abort(&node, Freshness::Applied), Ok(committed));
}

#[test]
fn an_operator_resolves_a_lost_clusters_transaction_for_members_in_doubt() {
    let [a, b, c] = ["a", "b", "c"].map(|name| name.parse::<ParticipantId>().unwrap());
    let inquired = |operation, members: [&ParticipantId; 2], in_doubt: &ParticipantId| InquiredRequest {
        request_hash: request(operation).hash(),
        members: members.into_iter().cloned().collect(),
        in_doubt: Members::from([in_doubt.clone()]),
        without_promise: Members::new(),
    };
    let (one, other) = (inquired("x", [&a, &b], &a), inquired("y", [&b, &c], &c));
    let (commit, abort) = (Decision::Commit, Decision::Abort(AbortReason::Requested));
    let step = |node: &TestNode, decision: &Decision, requests: &[InquiredRequest]| {
        resolve(node, id(5), decision.clone(), requests, NOW)
    };
    let proposed = |step: Result<ResolveStep, Refusal>| match step {
        Ok(ResolveStep::Decide(proposal)) => proposal,
        other => panic!("{other:?}"),
    };
    let mut node = TestNode::of_new_cluster(request("x").members());
    let (single, both) = ([one.clone()], [one.clone(), other]);
    assert_eq!(step(&node, &commit, &single), Ok(ResolveStep::NotLost));
    node.replace_lost();
    assert_eq!(step(&node, &abort, &[]), Ok(ResolveStep::NotInDoubt));

    let proposal = proposed(step(&node, &commit, &single));
    assert_eq!(
        (proposal.decision, proposal.request_hash),
        (commit.clone(), one.request_hash)
    );
    // The other member has not replied, and may be in doubt.
    assert_eq!(proposal.members, one.members);
    assert_eq!(proposal.unacknowledged, one.members);
    let with_reader = InquiredRequest {
        without_promise: Members::from([b.clone()]),
        ..one.clone()
    };
    assert_eq!(
        proposed(step(&node, &commit, &[with_reader])).unacknowledged,
        one.in_doubt
    );

    assert_eq!(step(&node, &commit, &both), Ok(ResolveStep::SeveralRequests));
    let proposal = proposed(step(&node, &abort, &both));
    assert_eq!(
        (proposal.decision, proposal.request_hash),
        (abort.clone(), RequestHash::NONE)
    );
    assert_eq!(proposal.members, Members::from([a.clone(), b, c.clone()]));
    assert_eq!(proposal.unacknowledged, Members::from([a, c]));

    let mut closed = TestNode::of_new_cluster(request("x").members());
    closed.replace_lost();
    closed.close();
    let refused = Err(Refusal::Lost { transaction: id(5) });
    assert_eq!(step(&closed, &abort, &single), refused);
    node.decide(id(5), request("x").hash(), Decision::Commit);
    assert_eq!(step(&node, &abort, &single), Ok(ResolveStep::Answer(commit)));
}

/// Two requests under one id, of which the lost cluster may have committed either.
#[test]
fn a_decision_after_a_restore_does_not_apply_to_another_request() {
    let (ours, other) = (request("x"), request("y"));
    let mut node = TestNode::of_new_cluster(ours.members());
    let no = Decision::Abort(AbortReason::Requested);
    node.decide(id(5), other.hash(), no.clone());
    let known = |node: &TestNode, request: &Request| known_decision(node, id(5), request.hash());
    let presumed = Decision::Abort(AbortReason::Presumed);
    assert_eq!(known(&node, &ours), Ok(Some(presumed)));
    node.replace_lost();
    assert_eq!(known(&node, &ours), Err(Refusal::Lost { transaction: id(5) }));
    assert_eq!(known(&node, &other), Ok(Some(no)));
}

/// Members that know of an abort vote No, and never inquire.
#[test]
fn after_a_cluster_loss_a_no_waits_for_all_votes_or_the_deadline() {
    let names = ["a", "b", "c"].map(|name| name.parse::<ParticipantId>().unwrap());
    let [a, b, c] = names.clone();
    let begin = || {
        let (hash, members) = (request("x").hash(), Members::from(names.clone()));
        let (mut transaction, _) = Transaction::adopted(id(5), hash, members, NOW);
        transaction.await_all_votes();
        transaction
    };
    let voted = |participant: &ParticipantId, vote| TransactionInput::Voted {
        participant: participant.clone(),
        vote,
        witness: None,
        promise: None,
    };
    let no = || Vote::No {
        reason: "no funds".into(),
    };
    let may_have_promised = |effects: Vec<TransactionEffect>| match effects.as_slice() {
        [TransactionEffect::Decide(proposal)] => {
            let refused = matches!(proposal.decision, Decision::Abort(AbortReason::VotedNo { .. }));
            assert!(refused, "{proposal:?}");
            proposal.unacknowledged.clone()
        }
        other => panic!("{other:?}"),
    };
    let mut transaction = begin();
    assert!(transaction.step(voted(&a, no()), NOW).is_empty());
    assert!(transaction.step(voted(&c, no()), NOW).is_empty());
    let effects = transaction.step(voted(&b, Vote::Yes), NOW);
    assert_eq!(may_have_promised(effects), Members::from([b.clone()]));

    let mut transaction = begin();
    assert!(transaction.step(voted(&a, no()), NOW).is_empty());
    let effects = transaction.step(TransactionInput::TimerFired, NOW);
    assert_eq!(may_have_promised(effects), Members::from([b, c]));
}

#[test]
fn member_reports_decide_a_lost_clusters_transaction() {
    let yes = |promise| Some((Vote::Yes, promise));
    let (unreported, in_doubt, committed) = (
        yes(None),
        yes(Some(PromiseState::InDoubt)),
        yes(Some(PromiseState::Committed)),
    );
    let reason = "never saw it".to_owned();
    let (no, read_only, silent) = (
        Some((
            Vote::No {
                reason: reason.into(),
            },
            None,
        )),
        Some((Vote::ReadOnly, None)),
        None,
    );
    let other_request = Some((Vote::from(crate::Reason::from(OTHER_REQUEST)), None));
    // Columns: the votes of a, b and c; whether the decision is Commit (`None`: no decision).
    let cases = [
        ([&in_doubt, &unreported, &committed], Some(true)),
        // `a` is read-only, and has forgotten its vote. `c` has committed.
        ([&no, &in_doubt, &committed], Some(true)),
        ([&no, &read_only, &committed], Some(true)),
        ([&silent, &in_doubt, &committed], Some(true)),
        ([&no, &silent, &committed], Some(true)),
        ([&no, &in_doubt, &in_doubt], Some(false)),
        ([&no, &read_only, &in_doubt], Some(false)),
        ([&no, &no, &no], Some(false)),
        // `b` may have committed.
        ([&no, &unreported, &in_doubt], None),
        ([&no, &silent, &in_doubt], None),
        ([&silent, &in_doubt, &in_doubt], None),
        // The client has changed the bytes of its request, which `b` may have committed.
        ([&no, &other_request, &no], None),
        ([&in_doubt, &other_request, &other_request], None),
    ];
    let names = ["a", "b", "c"].map(|name| name.parse::<ParticipantId>().unwrap());
    let members = Members::from(names.clone());
    let mut node = TestNode::of_new_cluster(&members);
    node.replace_lost();
    for (votes, expected) in cases {
        let (mut transaction, _) = Transaction::adopted(id(5), request("x").hash(), members.clone(), NOW);
        transaction.await_all_votes();
        let mut effects = Vec::new();
        for (participant, vote) in names.iter().zip(votes) {
            let Some((vote, promise)) = vote.clone() else {
                continue;
            };
            assert!(
                effects.is_empty(),
                "decided before the vote of {participant}: {votes:?}"
            );
            let voted = TransactionInput::Voted {
                participant: participant.clone(),
                vote,
                witness: None,
                promise,
            };
            effects = transaction.step(voted, NOW);
        }
        if effects.is_empty() {
            effects = transaction.step(TransactionInput::TimerFired, NOW);
        }
        let [TransactionEffect::Decide(proposal)] = effects.as_slice() else {
            panic!("{votes:?}: {effects:?}")
        };
        let checked = check_decision(&node, proposal, &transaction.reports());
        let decided = checked.ok().map(|()| proposal.decision.is_commit());
        assert_eq!(decided, expected, "{votes:?}");
        // A read-only member would refuse a Commit.
        let mut refusing = names.iter().zip(votes).filter(|(_, vote)| **vote == no);
        assert!(!refusing.any(|(name, _)| proposal.unacknowledged.contains(name)));
    }
}

#[test]
fn a_cluster_that_replaces_a_lost_one_closes_nothing_for_a_retention_window() {
    let settings = |predecessor: Option<ClusterIdentity>| Settings {
        level: Level::HIGHEST,
        identity: ClusterIdentity::from_u128(2),
        predecessors: predecessor.into_iter().collect(),
        window: Duration::from_secs(100),
        since: NOW,
        accepted: Timestamp::default(),
    };
    let (new, replacing) = (settings(None), settings(Some(ClusterIdentity::from_u128(1))));
    let known = Horizon::default();
    let after = |seconds| Horizon {
        time: NOW.after(Duration::from_secs(seconds)),
        watermark: TransactionId::first_at(NOW),
    };
    assert_eq!(new.limit(after(99), known), after(99));
    let limited = replacing.limit(after(99), known);
    assert_eq!(
        (limited.time, limited.watermark),
        (after(99).time, known.watermark)
    );
    assert_eq!(replacing.limit(after(110), known), after(110));
}

/// An operator may restore a data folder long before starting its node, and the old cluster may keep running
/// in between.
#[test]
fn a_restored_cluster_may_have_lost_any_id_older_than_its_first_start() {
    let window = Duration::from_secs(100);
    let restored = Settings {
        level: Level::HIGHEST,
        identity: ClusterIdentity::from_u128(2),
        predecessors: Predecessors::default().with(ClusterIdentity::from_u128(1)),
        window,
        since: Timestamp::default(),
        accepted: Timestamp::default(),
    };
    let known = Horizon {
        time: NOW,
        ..Horizon::default()
    };
    let started = NOW.after(window * 5);
    assert!(restored.may_have_lost(TransactionId::new(started, 1)));
    let clocks = WallClocks {
        own: started,
        others: Vec::new(),
        voters: 1,
    };
    let next = |settings| {
        let mut clock = ClusterClock::default();
        clock.next_horizon(&clocks, known, (settings, window), Duration::ZERO)
    };
    let first = next(Some(restored)).unwrap();
    assert_eq!((first.time, first.watermark), (started, known.watermark));
    // Cluster time does not jump in a cluster without a predecessor.
    assert_eq!(next(None).map(|horizon| horizon.time), Some(known.time));
    let running = Settings {
        since: first.time,
        ..restored
    };
    assert!(running.may_have_lost(TransactionId::new(started.before(Duration::from_millis(1)), 1)));
    assert!(!running.may_have_lost(TransactionId::new(started, 1)));
    assert_eq!(running.starting_horizon(first), first);
}
