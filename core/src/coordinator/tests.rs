//! The rules for requests, keys, inquiries and votes, on a table in memory.

mod lost_decision;

use std::time::Duration;

use super::*;
use crate::table::{
    Addresses, ClusterIdentity, Command, DecisionTable, Horizon, KeyBinding, Level, Proposal, RegistryEntry,
    Setting, Witness,
};
use crate::{AbortReason, Decision, Generation, IdempotencyKey, Operation, Position, Request, RequestHash};

const NOW: Timestamp = Timestamp::from_unix_ms(1_000_000);

/// A node with a fixed time and the default limits.
#[derive(Default)]
struct TestNode {
    table: DecisionTable,
    active: Vec<TransactionId>,
}

impl Node for TestNode {
    type Table = DecisionTable;
    type Error = Refusal;

    fn table(&self) -> &DecisionTable {
        &self.table
    }

    fn is_active(&self, transaction: TransactionId) -> bool {
        self.active.contains(&transaction)
    }

    fn limits(&self) -> Limits {
        Limits::default()
    }

    fn future_tolerance(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn majority_time(&self) -> Option<Timestamp> {
        Some(NOW)
    }
}

impl TestNode {
    fn with_members(members: &Members) -> Self {
        let mut node = Self::default();
        for participant in members {
            node.table.apply(&Command::Register {
                participant: participant.clone(),
                registration: RegistryEntry {
                    addresses: Addresses::One("p:1".into()),
                    witness: witness(1),
                },
            });
        }
        node
    }

    /// Closes all transactions that began before `NOW`.
    fn close(&mut self) {
        let watermark = TransactionId::first_at(NOW);
        self.table
            .apply(&Command::Advance(Horizon { time: NOW, watermark }));
    }

