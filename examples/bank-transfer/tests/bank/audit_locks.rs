//! Locks of audits at one bank and at two: the order of waiters, and the sums read.

use std::pin::Pin;
use std::time::Duration;

use futures::FutureExt as _;
use reference_bank::bank_with_audits::BankWithAudits;
use reference_bank::{BankRequest, Cents, Redo};
use tokio::time::Instant;
use unanimo_core::{Cause, Timestamp};
use unanimo_participant::{LockHolder, Preparation, ResourceError, ResourceManager};

use crate::world::{WorldOf, cents, commit_and_sync, credit, debit, id, tx};

type World = WorldOf<BankWithAudits>;
type PrepareFuture = Pin<Box<dyn Future<Output = Result<Preparation, ResourceError>>>>;

/// Prepares an audit whose cut is far in the past, so that all new transfers wait for it.
fn start_audit(bank: &BankWithAudits, number: usize) -> PrepareFuture {
    start(
        bank,
        number,
        BankRequest::Audit {
            cut: Timestamp::from_unix_ms(0),
        },
    )
}

fn start(bank: &BankWithAudits, number: usize, asked: BankRequest) -> PrepareFuture {
    let bank = bank.clone();
    Box::pin(async move { bank.prepare(tx(number), asked.encode()).await })
}

fn poll_once(preparing: &mut PrepareFuture) -> Option<Preparation> {
    preparing.as_mut().now_or_never().map(Result::unwrap)
}

fn yes_with_sum(total: u64) -> Preparation {
    Preparation::Yes {
        redo: Redo::Audited { total }.encode(),
    }
}

#[track_caller]
fn refusal(answer: Preparation) -> String {
    match answer {
        Preparation::No { reason } => reason,
        Preparation::NoWith(reason) => reason.to_string(),
        other => panic!("not refused: {other:?}"),
    }
}

#[test]
fn an_audit_of_an_idle_bank_does_not_wait() {
    let mut world = World::new([100, 20, 3]);
    let mut audit = start_audit(&world.bank, 1);
    assert_eq!(poll_once(&mut audit), Some(yes_with_sum(123)));
    let commit = world.bank.clone();
    let mut committing = Box::pin(async move {
        let redo = Redo::Audited { total: 123 }.encode();
        commit_and_sync(&commit, tx(1), redo).await
    });
    assert!(
        committing.as_mut().now_or_never().is_none(),
        "commit acknowledged before sync"
    );
    world.checkpoint();
    committing.now_or_never().unwrap().unwrap();
    assert_eq!(world.bank.audits(None, 10).unwrap(), [(tx(1), 123)]);
    assert!(world.ledger().is_empty(), "an audit moves no money");
}

#[test]
fn an_audit_whose_sum_overflows_is_refused_and_holds_no_lock() {
    let mut world = World::new([Cents::MAX.get(); 3]);
    let reason = refusal(poll_once(&mut start_audit(&world.bank, 1)).unwrap());
    assert!(reason.starts_with("total balance overflows 64 bits"), "{reason}");
    assert_eq!(world.prepare(2, debit(0, 1)), None);
}

#[tokio::test(start_paused = true)]
async fn an_audit_waits_for_prepared_transfers_and_blocks_later_ones() {
    let mut world = World::new([100, 0, 0]);
    assert_eq!(world.prepare(1, debit(0, 30)), None);
    let mut audit = start_audit(&world.bank, 2);
    assert_eq!(poll_once(&mut audit), None, "a transfer is prepared");
    let mut later = start(&world.bank, 3, BankRequest::Move(debit(0, 1)));
    assert_eq!(poll_once(&mut later), None, "an audit is announced");
    for (waiting, holder) in [(2, 1), (3, 2)] {
        let holders = world.bank.lock_holders(tx(waiting)).await.unwrap();
        assert_eq!(holders, [LockHolder::Transaction(tx(holder))]);
    }
    drop(world.start_commit(1, debit(0, 30)));
    assert_eq!(
        poll_once(&mut audit),
        Some(yes_with_sum(70)),
        "the audit reads an applied commit before it is durable"
    );
    assert_eq!(poll_once(&mut later), None, "the audit is not decided");
    world.bank.abort(tx(2), None).await.unwrap();
    assert_eq!(
        poll_once(&mut later),
        Some(Preparation::Yes {
            redo: debit(0, 1).encode()
        })
    );
    world.checkpoint();
    assert!(
        world.bank.audits(None, 10).unwrap().is_empty(),
        "the audit was aborted"
    );
}

