//! Reservations without a data folder: any process can apply the decision on another process's promise.

use std::sync::Arc;

use unanimo_core::RequestHash;
use unanimo_core::table::Witness;
use unanimo_participant::shared_journal::{Lookup, Promise, SharedJournal};
use unanimo_participant::{Bytes, Preparation, ResourceManager as _, Settlement};

use crate::admin::{RECORDS, SHARED_RESERVATIONS};
use crate::dialect::{Manager, Options};
use crate::suite::support::{
    PUT_BACK, SELL, Script, Scripts, World, commit, connect_reserving, journal_at, take_lamp, transaction,
    yes,
};

pub(crate) const REQUEST: RequestHash = RequestHash::from_bytes([7; 32]);
pub(crate) const RECORD: &[u8] = b"record";

const ONE_LAMP: &str = "update stock set free = 1 where item = 'lamp'";

/// A process that the cluster has confirmed.
pub(crate) struct ReservingProcess {
    pub(crate) manager: Manager<Scripts>,
    pub(crate) journal: Arc<dyn SharedJournal>,
}

impl ReservingProcess {
    pub(crate) async fn start(world: &World, address: &str) -> Self {
        Self::start_with(world.options(), address).await
    }

    pub(crate) async fn start_with(options: Options, address: &str) -> Self {
        let process = Self::start_silently(options, address).await;
        // Other processes learn of the confirmation with their next heartbeat.
        process.send_heartbeat(address).await;
        process
    }

    /// Starts a process that sends no heartbeat after its confirmation.
    pub(crate) async fn start_silently(mut options: Options, address: &str) -> Self {
        options.shares_journal = true;
        let manager = connect_reserving(options).await;
        let journal = journal_at(&manager, address).await;
        Self { manager, journal }
    }

    /// Without a heartbeat for five seconds a process counts as dead.
    pub(crate) async fn send_heartbeat(&self, address: &str) {
        self.journal.heartbeat(address).await.unwrap();
    }

    /// Runs `reserve` without making the promise yet, and returns the redo.
    pub(crate) async fn reserve(&self, number: u64, operation: Bytes) -> Bytes {
        match self
            .manager
            .prepare(transaction(number), operation)
            .await
            .unwrap()
        {
            Preparation::Yes { redo } => redo,
            other => panic!("{other:?}"),
        }
    }

    /// Reserves a lamp without promising it, and returns the redo.
    pub(crate) async fn hold(&self, number: u64) -> Bytes {
        self.reserve(number, take_lamp()).await
    }

