//! The decision table: its commands are idempotent and monotone, so that a snapshot may be taken while
//! commands are applied, and a replica may replay the log over an older durable state.

#![allow(clippy::unwrap_used)]

mod selected_mutant;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;
use unanimo_core::table::{
    Addresses, AuditEntry, ClusterIdentity, Command, CommandResult, DecisionRecord, DecisionTable, Horizon,
    KeyBinding, KeySlot, Level, Proposal, RegistryEntry, Revocation, Setting, View, Witness, retained_for,
};
use unanimo_core::{
    AbortReason, ClientId, Decision, Generation, IdempotencyKey, Members, ParticipantId, Position,
    RequestHash, Timestamp, TransactionId,
};

fn participant(number: u8) -> ParticipantId {
    ParticipantId::new(&format!("p{number}")).unwrap()
}

fn members(numbers: &[u8]) -> Members {
    numbers.iter().copied().map(participant).collect()
}

fn transaction(number: u8) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(1), number.into())
}

fn witness(generation: u64, position: u64) -> Witness {
    Witness {
        generation: Generation(generation),
        position: Position(position),
    }
}

fn hash(number: u8) -> RequestHash {
    RequestHash::from_bytes([number; 32])
}

fn decide(number: u8, decision: Decision) -> Proposal {
    Proposal {
        transaction: transaction(number),
        decision,
        request_hash: hash(0),
        members: members(&[1, 2]),
        unacknowledged: members(&[1, 2]),
        witnesses: BTreeMap::new(),
        decided_at: Timestamp::from_unix_ms(7),
        results: Default::default(),
    }
}

fn register(number: u8, address: &str, witness: Witness) -> Command {
    Command::Register {
        participant: participant(number),
        registration: RegistryEntry {
            addresses: Addresses::One(address.to_owned()),
            witness,
        },
    }
}

/// Registers processes with a shared journal.
fn register_shared(number: u8, addresses: &[&str], witness: Witness) -> Command {
    let addresses = addresses.iter().map(|address| (*address).to_owned());
    Command::Register {
        participant: participant(number),
        registration: RegistryEntry {
            addresses: Addresses::Shared(addresses.collect()),
            witness,
        },
    }
}

fn bind(key: &str, number: u8, request: u8) -> Command {
    Command::Bind {
        key: IdempotencyKey::new(key).unwrap(),
        binding: binding(number, request),
        after: None,
    }
}

fn binding(number: u8, request: u8) -> KeyBinding {
    KeyBinding {
        transaction: transaction(number),
        request_hash: hash(request),
        owner: None,
        holder: None,
        others: BTreeSet::new(),
        attempt: Default::default(),
    }
}

/// Like [`bind`], but the binding belongs to this client.
fn bind_as(client: &str, key: &str, number: u8, request: u8) -> Command {
    Command::Bind {
        key: IdempotencyKey::new(key).unwrap(),
        binding: owned(client, number, request),
        after: None,
    }
}

fn owned(client: &str, number: u8, request: u8) -> KeyBinding {
    KeyBinding {
        owner: Some(ClientId::new(client).unwrap()),
        ..binding(number, request)
    }
}

/// The shared slot of a key, or that of a client.
fn slot(key: &str, client: Option<&str>) -> KeySlot {
    KeySlot {
        key: IdempotencyKey::new(key).unwrap(),
        client: client.map(|name| ClientId::new(name).unwrap()),
    }
}

/// Tries to bind a key, and returns its resulting binding.
fn try_bind(table: &mut DecisionTable, asked: &Command) -> KeyBinding {
    let applied = table.apply(asked);
    let CommandResult::Bound(binding) = applied else {
        panic!("{applied:?}")
    };
    let others = BTreeSet::new();
    KeyBinding { others, ..binding }
}

/// Whether the binding in a slot is still valid.
fn is_bound(table: &DecisionTable, slot: &KeySlot) -> bool {
    let (Ok(binding), Ok(horizon)) = (table.binding(slot), table.horizon());
    binding.is_some_and(|KeyBinding { transaction, .. }| {
        !horizon.has_closed(transaction) || table.records().contains_key(&transaction)
    })
}

fn registration_of(table: &DecisionTable, number: u8) -> RegistryEntry {
    let Ok(registration) = table.registration(&participant(number));
    registration.expect("the participant is registered")
}

#[test]
fn the_first_applied_decision_wins_and_later_proposals_return_it() {
    let mut table = DecisionTable::new();
    let abort = Decision::Abort(AbortReason::Requested);
    let expected = DecisionRecord {
        decision: Decision::Commit,
        request_hash: hash(0),
        members: members(&[1, 2]),
        unacknowledged: members(&[1, 2]),
        decided_at: Timestamp::from_unix_ms(7),
        recorded: Timestamp::default(),
        results: Default::default(),
    };
    let mut other_request = decide(1, abort.clone());
    other_request.request_hash = hash(9);
    other_request.members = members(&[2, 3]);
    for proposal in [decide(1, Decision::Commit), decide(1, abort), other_request] {
        let applied = table.apply(&Command::Decide(proposal));
        assert_eq!(applied, CommandResult::Decided(expected.clone()));
    }
    assert_eq!(table.records().get(&transaction(1)), Some(&expected));
}