    fn decide(&mut self, transaction: TransactionId, request_hash: RequestHash, decision: Decision) {
        self.table.apply(&Command::Decide(Proposal {
            transaction,
            decision,
            request_hash,
            members: Members::new(),
            unacknowledged: Members::new(),
            witnesses: std::collections::BTreeMap::new(),
            decided_at: NOW,
            results: Default::default(),
        }));
    }
}

fn witness(start: u32) -> Witness {
    Witness {
        generation: Generation::of_start(start, 0),
        position: Position(0),
    }
}

fn request(operation: &str) -> Request {
    let branches = ["a", "b"].map(|name| (name.parse().unwrap(), Operation::new(operation.to_owned())));
    Request::new(branches, Limits::default()).unwrap()
}

fn id(before_now_ms: u64) -> TransactionId {
    TransactionId::new(NOW.before(Duration::from_millis(before_now_ms)), 7)
}

#[test]
fn a_commit_is_answered_from_the_table_or_runs_once_its_members_are_known() {
    let (ours, other) = (request("x"), request("y"));
    let commit = |node: &TestNode, freshness| commit(node, &CommitRequest::one_shot(id(5), &ours), freshness);
    let stranger = TestNode::default();
    assert_eq!(commit(&stranger, Freshness::Applied), Ok(CommitStep::ReadBarrier));
    let refused = commit(&stranger, Freshness::Confirmed);
    assert!(matches!(refused, Err(Refusal::UnknownParticipant { .. })));

    let mut node = TestNode::with_members(ours.members());
    assert_eq!(commit(&node, Freshness::Applied), Ok(CommitStep::JoinOrStart));
    node.close();
    let refused = commit(&node, Freshness::Applied);
    assert!(matches!(refused, Err(Refusal::Expired { .. })));
    node.active.push(id(5));
    assert_eq!(commit(&node, Freshness::Applied), Ok(CommitStep::JoinOrStart));

    let mut node = TestNode::default();
    node.decide(id(5), ours.hash(), Decision::Commit);
    assert_eq!(
        commit(&node, Freshness::Applied),
        Ok(CommitStep::Answer(Decision::Commit))
    );
    let mut node = TestNode::default();
    node.decide(id(5), other.hash(), Decision::Commit);
    let refused = commit(&node, Freshness::Applied);
    assert!(matches!(refused, Err(Refusal::Mismatch { stored, .. }) if stored == other.hash()));
}

#[test]
fn a_retry_without_the_operations_gets_the_outcome_and_one_with_others_does_not() {
    let (first, other, receipts) = (request("a"), request("b"), crate::Receipts::new());
    let (members, transaction) = (first.members(), id(0));
    let mixed = CommitRequest::mixed(transaction, members, &receipts, first.branches());
    let mut node = TestNode::with_members(members);
    node.decide(transaction, mixed.request_hash, Decision::Commit);
    let answer = |request| commit(&node, &request, Freshness::Applied);
    let committed = Ok(CommitStep::Answer(Decision::Commit));
    assert_eq!(
        answer(CommitRequest::interactive(transaction, members, &receipts)),
        committed
    );
    assert!(
        answer(CommitRequest::mixed(
            transaction,
            members,
            &receipts,
            other.branches()
        ))
        .is_err()
    );
    assert!(answer(CommitRequest::one_shot(transaction, &first)).is_err());
}

#[test]
fn only_a_participant_whose_data_is_lost_may_not_inquire() {
    let mut node = TestNode::with_members(request("x").members());
    node.table.apply(&Command::Register {
        participant: "b".parse().unwrap(),
        registration: RegistryEntry::of_lost(),
    });
    let check = |name: &str| check_inquirer(&node, &name.parse().unwrap());
    assert_eq!(check("a"), Ok(()));
    assert_eq!(check("unregistered"), Ok(()));
    assert!(matches!(check("b"), Err(Refusal::UnknownParticipant { .. })));
}

#[test]
fn an_abort_of_an_inactive_transaction_is_recorded_for_every_request() {
    let members = request("x").members().clone();
    let mut node = TestNode::with_members(&members);
    let abort = |node: &TestNode| abort(node, id(5), &members, NOW, Freshness::Applied);
    let Ok(AbortStep::Decide(proposal)) = abort(&node) else {
        panic!("{:?}", abort(&node))
    };
    assert_eq!(proposal.request_hash, RequestHash::NONE);
    assert_eq!(proposal.unacknowledged, members);
    node.active.push(id(5));
    assert_eq!(abort(&node), Ok(AbortStep::AbortActive));
    node.table.apply(&Command::Decide(proposal));
    let requested = Decision::Abort(AbortReason::Requested);
    assert_eq!(abort(&node), Ok(AbortStep::Answer(requested)));
}

#[test]
fn a_recorded_abort_is_owed_to_registered_participants_that_its_record_lacks() {
    let members = |names: &[&str]| -> Members { names.iter().map(|name| name.parse().unwrap()).collect() };
    let mut node = TestNode::with_members(&members(&["a", "b"]));
    let late = |node: &TestNode| late_members(node, id(5), &members(&["a", "b", "unknown"]));
    assert_eq!(late(&node), Ok(Members::new()));
    let Ok(AbortStep::Decide(proposal)) = abort(&node, id(5), &members(&["a"]), NOW, Freshness::Applied)
    else {
        panic!("the abort is not proposed")
    };
    node.table.apply(&Command::Decide(proposal));
    assert_eq!(late(&node), Ok(members(&["b"])));
}

#[test]
fn an_operator_aborts_only_active_transactions() {
    let mut node = TestNode::default();
    let abort = |node: &TestNode, freshness| abort_voting(node, id(5), freshness);
    assert_eq!(abort(&node, Freshness::Applied), Ok(AbortVotingStep::ReadBarrier));
    assert_eq!(abort(&node, Freshness::Confirmed), Ok(AbortVotingStep::NotActive));
    node.active.push(id(5));
    assert_eq!(abort(&node, Freshness::Applied), Ok(AbortVotingStep::AbortActive));
    node.decide(id(5), request("x").hash(), Decision::Commit);
    let committed = AbortVotingStep::Answer(Decision::Commit);
    assert_eq!(abort(&node, Freshness::Applied), Ok(committed));
}

#[test]
fn undecided_is_answered_only_after_a_read_barrier() {
    let mut node = TestNode::default();
    let outcome = |node: &TestNode, freshness| outcome(node, id(5), freshness);
    assert_eq!(outcome(&node, Freshness::Applied), Ok(OutcomeStep::ReadBarrier));
    assert_eq!(outcome(&node, Freshness::Confirmed), Ok(OutcomeStep::Undecided));
    node.close();
    let refused = outcome(&node, Freshness::Confirmed);
    assert!(matches!(refused, Err(Refusal::Expired { .. })));
}

#[test]
fn a_key_is_bound_before_its_transaction_starts_and_stands_for_one_request() {
    let (ours, other) = (request("x"), request("y"));
    let key = IdempotencyKey::new("k").unwrap();
    let named = ClientKey::from(key.clone());
    let mut node = TestNode::with_members(ours.members());
    let step = bind_key(
        &node,
        &KeyedRequest::only(&named, id(5), &ours),
        Freshness::Applied,
    );
    let Ok(KeyStep::Bind {
        binding,
        starts: true,
    }) = step
    else {
        panic!("{step:?}")
    };
    let command = Command::Bind {
        key: key.clone(),
        binding: binding.clone(),
        after: None,
    };
    node.table.apply(&command);
    let again = bind_key(
        &node,
        &KeyedRequest::only(&named, id(4), &ours),
        Freshness::Applied,
    );
    assert_eq!(again, Ok(KeyStep::Bound(binding.clone())));
    assert_eq!(
        resolve_key(&node, &binding, &KeyedRequest::only(&named, id(4), &ours)),
        Ok(KeyResolution::Run)
    );
    let refused = resolve_key(&node, &binding, &KeyedRequest::only(&named, id(4), &other));
    assert!(matches!(refused, Err(Refusal::Mismatch { transaction, .. }) if transaction == id(5)));

    // The transaction of the first request is closed, and another request has taken the key.
    node.close();
    let later = KeyBinding {
        transaction: TransactionId::new(NOW, 8),
        request_hash: other.hash(),
        owner: None,
        holder: None,
        others: Default::default(),
        attempt: Default::default(),
    };
    let refused = resolve_key(&node, &later, &KeyedRequest::only(&named, id(5), &ours));
    assert!(matches!(refused, Err(Refusal::Expired { .. })));
}

#[test]
fn an_undecided_transaction_is_adopted_after_a_read_barrier_and_a_closed_one_was_aborted() {
    let request = request("x");
    let mut node = TestNode::with_members(request.members());
    let inquire =
        |node: &TestNode, freshness| inquire(node, id(5), request.hash(), request.members(), freshness);
    assert_eq!(inquire(&node, Freshness::Applied), Ok(InquiryStep::ReadBarrier));
    assert_eq!(inquire(&node, Freshness::Confirmed), Ok(InquiryStep::Adopt));
    let stranger = inquire(&TestNode::default(), Freshness::Confirmed);
    assert!(matches!(stranger, Err(Refusal::UnknownParticipant { .. })));
    node.active.push(id(5));
    assert_eq!(inquire(&node, Freshness::Applied), Ok(InquiryStep::Undecided));
    node.close();
    let presumed = InquiryStep::Answer(Decision::Abort(AbortReason::Presumed));
    assert_eq!(inquire(&node, Freshness::Applied), Ok(presumed));

    // The cluster replaces a lost cluster, which may have decided this transaction.
    let lost = ClusterIdentity::from_u128(1);
    node.table.apply(&Command::Configure(Setting::Level {
        level: Level::HIGHEST,
        identity: ClusterIdentity::from_u128(2),
        window: Duration::from_secs(1),
    }));
    node.table.apply(&Command::Configure(Setting::Predecessor {
        identity: lost,
        accepted: NOW,
    }));
    let refused = inquire(&node, Freshness::Applied);
    assert!(matches!(refused, Err(Refusal::Lost { .. })));
}

#[test]
fn votes_of_other_generations_are_fenced() {
    let members = request("x").members().clone();
    let node = TestNode::with_members(&members);
    let member = members.first().unwrap();
    let counts = |vote| other_generation(&node.table, member, vote) == Ok(None);
    assert!(counts(None) && counts(Some(witness(1))));
    assert!(!counts(Some(witness(0))) && !counts(Some(witness(2))));
}