#[tokio::test(start_paused = true)]
async fn audits_share_the_lock() {
    let world = World::new([100, 0, 0]);
    assert_eq!(
        poll_once(&mut start_audit(&world.bank, 1)),
        Some(yes_with_sum(100))
    );
    assert_eq!(
        poll_once(&mut start_audit(&world.bank, 2)),
        Some(yes_with_sum(100))
    );
    let mut transfer = start(&world.bank, 3, BankRequest::Move(debit(0, 1)));
    assert_eq!(poll_once(&mut transfer), None);
    world.abort(1);
    assert_eq!(
        poll_once(&mut transfer),
        None,
        "the second audit still holds the lock"
    );
    world.abort(2);
    assert!(poll_once(&mut transfer).is_some());
}

#[tokio::test(start_paused = true)]
async fn an_audit_blocked_by_a_stalled_transfer_votes_no() {
    let mut world = World::new([100, 0, 0]);
    assert_eq!(world.prepare(1, debit(0, 30)), None);
    let mut audit = start_audit(&world.bank, 2);
    let mut later = start(&world.bank, 3, BankRequest::Move(debit(0, 1)));
    assert_eq!((poll_once(&mut audit), poll_once(&mut later)), (None, None));
    let started = Instant::now();
    assert_eq!(refusal(audit.await.unwrap()), "busy: transfers are in flight");
    assert!(started.elapsed() < Duration::from_secs(1));
    assert!(
        poll_once(&mut later).is_some(),
        "the refused audit blocks no transfer"
    );
}