#[test]
fn a_different_request_under_a_committed_id_is_aborted() {
    let mut table = DecisionTable::new();
    table.apply(&Command::Decide(decide(1, Decision::Commit)));
    let record = &table.records()[&transaction(1)];
    assert_eq!(record.decision_for(hash(0)), Decision::Commit);
    assert_eq!(
        record.decision_for(hash(1)),
        Decision::Abort(AbortReason::Presumed)
    );
}

#[test]
fn acknowledgements_only_remove_members() {
    let mut table = DecisionTable::new();
    let acknowledge = |numbers: &[u8]| Command::Acknowledge {
        transactions: vec![transaction(1)],
        participants: members(numbers),
        witnesses: BTreeMap::new(),
    };
    assert_eq!(
        table.apply(&acknowledge(&[1])),
        CommandResult::Acknowledged,
        "unknown transaction"
    );
    assert!(table.records().is_empty(), "an acknowledgement decides nothing");
    table.apply(&Command::Decide(decide(1, Decision::Commit)));
    table.apply(&acknowledge(&[1, 3]));
    assert_eq!(table.records()[&transaction(1)].unacknowledged, members(&[2]));
    table.apply(&Command::Decide(decide(1, Decision::Commit)));
    assert_eq!(
        table.records()[&transaction(1)].unacknowledged,
        members(&[2]),
        "a duplicate Decide must not undo an acknowledgement"
    );
    table.apply(&acknowledge(&[2]));
    assert!(table.records()[&transaction(1)].is_ended());
}

#[test]
fn a_registration_with_missing_records_or_from_a_copy_is_refused() {
    // The table holds generation 2, position 20 at address "a". Each case is the next registration (address,
    // generation, position), and whether the table accepts it.
    let cases = [
        (("a", 2, 20), true),
        (("a", 2, 21), true),
        (("a", 3, 20), true),
        (("b", 3, 21), true),
        (("a", 1, 30), false),
        (("a", 3, 19), false),
        (("a", 2, 19), false),
        (("b", 2, 20), false),
        (("b", 2, 99), false),
    ];
    for ((address, generation, position), accepted) in cases {
        let mut table = DecisionTable::new();
        table.apply(&register(1, "a", witness(2, 20)));
        let before = registration_of(&table, 1);
        let applied = table.apply(&register(1, address, witness(generation, position)));
        if accepted {
            assert_eq!(
                applied,
                CommandResult::Registered,
                "{address} {generation} {position}"
            );
            assert_eq!(registration_of(&table, 1).witness, witness(generation, position));
        } else {
            assert_eq!(
                applied,
                CommandResult::Outdated {
                    known: before.clone()
                },
                "{address} {generation} {position}"
            );
            assert_eq!(
                registration_of(&table, 1),
                before,
                "a refused registration changes nothing"
            );
        }
    }
}

/// Processes that share a journal may change their addresses within a generation, unlike a participant with
/// its own journal.
#[test]
fn addresses_of_a_shared_journal_are_replaced_in_position_order() {
    let one = |address, known| register(1, address, known);
    let shared = |addresses: &[&str], known| register_shared(1, addresses, known);
    let first = shared(&["a", "b"], witness(2, 20));
    let cases = [
        (&first, shared(&["b", "c"], witness(2, 21)), true),
        (&first, shared(&["a", "b"], witness(2, 20)), true),
        (&first, shared(&["a"], witness(2, 19)), false),
        (&first, shared(&["a"], witness(1, 30)), false),
        (&first, shared(&["a"], witness(3, 20)), true),
        (&first, shared(&["a"], witness(3, 19)), false),
        // A process that does not share the journal runs from a copy.
        (&first, one("a", witness(2, 21)), false),
        (&one("a", witness(2, 20)), shared(&["a"], witness(2, 21)), false),
        (&one("a", witness(2, 20)), shared(&["a"], witness(3, 21)), true),
    ];
    for (known, next, accepted) in cases {
        let mut table = applied(&DecisionTable::new(), std::slice::from_ref(known));
        let before = registration_of(&table, 1);
        let result = table.apply(&next);
        let Command::Register { registration, .. } = next else {
            unreachable!("every case is a Register")
        };
        let (expected, after) = match accepted {
            true => (CommandResult::Registered, registration),
            false => (
                CommandResult::Outdated {
                    known: before.clone(),
                },
                before,
            ),
        };
        assert_eq!(
            (result, registration_of(&table, 1)),
            (expected, after),
            "{known:?}"
        );
    }
}

#[test]
fn only_the_recorded_decision_raises_the_witnesses_of_its_voters() {
    let mut table = DecisionTable::new();
    table.apply(&register(1, "a", witness(2, 20)));
    let mut first = decide(1, Decision::Commit);
    first.witnesses = [(participant(1), witness(2, 25)), (participant(2), witness(1, 1))].into();
    table.apply(&Command::Decide(first));
    assert_eq!(registration_of(&table, 1).witness, witness(2, 25));
    let Ok(unknown) = table.registration(&participant(2));
    assert_eq!(unknown, None, "voting registers no participant");
    let mut second = decide(1, Decision::Commit);
    second.witnesses = [(participant(1), witness(2, 99))].into();
    table.apply(&Command::Decide(second));
    assert_eq!(registration_of(&table, 1).witness, witness(2, 25));
}