    /// Promises what this process has reserved, and expects a Yes.
    pub(crate) async fn promise_held(&self, number: u64) -> Witness {
        match self
            .journal
            .promise(transaction(number), REQUEST, RECORD.into())
            .await
        {
            Ok(Promise::Yes(witness)) => witness,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) async fn promise_operation(&self, number: u64, operation: Bytes) -> Witness {
        self.reserve(number, operation).await;
        self.promise_held(number).await
    }

    /// Takes a lamp, and promises it.
    pub(crate) async fn promise(&self, number: u64) -> Witness {
        self.promise_operation(number, take_lamp()).await
    }

    /// Expects the first attempt to succeed.
    pub(crate) async fn commit(&self, number: u64) {
        self.manager
            .commit(transaction(number), Bytes::new())
            .await
            .unwrap();
    }

    /// Expects the first attempt to succeed.
    pub(crate) async fn abort(&self, number: u64) {
        self.manager
            .abort(transaction(number), Some(Bytes::new()))
            .await
            .unwrap();
    }

    pub(crate) async fn find(&self, number: u64) -> Lookup {
        self.journal.find(transaction(number)).await.unwrap()
    }

    async fn assert_owned_elsewhere(&self, number: u64, operation: Bytes) {
        let error = self
            .manager
            .prepare(transaction(number), operation)
            .await
            .unwrap_err();
        assert!(error.to_string().contains("another process"), "{error}");
    }
}

/// A world with two processes of its participant.
pub(crate) async fn start_two(name: &str) -> (World, ReservingProcess, ReservingProcess) {
    let world = World::new(name).await;
    let first = ReservingProcess::start(&world, "127.0.0.1:1").await;
    let second = ReservingProcess::start(&world, "127.0.0.1:2").await;
    (world, first, second)
}

#[tokio::test]
async fn any_process_applies_a_decision_exactly_once() {
    let (world, first, second) = start_two("any_process").await;
    world.run(ONE_LAMP).await;
    let held = first.hold(1).await;
    first.send_heartbeat("127.0.0.1:1").await;
    second.assert_owned_elsewhere(1, take_lamp()).await;
    let by = Some("127.0.0.1:1".to_owned());
    assert_eq!(second.find(1).await, Lookup::Held { by });
    assert_eq!(first.find(1).await, Lookup::Held { by: None });
    let witness = first.promise_held(1).await;
    // The vote must not be "sold out", because the other process has reserved the lamp for the same
    // transaction.
    second.assert_owned_elsewhere(1, take_lamp()).await;
    // This redo dates from before the promise, so an abort that passes it leaves the promise intact.
    first.manager.abort(transaction(1), Some(held)).await.unwrap();
    let record = Bytes::from_static(RECORD);
    assert_eq!(second.find(1).await, Lookup::Promised { witness, record });
    for process in [&second, &first, &second] {
        process.commit(1).await;
        assert_eq!(world.lamps().await, (0, 1));
    }
    second.assert_owned_elsewhere(1, take_lamp()).await;
    assert_eq!(first.find(1).await, Lookup::Committed { request: REQUEST });
    assert!(first.journal.sync().await.unwrap() > witness);

    // With a single lamp, each promise succeeds only if the abort before it has returned the lamp.
    world.run(ONE_LAMP).await;
    for number in 2..4 {
        first.promise(number).await;
        for process in [&second, &first] {
            process.abort(number).await;
            assert_eq!(first.find(number).await, Lookup::Nothing);
        }
    }

    // After the ids were closed, only promises in doubt keep their rows.
    first.promise(4).await;
    let below = transaction(5);
    first.journal.close_below(below).await.unwrap();
    assert_eq!(first.find(1).await, Lookup::Closed { below });
    // The lamp is sold out, and the mark of the first transaction is deleted.
    second.assert_owned_elsewhere(1, take_lamp()).await;
    assert!(matches!(second.find(4).await, Lookup::Promised { .. }));
    let reservations = format!("select count(*) from {SHARED_RESERVATIONS} where concat(transaction) <> ''");
    assert_eq!(world.number(&reservations).await, 1);
    assert_eq!(world.number(&format!("select count(*) from {RECORDS}")).await, 1);
    second.abort(4).await;
    second.hold(3).await;
    let closed = second
        .journal
        .promise(transaction(3), REQUEST, RECORD.into())
        .await;
    assert!(
        matches!(&closed, Ok(Promise::No { reason }) if reason.contains("closed")),
        "{closed:?}"
    );
    assert_eq!(world.lamps().await, (1, 1));
}

#[tokio::test]
async fn a_repeated_reservation_does_not_hide_that_its_transaction_is_closed() {
    let world = World::new("closed_reservation").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    world.run(ONE_LAMP).await;
    process.promise(1).await;
    process.commit(1).await;
    let below = transaction(2);
    process.journal.close_below(below).await.unwrap();

    // The transaction has taken the last lamp, and no mark records its commit.
    process.assert_owned_elsewhere(1, take_lamp()).await;
    world.run(ONE_LAMP).await;
    process.hold(1).await;
    assert_eq!(process.find(1).await, Lookup::Closed { below });
}

#[tokio::test]
async fn a_duplicate_of_a_promised_reservation_does_not_vote_read_only() {
    let (_world, first, second) = start_two("idempotent_reserve").await;
    first.promise(1).await;
    let nothing_to_do = Script::default().read_only().bytes();
    second.assert_owned_elsewhere(1, nothing_to_do.clone()).await;
    let vote = second.manager.prepare(transaction(2), nothing_to_do).await;
    assert_eq!(vote.unwrap(), Preparation::ReadOnly);
    // The second process also does not vote No if only the first process, which may be a later version, can
    // parse the operation.
    second.assert_owned_elsewhere(1, "unknown kind".into()).await;
    assert_eq!(first.find(2).await, Lookup::Nothing);
}

#[tokio::test]
async fn a_lookup_finds_the_process_of_a_read_only_branch() {
    let (_world, first, second) = start_two("read_only_branch").await;
    first.journal.lock(transaction(1)).await.unwrap();
    first.send_heartbeat("127.0.0.1:1").await;
    let by = Some("127.0.0.1:1".to_owned());
    assert_eq!(second.find(1).await, Lookup::Held { by });
    second.assert_owned_elsewhere(1, take_lamp()).await;
    assert!(second.journal.lock(transaction(1)).await.is_err());
    assert!(!second.journal.unlock(transaction(1)).await.unwrap());
    assert!(first.journal.unlock(transaction(1)).await.unwrap());
    assert!(!first.journal.unlock(transaction(1)).await.unwrap());
    second.hold(1).await;
}

#[tokio::test]
async fn every_process_sees_a_manual_commit() {
    let (world, first, second) = start_two("settled").await;
    first.promise(1).await;
    world.run(&format!("delete from {SHARED_RESERVATIONS}")).await;
    assert!(second.manager.commit(transaction(1), Bytes::new()).await.is_err());
    first.journal.settle(transaction(1), REQUEST).await.unwrap();
    assert_eq!(second.find(1).await, Lookup::Committed { request: REQUEST });
    second.commit(1).await;
}

/// An operator has applied the commit of the first transaction, and the abort of the second.
async fn settle_both(world: &World, manager: &Manager<Scripts>, redo: Bytes) {
    world.run(&format!("{SELL}; {PUT_BACK}")).await;
    // A mark survives even a mistaken abort.
    for (number, settlement) in [
        (1, Settlement::Commit),
        (2, Settlement::Abort),
        (1, Settlement::Abort),
        (3, Settlement::Commit),
    ] {
        manager.settle(transaction(number), settlement).await.unwrap();
    }
    assert_eq!(manager.prepared().await.unwrap(), []);
    commit(manager, 1, redo.clone()).await;
    manager.abort(transaction(2), Some(redo)).await.unwrap();
    assert_eq!(world.lamps().await, (19, 1), "{}", world.name);
}

#[tokio::test]
async fn a_settled_reservation_is_neither_listed_nor_applied_again() {
    let world = World::new("settled_by_hand").await;
    let manager = world.reserving().await;
    yes(&manager, 1, take_lamp()).await;
    settle_both(&world, &manager, yes(&manager, 2, take_lamp()).await).await;

    let world = World::new("settled_by_hand_shared").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    process.promise(1).await;
    process.promise(2).await;
    settle_both(&world, &process.manager, Bytes::new()).await;
}

#[tokio::test]
async fn no_process_cancels_a_reservation_after_a_manual_abort() {
    let world = World::new("settled_abort").await;
    let process = ReservingProcess::start(&world, "127.0.0.1:1").await;
    process.promise(1).await;
    world.run(PUT_BACK).await;
    process
        .manager
        .settle(transaction(1), Settlement::Abort)
        .await
        .unwrap();
    assert_eq!(process.find(1).await, Lookup::Nothing);
    process.abort(1).await;
    assert_eq!(world.lamps().await, (20, 0));
}

/// A process needs this position to detect that another process's vote has overtaken its registration.
#[tokio::test]
async fn a_heartbeat_shows_the_position_of_another_process() {
    let (_world, first, second) = start_two("overtaken").await;
    let heartbeat = async || first.journal.heartbeat("127.0.0.1:1").await.unwrap().witness;
    let synced = first.journal.sync().await.unwrap();
    assert_eq!(heartbeat().await, synced);
    second.promise(1).await;
    assert!(heartbeat().await > synced);
}

#[tokio::test]
async fn an_address_is_listed_for_each_of_its_processes() {
    let (world, address) = (World::new("one_address").await, "127.0.0.1:1");
    let first = ReservingProcess::start(&world, address).await;
    let second = ReservingProcess::start(&world, address).await;
    // Repeated, because a stall may expire the first heartbeat.
    for _ in 0..10 {
        first.send_heartbeat(address).await;
        if second.journal.heartbeat(address).await.unwrap().addresses == [address; 2] {
            return;
        }
    }
    panic!("the duplicate is not listed");
}