#[tokio::test(start_paused = true)]
async fn an_audit_waits_while_transfers_end_up_to_its_timeout() {
    for (pause, expected) in [
        (200, yes_with_sum(100)),
        (
            240,
            Preparation::No {
                reason: "busy: transfers are in flight".to_owned(),
            },
        ),
    ] {
        let mut world = World::new([100, 0, 0]);
        for number in 0..22 {
            assert_eq!(world.prepare(number, debit(0, 1)), None);
        }
        let bank = world.bank.clone();
        let one_after_the_other = async {
            for number in 0..22 {
                tokio::time::sleep(Duration::from_millis(pause)).await;
                bank.abort(tx(number), None).await.unwrap();
            }
        };
        // The last transfer ends after 4.4 or 5.3 seconds: before or after the audit's timeout of 5 seconds.
        let (answer, ()) = tokio::join!(start_audit(&world.bank, 30), one_after_the_other);
        assert_eq!(answer.unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_waits_for_an_audit_up_to_its_timeout() {
    let world = World::new([100, 0, 0]);
    assert_eq!(
        poll_once(&mut start_audit(&world.bank, 1)),
        Some(yes_with_sum(100))
    );
    let started = Instant::now();
    let transfer = start(&world.bank, 2, BankRequest::Move(debit(0, 1)));
    assert_eq!(refusal(transfer.await.unwrap()), "busy: an audit holds the lock");
    assert!(
        started.elapsed() < Duration::from_secs(10),
        "the transfer's No arrives before the voting timeout"
    );
}

#[tokio::test(start_paused = true)]
async fn transfers_begun_before_the_cut_still_pass() {
    let mut world = World::new([100, 0, 0]);
    // The timestamps of all test ids are far in the past, so the cut has already passed.
    let cut = tx(5).timestamp();
    assert_eq!(world.prepare(1, debit(0, 30)), None);
    let mut audit = start(&world.bank, 6, BankRequest::Audit { cut });
    assert_eq!(poll_once(&mut audit), None);
    assert_eq!(world.prepare(4, debit(0, 1)), None, "begun before the cut");
    let mut at_cut = start(&world.bank, 5, BankRequest::Move(debit(0, 1)));
    assert_eq!(poll_once(&mut at_cut), None, "begun at the cut");
    world.abort(1);
    assert_eq!(
        poll_once(&mut audit),
        None,
        "the other early transfer is prepared"
    );
    world.abort(4);
    assert_eq!(poll_once(&mut audit), Some(yes_with_sum(100)));
    let mut early = start(&world.bank, 3, BankRequest::Move(debit(0, 1)));
    assert_eq!(poll_once(&mut early), None, "the audit has the lock");
}

#[tokio::test(start_paused = true)]
async fn a_far_future_cut_and_too_many_audits_are_refused() {
    let mut world = World::new([100, 0, 0]);
    let far = Timestamp::from_unix_ms(u64::MAX / 2);
    let mut audit = start(&world.bank, 1, BankRequest::Audit { cut: far });
    let Some(Preparation::NoWith(reason)) = poll_once(&mut audit) else {
        panic!("the audit is not refused with a cause");
    };
    assert_eq!(reason.cause(), Cause::NotUnderstood);
    assert!(reason.starts_with("malformed operation: the cut is"), "{reason}");
    assert_eq!(world.prepare(2, debit(0, 1)), None, "a refused audit has no lock");
    world.abort(2);
    for number in 10..18 {
        assert_eq!(
            poll_once(&mut start_audit(&world.bank, number)),
            Some(yes_with_sum(100))
        );
    }
    assert_eq!(
        refusal(poll_once(&mut start_audit(&world.bank, 18)).unwrap()),
        "busy: too many concurrent audits"
    );
}

#[tokio::test(start_paused = true)]
async fn the_lock_is_restored_after_a_restart_and_held_until_the_decision() {
    let world = World::new([100, 0, 0]);
    assert_eq!(
        poll_once(&mut start_audit(&world.bank, 1)),
        Some(yes_with_sum(100))
    );
    let mut world = world.crash(0);
    let redo = Redo::Audited { total: 100 }.encode();
    world.bank.restore(tx(1), redo.clone()).await.unwrap();
    let mut transfer = start(&world.bank, 2, BankRequest::Move(debit(0, 1)));
    assert_eq!(poll_once(&mut transfer), None);
    let bank = world.bank.clone();
    let mut committing = Box::pin(async move { commit_and_sync(&bank, tx(1), redo).await });
    assert!(committing.as_mut().now_or_never().is_none());
    assert!(
        poll_once(&mut transfer).is_some(),
        "the decision releases the lock"
    );
    world.checkpoint();
    committing.await.unwrap();
    // Restores the audit again although it is already applied, as after a crash between the commit and its
    // journal record.
    let mut world = world.crash(1);
    world
        .bank
        .restore(tx(1), Redo::Audited { total: 100 }.encode())
        .await
        .unwrap();
    assert_eq!(world.prepare(3, debit(0, 1)), None);
    assert_eq!(world.bank.audits(None, 10).unwrap(), [(tx(1), 100)]);
}

#[tokio::test(start_paused = true)]
async fn a_commit_lost_in_a_crash_is_redone_under_the_lock() {
    let mut world = World::new([100, 0, 0]);
    assert_eq!(world.prepare(1, debit(0, 30)), None);
    drop(world.start_commit(1, debit(0, 30)));
    assert_eq!(
        poll_once(&mut start_audit(&world.bank, 2)),
        Some(yes_with_sum(70))
    );
    let mut world = world.crash(0);
    world.restore(1, debit(0, 30));
    world
        .bank
        .restore(tx(2), Redo::Audited { total: 70 }.encode())
        .await
        .unwrap();
    world.commit(1, debit(0, 30));
    assert_eq!(world.balances()[0], 70, "the balance must match the audit's sum");
}

/// Tests the consistency argument in `src/audit_locks.rs`: the audit reads at one bank after half of a
/// transfer is applied, and waits at the other bank for the second half.
#[tokio::test(start_paused = true)]
async fn an_audit_of_two_banks_never_sees_half_a_transfer() {
    let (mut here, mut there) = (World::new([100, 0, 0]), World::new([100, 0, 0]));
    assert_eq!(
        (here.prepare(1, debit(0, 30)), there.prepare(1, credit(0, 30))),
        (None, None)
    );
    let (mut audit_here, mut audit_there) = (start_audit(&here.bank, 2), start_audit(&there.bank, 2));
    drop(here.start_commit(1, debit(0, 30)));
    assert_eq!(poll_once(&mut audit_here), Some(yes_with_sum(70)));
    assert_eq!(poll_once(&mut audit_there), None, "the other half is not applied");
    drop(there.start_commit(1, credit(0, 30)));
    assert_eq!(poll_once(&mut audit_there), Some(yes_with_sum(130)));
}

#[tokio::test(start_paused = true)]
async fn a_check_only_reads() {
    let mut world = World::new([100, 0, 0]);
    let check = |at_least| BankRequest::Check {
        account: id("north-000001"),
        at_least: cents(at_least),
    };
    assert_eq!(
        poll_once(&mut start(&world.bank, 1, check(100))),
        Some(Preparation::ReadOnly)
    );
    assert_eq!(world.prepare(2, debit(0, 100)), None, "a check holds nothing");
    let reason = refusal(poll_once(&mut start(&world.bank, 3, check(1))).unwrap());
    assert!(
        reason.starts_with("insufficient funds: north-000001 has 0.00 available"),
        "{reason}"
    );
    world.abort(2);
    let elsewhere = BankRequest::Check {
        account: id("south-000001"),
        at_least: cents(1),
    };
    let reason = refusal(poll_once(&mut start(&world.bank, 4, elsewhere)).unwrap());
    assert_eq!(reason, "unknown account: south-000001");
    // An audit neither waits for a check nor blocks it.
    assert_eq!(
        poll_once(&mut start_audit(&world.bank, 5)),
        Some(yes_with_sum(100))
    );
    assert_eq!(
        poll_once(&mut start(&world.bank, 6, check(100))),
        Some(Preparation::ReadOnly)
    );
}

#[test]
fn a_check_waits_for_a_committed_credit_to_become_durable() {
    let mut world = World::new([0, 0, 0]);
    assert_eq!(world.prepare(1, credit(0, 50)), None);
    drop(world.start_commit(1, credit(0, 50)));
    let check = BankRequest::Check {
        account: id("north-000001"),
        at_least: cents(50),
    };
    let mut checking = start(&world.bank, 2, check);
    assert_eq!(poll_once(&mut checking), None);
    world.checkpoint();
    assert_eq!(poll_once(&mut checking), Some(Preparation::ReadOnly));
}

#[tokio::test(start_paused = true)]
async fn an_audit_does_not_wait_for_a_refused_transfer() {
    let mut world = World::new([100, 0, 0]);
    assert!(world.prepare(1, debit(0, 101)).is_some());
    assert_eq!(
        poll_once(&mut start_audit(&world.bank, 2)),
        Some(yes_with_sum(100))
    );
}

#[tokio::test(start_paused = true)]
async fn an_audit_waits_for_a_restored_transfer_unless_it_is_applied() {
    let mut world = World::new([100, 0, 0]);
    assert_eq!(world.prepare(1, debit(0, 30)), None);
    assert_eq!(world.prepare(2, debit(0, 20)), None);
    world.commit(1, debit(0, 30));
    let mut world = world.crash(0);
    world.restore(1, debit(0, 30));
    world.restore(2, debit(0, 20));
    let mut audit = start_audit(&world.bank, 3);
    assert_eq!(poll_once(&mut audit), None);
    world.commit(2, debit(0, 20));
    assert_eq!(poll_once(&mut audit), Some(yes_with_sum(50)));
}