#[test]
fn a_vote_of_a_later_generation_does_not_outdate_its_pending_registration() {
    let mut table = DecisionTable::new();
    table.apply(&register(1, "a", witness(2, 20)));
    let mut proposal = decide(1, Decision::Commit);
    proposal.witnesses = [(participant(1), witness(3, 25))].into();
    let recorded = table.apply(&Command::Decide(proposal));
    assert!(matches!(recorded, CommandResult::Decided(_)), "{recorded:?}");
    let pending = table.apply(&register(1, "a", witness(3, 22)));
    assert_eq!(pending, CommandResult::Registered);
}

#[test]
fn a_commit_based_on_a_vote_of_an_earlier_generation_is_not_recorded() {
    let mut table = DecisionTable::new();
    table.apply(&register(1, "a", witness(3, 20)));
    let mut proposal = decide(1, Decision::Commit);
    // The position does not matter: the later generation may have another record there.
    proposal.witnesses = [(participant(1), witness(2, 15))].into();
    let before = table.clone();
    let refused = table.apply(&Command::Decide(proposal.clone()));
    assert_eq!(
        refused,
        CommandResult::Superseded {
            participants: members(&[1])
        }
    );
    assert_eq!(table, before);
    // An Abort does not depend on promises.
    proposal.decision = Decision::Abort(AbortReason::Requested);
    let recorded = table.apply(&Command::Decide(proposal));
    assert!(matches!(recorded, CommandResult::Decided(_)), "{recorded:?}");
}

/// If the Abort raised the witness, the participant would look like an old copy at its next start.
#[test]
fn an_abort_with_a_vote_of_an_earlier_generation_does_not_raise_the_registered_witness() {
    let mut table = DecisionTable::new();
    table.apply(&register(1, "a", witness(2, 20)));
    table.apply(&register(1, "b", witness(3, 20)));
    let mut proposal = decide(1, Decision::Abort(AbortReason::Requested));
    proposal.witnesses = [(participant(1), witness(2, 25))].into();
    table.apply(&Command::Decide(proposal));
    assert_eq!(registration_of(&table, 1).witness, witness(3, 20));
    let next_start = table.apply(&register(1, "b", witness(4, 22)));
    assert_eq!(next_start, CommandResult::Registered);
}

#[test]
fn an_acknowledgement_raises_witnesses_unless_its_generation_is_stale() {
    let mut table = DecisionTable::new();
    table.apply(&register(1, "a", witness(2, 20)));
    table.apply(&Command::Decide(decide(1, Decision::Commit)));
    let acknowledge = |known| Command::Acknowledge {
        transactions: vec![transaction(1)],
        participants: members(&[1]),
        witnesses: [(participant(1), known), (participant(2), witness(1, 1))].into(),
    };
    // An acknowledgement of an earlier generation proves nothing about the registered one.
    let before = table.clone();
    table.apply(&acknowledge(witness(1, 30)));
    assert_eq!(table, before);
    table.apply(&acknowledge(witness(2, 25)));
    assert_eq!(table.records()[&transaction(1)].unacknowledged, members(&[2]));
    assert_eq!(registration_of(&table, 1).witness, witness(2, 25));
    // A copy from before the commit lacks its record.
    let refused = table.apply(&register(1, "a", witness(3, 24)));
    assert!(matches!(refused, CommandResult::Outdated { .. }), "{refused:?}");
    // A duplicate changes nothing.
    table.apply(&acknowledge(witness(2, 99)));
    assert_eq!(registration_of(&table, 1).witness, witness(2, 25));
    let Ok(unknown) = table.registration(&participant(2));
    assert_eq!(unknown, None);
}

#[test]
fn closed_transactions_are_forgotten_when_no_member_needs_them_and_then_refused() {
    let mut table = DecisionTable::new();
    for (number, decision) in [
        (1, Decision::Commit),
        (2, Decision::Commit),
        (3, Decision::Abort(AbortReason::Requested)),
        (4, Decision::Commit),
    ] {
        table.apply(&Command::Decide(decide(number, decision)));
    }
    let all = |number| Command::Acknowledge {
        transactions: vec![transaction(number)],
        participants: members(&[1, 2]),
        witnesses: BTreeMap::new(),
    };
    table.apply(&all(1));
    table.apply(&all(4));
    table.apply(&Command::Advance(closing_below(4)));
    table.apply(&Command::Forget {
        transactions: (1..=4).map(transaction).collect(),
    });
    let left = |table: &DecisionTable| table.records().keys().copied().collect::<Vec<_>>();
    // An unacknowledged commit is kept, and so is a transaction that is not closed.
    assert_eq!(left(&table), [transaction(2), transaction(4)]);
    let again = table.apply(&Command::Decide(decide(
        1,
        Decision::Abort(AbortReason::Presumed),
    )));
    let watermark = transaction(4);
    assert_eq!(again, CommandResult::Expired { watermark });
    // Cluster time and watermark are monotonic.
    table.apply(&Command::Advance(closing_below(1)));
    let Ok(horizon) = table.horizon();
    assert_eq!(horizon, closing_below(4));
    // The table returns a retained record regardless of its age.
    let kept = table.apply(&Command::Decide(decide(
        2,
        Decision::Abort(AbortReason::Presumed),
    )));
    assert!(matches!(kept, CommandResult::Decided(record) if record.decision.is_commit()));
    table.apply(&all(2));
    assert_eq!(left(&table), [transaction(4)]);
}

