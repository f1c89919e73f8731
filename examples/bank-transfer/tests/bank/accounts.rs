//! The bank as a resource manager: prepare, commit, abort and recovery.

use bytes::Bytes;
use futures::FutureExt as _;
use reference_bank::{AccountId, BankError, Cents, Operation};
use unanimo_participant::{Durable, ResourceError, ResourceManager};
use unanimo_table::CheckpointStep;

use crate::world::{ACCOUNTS, World, cents, credit, debit, id, transfer, tx};

#[test]
fn commit_changes_both_accounts_and_abort_changes_neither() {
    let mut world = World::new([100, 0, 0]);
    assert_eq!(world.prepare(1, transfer(0, 1, 60)), None);
    assert_eq!(world.prepare(2, transfer(0, 2, 40)), None);
    assert_eq!(
        world.balances(),
        [100, 0, 0],
        "nothing is visible before the decision"
    );
    world.commit(1, transfer(0, 1, 60));
    world.abort(2);
    assert_eq!(world.balances(), [40, 60, 0]);
    assert_eq!(world.ledger(), [tx(1)]);
    assert_eq!(
        world.prepare(3, debit(0, 40)),
        None,
        "the second transaction's holds are released"
    );
}

#[test]
fn impossible_operations_are_refused_with_the_reason() {
    let mut world = World::new([100, 0, Cents::MAX.get()]);
    let elsewhere = Operation::Debit {
        account: id("south-000001"),
        amount: cents(1),
    };
    let unknown = Operation::Credit {
        account: id("north-999999"),
        amount: cents(1),
    };
    let cases = [
        (
            debit(0, 101),
            "insufficient funds: north-000001 has 1.00 available, 1.01 is needed",
        ),
        (debit(1, 1), "insufficient funds: north-000002 has 0.00 available"),
        (transfer(1, 0, 1), "insufficient funds: north-000002"),
        (
            credit(2, 1),
            "balance too large: north-000003 cannot take another 0.01",
        ),
        (unknown, "unknown account: north-999999"),
        (elsewhere, "unknown account: south-000001"),
    ];
    for (operation, says) in cases {
        let reason = world.prepare(1, operation).unwrap();
        assert!(reason.starts_with(says), "{reason}");
    }
    let reason = world.prepare_bytes(1, Bytes::from_static(b"\xff\xff")).unwrap();
    assert!(reason.starts_with("malformed operation: "), "{reason}");
    assert_eq!(world.prepare(2, debit(0, 100)), None, "refusals hold nothing");
}

#[test]
fn commit_is_idempotent() {
    let mut world = World::new([100, 0, 0]);
    assert_eq!(world.prepare(1, debit(0, 30)), None);
    world.commit(1, debit(0, 30));
    world.commit(1, debit(0, 30));
    let mut world = world.crash(0);
    world.restore(1, debit(0, 30));
    assert_eq!(
        world.prepare(2, debit(0, 70)),
        None,
        "an applied operation has no holds"
    );
    world.commit(1, debit(0, 30));
    assert_eq!(world.balances(), [70, 0, 0]);
}

#[test]
fn a_commit_is_visible_and_idempotent_before_its_sync_and_starts_no_checkpoint() {
    let mut world = World::new([100, 0, 0]);
    assert_eq!(world.prepare(1, debit(0, 30)), None);
    for _ in 0..2 {
        let committing = world.bank.commit(tx(1), debit(0, 30).encode());
        assert_eq!(committing.now_or_never().unwrap().unwrap(), Durable::AfterSync);
    }
    assert_eq!((world.balances(), world.ledger()), (vec![70, 0, 0], vec![tx(1)]));
    assert_eq!(world.writer.step(), CheckpointStep::Idle);
}

#[test]
fn a_retried_prepare_holds_once_and_a_restart_keeps_the_balance() {
    let mut world = World::new([100, 0, 0]);
    for _ in 0..2 {
        assert_eq!(world.prepare(1, debit(0, 70)), None);
    }
    world.commit(1, debit(0, 70));
    for _ in 0..2 {
        assert!(world.prepare(2, debit(0, 31)).is_some());
        assert_eq!(world.prepare(2, debit(0, 30)), None);
        world = world.crash(0);
    }
}

#[test]
fn holds_are_restored_after_a_restart() {
    let mut world = World::new([100, 0, 0]);
    assert_eq!(world.prepare(1, debit(0, 80)), None);
    world = world.crash(0);
    world.restore(1, debit(0, 80));
    assert!(world.prepare(2, debit(0, 21)).is_some());
    assert_eq!(world.prepare(3, debit(0, 20)), None);
    world.commit(1, debit(0, 80));
    assert_eq!(world.balances(), [20, 0, 0]);
}

#[test]
fn a_commit_lost_in_a_crash_can_be_redone_despite_concurrent_prepares() {
    // The credit is visible before it is durable, so the crash may lose it, depending on the seed.
    for seed in 0..16 {
        let mut world = World::new([0, 0, 0]);
        assert_eq!(world.prepare(1, credit(0, 50)), None);
        drop(world.start_commit(1, credit(0, 50)));
        assert_eq!(world.balances(), [50, 0, 0]);
        let promised = world.bank.prepare(tx(2), debit(0, 50).encode()).now_or_never();
        assert!(
            promised.is_none(),
            "the debit must wait until the credit is durable"
        );
        world = world.crash(seed);
        world.restore(1, credit(0, 50));
        world.commit(1, credit(0, 50));
        assert_eq!(world.balances(), [50, 0, 0]);
        assert_eq!(world.prepare(2, debit(0, 50)), None);
    }
}