#[test]
fn a_key_stays_bound_until_its_first_transaction_is_forgotten() {
    let mut table = DecisionTable::new();
    assert_eq!(table.apply(&bind("k", 1, 0)), CommandResult::Bound(binding(1, 0)));
    for other in [bind("k", 1, 0), bind("k", 2, 0), bind("k", 2, 1)] {
        assert_eq!(table.apply(&other), CommandResult::Bound(binding(1, 0)));
    }
    assert_eq!(
        table.apply(&bind("other", 2, 1)),
        CommandResult::Bound(binding(2, 1))
    );
    let keys = || Command::Release {
        keys: [("k", 1), ("other", 2), ("none", 3)]
            .map(|(key, number)| (slot(key, None), transaction(number)))
            .into(),
    };
    table.apply(&Command::Decide(decide(1, Decision::Commit)));
    table.apply(&Command::Advance(closing_below(4)));
    table.apply(&keys());
    // The commit is kept for a member that has not acknowledged it, and so is its key; the other transaction
    // was never decided.
    assert_eq!(table.apply(&bind("k", 4, 0)), CommandResult::Bound(binding(1, 0)));
    assert_eq!(table.binding(&slot("other", None)), Ok(None));
    table.apply(&Command::Acknowledge {
        transactions: vec![transaction(1)],
        participants: members(&[1, 2]),
        witnesses: BTreeMap::new(),
    });
    assert!(table.records().is_empty());
    let watermark = transaction(4);
    assert_eq!(
        table.apply(&bind("k", 3, 0)),
        CommandResult::Expired { watermark }
    );
    assert_eq!(
        table.apply(&bind("k", 4, 5)),
        CommandResult::Bound(binding(4, 5)),
        "the key is free"
    );
    table.apply(&keys());
    assert_eq!(table.binding(&slot("k", None)), Ok(Some(binding(4, 5))));
}

#[test]
fn keys_are_scoped_per_client() {
    let mut table = applied(&DecisionTable::new(), &[at_level(Level::OWNERSHIP)]);
    let mut assert_binds =
        |asked: Command, known: KeyBinding| assert_eq!(try_bind(&mut table, &asked), known);
    assert_binds(bind_as("a", "k", 1, 0), owned("a", 1, 0));
    assert_binds(bind_as("b", "k", 2, 0), owned("b", 2, 0));
    assert_binds(bind_as("a", "k", 3, 0), owned("a", 1, 0));
    assert_binds(bind_as("b", "k", 3, 1), owned("b", 2, 0));
    assert_binds(bind("l", 3, 0), binding(3, 0));
    for client in ["a", "b"] {
        assert_binds(bind_as(client, "l", 4, 0), binding(3, 0));
    }
    // Once the transaction of `a` is closed, another client takes the shared slot, and `b` keeps its
    // transaction.
    table.apply(&Command::Advance(closing_below(2)));
    let mut assert_binds =
        |asked: Command, known: KeyBinding| assert_eq!(try_bind(&mut table, &asked), known);
    assert_binds(bind_as("c", "k", 4, 0), owned("c", 4, 0));
    assert_binds(bind_as("b", "k", 5, 0), owned("b", 2, 0));
    assert_binds(bind_as("a", "k", 5, 0), owned("a", 5, 0));
    table.apply(&Command::Advance(closing_below(6)));
    let bound = table.bindings().iter();
    let keys = bound.map(|(slot, binding)| (slot.clone(), binding.transaction));
    let keys = keys.collect();
    table.apply(&Command::Release { keys });
    assert!(table.bindings().is_empty());
}

/// A caller without a certificate may belong to any client: during a TLS rollout, only some of a client's
/// processes have certificates.
#[test]
fn a_plaintext_caller_finds_its_binding_among_those_of_all_clients() {
    let mut table = applied(&DecisionTable::new(), &[at_level(Level::OWNERSHIP)]);
    let mut assert_binds =
        |asked: Command, known: KeyBinding| assert_eq!(try_bind(&mut table, &asked), known);
    assert_binds(bind_as("a", "k", 1, 0), owned("a", 1, 0));
    assert_binds(bind_as("b", "k", 2, 1), owned("b", 2, 1));
    assert_binds(bind_as("c", "k", 3, 2), owned("c", 3, 2));
    for (request, client) in [(0, "a"), (1, "b"), (2, "c")] {
        assert_binds(bind("k", 4, request), owned(client, request + 1, request));
    }
    assert_binds(bind("k", 4, 7), owned("a", 1, 0));
    // The first transaction is closed, and then its key is released.
    table.apply(&Command::Advance(closing_below(2)));
    for _ in 0..2 {
        for (request, client) in [(1, "b"), (2, "c")] {
            assert_eq!(
                try_bind(&mut table, &bind("k", 4, request)),
                owned(client, request + 1, request)
            );
        }
        let keys = vec![(slot("k", None), transaction(1))];
        table.apply(&Command::Release { keys });
    }
    let mut assert_binds =
        |asked: Command, known: KeyBinding| assert_eq!(try_bind(&mut table, &asked), known);
    assert_binds(bind_as("b", "k", 4, 1), owned("b", 2, 1));
    // If two clients have sent the same request, only the transaction id distinguishes them.
    assert_binds(bind_as("d", "k", 4, 1), owned("d", 4, 1));
    assert_binds(bind("k", 4, 1), owned("d", 4, 1));
    assert_eq!(
        try_bind(&mut table, &bind("k", 5, 1)).request_hash,
        RequestHash::NONE
    );
}

#[test]
fn clients_and_keys_with_similar_names_share_no_binding() {
    let mut table = applied(&DecisionTable::new(), &[at_level(Level::OWNERSHIP)]);
    let clients = ["shop", "shop1", "shop2", "shop10", "shop-admin"];
    for _ in 0..2 {
        let pairs = clients
            .iter()
            .flat_map(|client| ["1", "11", "01"].map(|key| (client, key)));
        for ((client, key), number) in pairs.zip(1..) {
            let bound = try_bind(&mut table, &bind_as(client, key, number, 0));
            assert_eq!(bound, owned(client, number, 0), "{client} {key}");
        }
    }
}

#[test]
fn the_holder_of_a_certificate_binds_a_key_once_under_any_name() {
    // Returns the transaction that the key is bound to.
    let bound = |table: &mut DecisionTable, name: &str, holder: u8, number: u8| {
        let binding = KeyBinding {
            holder: Some(unanimo_core::table::HolderId([holder; 16])),
            ..owned(name, number, 0)
        };
        let key = IdempotencyKey::new("k").unwrap();
        try_bind(
            table,
            &Command::Bind {
                key,
                binding,
                after: None,
            },
        )
        .transaction
    };
    let mut table = applied(&DecisionTable::new(), &[at_level(Level::KEY_HOLDERS)]);
    // The first holder has the shared slot, and the second one a slot of its own.
    assert_eq!(bound(&mut table, "a", 1, 1), transaction(1));
    assert_eq!(bound(&mut table, "b", 2, 2), transaction(2));
    assert_eq!(bound(&mut table, "a2", 1, 3), transaction(1));
    assert_eq!(bound(&mut table, "b2", 2, 3), transaction(2));
    // Several holders may still share a name.
    assert_eq!(bound(&mut table, "b", 3, 3), transaction(2));
    // The first transaction is closed, and then its key is released.
    table.apply(&Command::Advance(closing_below(2)));
    assert_eq!(bound(&mut table, "b2", 2, 3), transaction(2));
    let keys = vec![(slot("k", None), transaction(1))];
    table.apply(&Command::Release { keys });
    assert_eq!(bound(&mut table, "b2", 2, 3), transaction(2));
    assert_eq!(bound(&mut table, "a2", 1, 3), transaction(3));

    // Nodes of an earlier version know no holders, and all tables must agree.
    let mut earlier = applied(&DecisionTable::new(), &[at_level(Level::RECOVERY)]);
    assert_eq!(bound(&mut earlier, "a", 1, 1), transaction(1));
    assert_eq!(earlier.binding(&slot("k", None)), Ok(Some(owned("a", 1, 0))));
    assert_eq!(bound(&mut earlier, "a2", 1, 2), transaction(2));
}

#[test]
fn ownership_is_ignored_below_its_level() {
    let revoked_by = |by: Option<&str>| Command::Revoke {
        serial: "07".parse().unwrap(),
        revocation: Revocation {
            expires: Timestamp::from_unix_ms(9),
            by: by.map(|serial| serial.parse().unwrap()),
        },
    };
    for (level, counts) in [(Level::AUDIT, false), (Level::OWNERSHIP, true)] {
        let begun = applied(&DecisionTable::new(), &[at_level(level)]);
        let with = [
            bind_as("a", "k", 1, 0),
            bind_as("b", "k", 2, 0),
            revoked_by(Some("01")),
        ];
        // An earlier version reads the same entries without their new fields.
        let without = [bind("k", 1, 0), bind("k", 2, 0), revoked_by(None)];
        let differ = applied(&begun, &with) != applied(&begun, &without);
        assert_eq!(differ, counts, "level {level}");
    }
}

fn at_level(level: Level) -> Command {
    Command::Configure(Setting::Level {
        level,
        identity: ClusterIdentity::from_u128(7),
        window: Duration::from_millis(1),
    })
}

#[test]
fn a_replayed_release_does_not_release_a_later_binding() {
    let release = Command::Release {
        keys: vec![(slot("k", None), transaction(1))],
    };
    let log = [
        bind("k", 1, 0),
        Command::Advance(closing_below(2)),
        release,
        bind("k", 2, 0),
        Command::Advance(closing_below(3)),
    ];
    let table = applied(&DecisionTable::new(), &log);
    assert_eq!(applied(&table, &log), table);
}

/// The first settings of a cluster, with this retention window.
fn settings(window: Duration) -> Command {
    Command::Configure(Setting::Level {
        level: Level::SETTINGS,
        identity: ClusterIdentity::from_u128(7),
        window,
    })
}