#[test]
fn a_credit_can_be_spent_once_it_is_durable() {
    let mut world = World::new([0, 0, 0]);
    assert_eq!(world.prepare(1, credit(0, 50)), None);
    let mut committing = world.start_commit(1, credit(0, 50));
    assert!(
        world.prepare(2, debit(0, 51)).is_some(),
        "the debit exceeds the balance"
    );
    assert!(
        committing.as_mut().now_or_never().is_some(),
        "the debit was refused before the credit was durable"
    );
    drop(world.start_commit(3, credit(0, 10)));
    assert_eq!(world.prepare(4, debit(0, 60)), None);
}

#[test]
fn aborting_an_unknown_transaction_succeeds() {
    let world = World::new([100, 0, 0]);
    world.abort(9);
    assert_eq!(world.balances(), [100, 0, 0]);
}

#[test]
fn accounts_that_do_not_match_the_journal_stop_the_bank() {
    let mut world = World::new([100, 0, 0]);
    assert_eq!(world.prepare(1, debit(0, 30)), None);
    world.commit(1, debit(0, 30));
    let again = world
        .bank
        .prepare(tx(1), debit(0, 30).encode())
        .now_or_never()
        .unwrap()
        .unwrap_err();
    assert!(matches!(&again, ResourceError::Failed { .. }), "{again}");
    assert!(
        again.to_string().contains("receives a Prepare after its commit"),
        "{again}"
    );
    // This transaction was never prepared.
    let unpromised = world
        .bank
        .commit(tx(2), debit(0, 71).encode())
        .now_or_never()
        .unwrap()
        .unwrap_err();
    assert!(
        unpromised.to_string().contains("which cannot be applied"),
        "{unpromised}"
    );
    let unreadable = world
        .bank
        .commit(tx(3), Bytes::from_static(b"?"))
        .now_or_never()
        .unwrap()
        .unwrap_err();
    assert!(
        matches!(&unreadable, ResourceError::Failed { .. }),
        "{unreadable}"
    );
    assert_eq!((world.balances(), world.ledger()), (vec![70, 0, 0], vec![tx(1)]));
}

#[test]
fn a_failed_checkpoint_is_not_acknowledged() {
    let mut world = World::new([100, 0, 0]);
    assert_eq!(world.prepare(1, debit(0, 30)), None);
    let committing = world.start_commit(1, debit(0, 30));
    world.table.fail_next_checkpoint();
    assert_eq!(world.writer.step(), CheckpointStep::Failed);
    let error = committing.now_or_never().unwrap().unwrap_err();
    assert!(matches!(error, ResourceError::Failed { .. }), "{error}");
    let later = world
        .bank
        .prepare(tx(2), debit(0, 1).encode())
        .now_or_never()
        .unwrap()
        .unwrap_err();
    assert!(matches!(later, ResourceError::Failed { .. }), "{later}");
}

#[test]
fn loading_accounts_is_atomic_and_idempotent() {
    let mut world = World::new([100, 0, 0]);
    let load = |world: &mut World, accounts: &[(AccountId, Cents)]| {
        let bank = world.bank.clone();
        let mut loading = Box::pin(bank.load(accounts));
        let first_poll = loading.as_mut().now_or_never();
        world.checkpoint();
        first_poll.or_else(|| loading.now_or_never()).unwrap()
    };
    load(&mut world, &[(id(ACCOUNTS[0]), cents(100))]).unwrap();
    let refused = [
        (
            vec![(id("north-000009"), cents(1)), (id(ACCOUNTS[1]), cents(5))],
            "already open with balance 0.00",
        ),
        (
            vec![(id("north-000009"), cents(1)), (id("south-000001"), cents(5))],
            "belongs to bank-south",
        ),
        (
            vec![(id("north-000009"), cents(1)), (id("north-000009"), cents(5))],
            "is listed with different balances",
        ),
        (
            vec![(id(ACCOUNTS[0]), cents(100)); 10_001],
            "too many for one call",
        ),
    ];
    for (accounts, says) in refused {
        let error = load(&mut world, &accounts).unwrap_err();
        assert!(
            matches!(&error, BankError::Refused { what } if what.contains(says)),
            "{error}"
        );
    }
    assert_eq!(world.balances(), [100, 0, 0], "a refused load changes nothing");
    let totals = world.bank.totals().unwrap();
    assert_eq!(
        (totals.accounts, totals.balance, totals.ledger_entries),
        (3, 100, 0)
    );
}

#[test]
fn lists_are_paginated() {
    let mut world = World::new([100, 0, 0]);
    for number in 1..=5 {
        assert_eq!(world.prepare(number, debit(0, 1)), None);
        world.commit(number, debit(0, 1));
    }
    let first = world.bank.ledger(None, 2).unwrap();
    let second = world.bank.ledger(Some(tx(2)), 2).unwrap();
    assert_eq!(first, [(tx(1), debit(0, 1)), (tx(2), debit(0, 1))]);
    assert_eq!(second, [(tx(3), debit(0, 1)), (tx(4), debit(0, 1))]);
    assert_eq!(world.bank.ledger(Some(tx(5)), 2).unwrap(), []);
    let accounts = world.bank.accounts(Some(id(ACCOUNTS[0])), 1).unwrap();
    assert_eq!(accounts, [(id(ACCOUNTS[1]), cents(0))]);
}