/// Advances cluster time to this many seconds, and closes all ids that are older than that time by more than
/// the retention period.
fn advance(seconds: u64, window: Duration) -> Command {
    let time = Timestamp::from_unix_ms(seconds * 1000);
    let watermark = TransactionId::first_at(time.before(retained_for(window)));
    Command::Advance(Horizon { time, watermark })
}

fn forget(transaction: TransactionId) -> Command {
    let transactions = vec![transaction];
    Command::Forget { transactions }
}

#[test]
fn the_retention_window_of_a_decision_counts_from_its_record_and_not_from_its_id() {
    const WINDOW: Duration = Duration::from_secs(100);
    selected_mutant::plant();
    let whole = retained_for(WINDOW).as_secs() + 1;
    for decision in [Decision::Commit, Decision::Abort(AbortReason::Requested)] {
        let mut table = applied(&DecisionTable::new(), &[settings(WINDOW), advance(1000, WINDOW)]);
        // The initiator's clock is slow by nearly the window.
        let id = TransactionId::new(Timestamp::from_unix_ms(901_000), 1);
        let mut proposal = decide(1, decision);
        proposal.transaction = id;
        proposal.unacknowledged = Members::new();
        let key = IdempotencyKey::new("invoice 4711").unwrap();
        let binding = KeyBinding {
            transaction: id,
            request_hash: hash(0),
            owner: None,
            holder: None,
            others: BTreeSet::new(),
            attempt: Default::default(),
        };
        let bind = Command::Bind {
            key,
            binding: binding.clone(),
            after: None,
        };
        assert_eq!(table.apply(&bind), CommandResult::Bound(binding.clone()));
        table.apply(&Command::Decide(proposal.clone()));
        let other = KeyBinding {
            transaction: TransactionId::new(Timestamp::from_unix_ms(1_010_000), 2),
            ..binding.clone()
        };
        let again = Command::Bind {
            key: IdempotencyKey::new("invoice 4711").unwrap(),
            binding: other,
            after: None,
        };
        for seconds in [1010, 1000 + whole - 1] {
            table.apply(&advance(seconds, WINDOW));
            table.apply(&forget(id));
            let Ok(horizon) = table.horizon();
            assert!(horizon.has_closed(id), "the id is closed");
            assert!(table.records().contains_key(&id), "at {seconds} s");
            assert_eq!(
                table.apply(&again),
                CommandResult::Bound(binding.clone()),
                "at {seconds} s"
            );
        }
        table.apply(&advance(1000 + whole, WINDOW));
        table.apply(&forget(id));
        assert!(table.records().is_empty());
        let watermark = table.horizon().unwrap().watermark;
        assert_eq!(
            table.apply(&Command::Decide(proposal)),
            CommandResult::Expired { watermark }
        );
    }
}

#[test]
fn the_retention_of_earlier_records_counts_from_the_first_settings_and_cluster_time() {
    const WINDOW: Duration = Duration::from_secs(100);
    let id = TransactionId::new(Timestamp::from_unix_ms(1_000), 1);
    let mut proposal = decide(1, Decision::Commit);
    proposal.transaction = id;
    proposal.unacknowledged = Members::new();
    let decided = Command::Decide(proposal);
    let older = [
        decided.clone(),
        advance(90, WINDOW),
        settings(WINDOW),
        advance(150, WINDOW),
    ];
    let new = [
        settings(WINDOW),
        decided,
        advance(90, WINDOW),
        advance(150, WINDOW),
    ];
    for log in [older, new] {
        let mut table = applied(&DecisionTable::new(), &log);
        table.apply(&forget(id));
        assert!(table.records().contains_key(&id), "{log:?}");
        table.apply(&advance(90 + retained_for(WINDOW).as_secs() + 1, WINDOW));
        table.apply(&forget(id));
        assert!(table.records().is_empty(), "{log:?}");
    }
}

#[test]
fn a_removed_participant_that_returns_with_missing_records_is_refused() {
    let mut table = applied(&DecisionTable::new(), &[settings(Duration::from_secs(9))]);
    table.apply(&register(1, "a", witness(5, 70)));
    let remove = Command::Unregister {
        participant: participant(1),
    };
    assert_eq!(table.apply(&remove), CommandResult::Unregistered);
    assert!(registration_of(&table, 1).is_removed());
    // The participant lost its disk, and with it its promises.
    let refused = table.apply(&register(1, "b", witness(1, 0)));
    assert!(matches!(refused, CommandResult::Outdated { .. }), "{refused:?}");
    // A participant with complete data is accepted.
    assert_eq!(
        table.apply(&register(1, "b", witness(6, 70))),
        CommandResult::Registered
    );
    let mut rests_on_an_earlier_generation = decide(1, Decision::Commit);
    rests_on_an_earlier_generation.witnesses = [(participant(1), witness(5, 70))].into();
    let asked_again = table.apply(&Command::Decide(rests_on_an_earlier_generation));
    assert!(
        matches!(asked_again, CommandResult::Superseded { .. }),
        "{asked_again:?}"
    );
}

#[test]
fn settings_start_with_their_level_and_change_individually() {
    let mut table = DecisionTable::new();
    let window = Command::Configure(Setting::Window(Duration::from_secs(5)));
    assert_eq!(
        table.apply(&window),
        CommandResult::Configured(None),
        "no settings yet"
    );
    let CommandResult::Configured(Some(begun)) = table.apply(&settings(Duration::from_secs(9))) else {
        panic!("a cluster at this level has settings");
    };
    assert_eq!(begun.window, Duration::from_secs(9));
    // A duplicate proposal of another leader changes neither the identity nor the window.
    let again = Command::Configure(Setting::Level {
        level: Level::SETTINGS,
        identity: ClusterIdentity::from_u128(8),
        window: Duration::from_secs(1),
    });
    assert_eq!(table.apply(&again), CommandResult::Configured(Some(begun)));
    let lost = ClusterIdentity::from_u128(3);
    assert!(!begun.admits(lost) && begun.admits(begun.identity));
    table.apply(&window);
    table.apply(&Command::Configure(Setting::Predecessor {
        identity: lost,
        accepted: Timestamp::default(),
    }));
    let settings = table.settings().unwrap().unwrap();
    assert_eq!(settings.window, Duration::from_secs(5));
    assert!(settings.admits(lost) && settings.admits(begun.identity));
}

fn commands() -> impl Strategy<Value = Command> {
    let some_participant = || (1u8..=3).prop_map(participant);
    let some_witness = || (0u64..4, 0u64..6).prop_map(|(generation, position)| witness(generation, position));
    let some_members = || btree_set(some_participant(), 1..=3).prop_map(Members::from_iter);
    let decision = prop_oneof![
        Just(Decision::Commit),
        Just(Decision::Abort(AbortReason::Requested))
    ];
    let proposal = (
        1u8..=3,
        decision,
        0u8..2,
        some_members(),
        btree_map(some_participant(), some_witness(), 0..3),
    )
        .prop_map(|(number, decision, request, members, witnesses)| Proposal {
            transaction: transaction(number),
            decision,
            request_hash: hash(request),
            unacknowledged: members.clone(),
            members,
            witnesses,
            decided_at: Timestamp::from_unix_ms(7),
            results: Default::default(),
        });
    prop_oneof![
        proposal.prop_map(Command::Decide),
        (
            btree_set(1u8..=3, 1..3),
            some_members(),
            btree_map(some_participant(), some_witness(), 0..3)
        )
            .prop_map(|(numbers, participants, witnesses)| Command::Acknowledge {
                transactions: numbers.into_iter().map(transaction).collect(),
                participants,
                witnesses,
            }),
        (1u8..=3, prop_oneof![Just("a"), Just("b")], some_witness())
            .prop_map(|(number, address, witness)| register(number, address, witness)),
        // Each change of the addresses takes a new position.
        (1u8..=3, some_witness()).prop_map(|(number, witness)| {
            let address = format!("{}{}", witness.generation, witness.position);
            register_shared(number, &["a", &address], witness)
        }),
        (1u8..=4).prop_map(|number| Command::Advance(closing_below(number))),
        btree_set(1u8..=3, 1..3).prop_map(|numbers| Command::Forget {
            transactions: numbers.into_iter().map(transaction).collect(),
        }),
        (some_key(), some_client(), 1u8..=4, 0u8..2).prop_map(|(key, client, number, request)| {
            match client {
                Some(client) => bind_as(client, key, number, request),
                None => bind(key, number, request),
            }
        }),
        (some_key(), some_client(), 1u8..=4).prop_map(|(key, client, number)| Command::Release {
            keys: vec![(slot(key, client), transaction(number))],
        }),
        (0u64..4, any::<bool>()).prop_map(|(time, fails)| audit(time, fails)),
        (1u8..=2, 0u64..6).prop_map(|(number, expires)| revoke(number, expires)),
    ]
}

fn some_key() -> impl Strategy<Value = &'static str> {
    prop_oneof![Just("k"), Just("l")]
}

fn some_client() -> impl Strategy<Value = Option<&'static str>> {
    prop_oneof![Just(None), Just(Some("a")), Just(Some("b"))]
}

fn revoke(number: u8, expires: u64) -> Command {
    Command::Revoke {
        serial: number.to_string().parse().unwrap(),
        revocation: Revocation {
            expires: Timestamp::from_unix_ms(expires),
            by: None,
        },
    }
}

#[test]
fn a_certificate_is_revoked_until_it_expires() {
    let mut table = DecisionTable::new();
    let revoked = |table: &DecisionTable| {
        let Ok(revoked) = table.revoked();
        revoked.keys().map(ToString::to_string).collect::<Vec<_>>()
    };
    let undone = [revoke(3, 3), revoke(3, 0), revoke(4, 0)];
    for command in [revoke(1, 3), revoke(2, 2), revoke(1, 2)].iter().chain(&undone) {
        table.apply(command);
    }
    assert_eq!(revoked(&table), ["01", "02"]);
    table.apply(&Command::Advance(closing_below(2)));
    assert_eq!(revoked(&table), ["01"]);
    table.apply(&revoke(2, 2));
    assert_eq!(revoked(&table), ["01"]);
    table.apply(&Command::Advance(closing_below(3)));
    assert!(revoked(&table).is_empty());
}

fn audit(time: u64, fails: bool) -> Command {
    Command::Audit(AuditEntry {
        time: Timestamp::from_unix_ms(time),
        number: 0,
        caller: "operator/alice".to_owned(),
        node: 1,
        command: "TakeSnapshot".to_owned(),
        failure: fails.then(|| "refused".to_owned()),
    })
}

/// A horizon that closes the transactions with smaller numbers.
fn closing_below(number: u8) -> Horizon {
    Horizon {
        time: Timestamp::from_unix_ms(number.into()),
        watermark: transaction(number),
    }
}

/// Logs that a correct leader may write. They never acknowledge an undecided transaction, because a replay
/// after a later decision would count the acknowledgement. They never forget an open or recent transaction,
/// bind a key that is already bound, or release a key whose binding is still valid. They never undo a
/// revocation, because a replay would restore it.
fn logs() -> impl Strategy<Value = Vec<Command>> {
    let level = prop_oneof![
        Just(None),
        Just(Some(Level::SETTINGS)),
        Just(Some(Level::OWNERSHIP))
    ];
    (vec(commands(), 1..25), level).prop_map(|(mut log, level)| {
        let mut table = DecisionTable::new();
        if let Some(level) = level {
            log.insert(0, at_level(level));
        }
        log.retain(|command| {
            let Ok(horizon) = table.horizon();
            let too_early = match command {
                Command::Acknowledge { transactions, .. } => {
                    !transactions.iter().all(|id| table.records().contains_key(id))
                }
                Command::Forget { transactions } => {
                    let Ok(settings) = table.settings();
                    let is_due = |id| {
                        let record: Option<&DecisionRecord> = table.records().get(id);
                        record.is_none_or(|record| record.may_be_forgotten(*id, horizon, settings))
                    };
                    let is_due = |id| settings.is_none() || is_due(id);
                    !transactions
                        .iter()
                        .all(|id| horizon.has_closed(*id) && is_due(id))
                }
                Command::Bind { .. } => {
                    let mut after = table.clone();
                    matches!(after.apply(command), CommandResult::Bound(_)) && after == table
                }
                Command::Release { keys } => !keys.iter().all(|(slot, transaction)| {
                    let Ok(binding) = table.binding(slot);
                    let is_of_transaction = |binding: KeyBinding| binding.transaction == *transaction;
                    binding.is_some_and(is_of_transaction) && !is_bound(&table, slot)
                }),
                Command::Decide(_)
                | Command::Register { .. }
                | Command::Advance(_)
                | Command::Configure(_)
                | Command::Unregister { .. }
                | Command::Audit(_) => false,
                Command::Revoke { revocation, .. } => revocation.expires == Timestamp::default(),
            };
            if !too_early {
                table.apply(command);
            }
            !too_early
        });
        log
    })
}

fn applied(table: &DecisionTable, commands: &[Command]) -> DecisionTable {
    let mut table = table.clone();
    for command in commands {
        table.apply(command);
    }
    table
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(2000) })]

    #[test]
    fn replaying_any_part_of_the_log_changes_nothing(
        log in logs(),
        from in any::<prop::sample::Index>(),
        to in any::<prop::sample::Index>(),
    ) {
        let table = applied(&DecisionTable::new(), &log);
        let (from, to) = (from.index(log.len() + 1), to.index(log.len() + 1));
        let stretch = &log[from.min(to)..from.max(to)];
        prop_assert_eq!(applied(&table, stretch), table.clone());
        prop_assert_eq!(applied(&applied(&table, stretch), &log[from..]), table);
    }

    #[test]
    fn a_snapshot_may_be_taken_while_commands_are_applied(
        log in logs(),
        taken_at in any::<prop::sample::Index>(),
        ahead in any::<prop::sample::Index>(),
    ) {
        let (taken_at, ahead) = (taken_at.index(log.len() + 1), ahead.index(log.len() + 1));
        let snapshot = applied(&DecisionTable::new(), &log[..taken_at.max(ahead)]);
        let behind = taken_at.min(ahead);
        let table = applied(&DecisionTable::new(), &log);
        prop_assert_eq!(applied(&snapshot, &log[behind..]), table);
    }

    #[test]
    fn decisions_are_immutable_and_witnesses_monotonic(log in logs()) {
        let mut table = DecisionTable::new();
        for command in &log {
            let before = table.clone();
            table.apply(command);
            let Ok(horizon) = table.horizon();
            for (id, record) in before.records() {
                let Some(after) = table.records().get(id) else {
                    prop_assert!(horizon.has_closed(*id), "{id} was forgotten before it was closed");
                    continue;
                };
                prop_assert_eq!(&after.decision, &record.decision);
                prop_assert_eq!(after.request_hash, record.request_hash);
                prop_assert!(after.unacknowledged.is_subset(&record.unacknowledged));
            }
            for number in 1..=3 {
                let (Ok(was), Ok(is)) = (
                    before.registration(&participant(number)),
                    table.registration(&participant(number)),
                );
                if let Some(was) = was {
                    let is = is.expect("no participant is forgotten");
                    prop_assert!(is.witness.generation >= was.witness.generation);
                    prop_assert!(is.witness.position >= was.witness.position);
                }
            }
        }
    }
}
