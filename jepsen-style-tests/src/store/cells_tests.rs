//! Calls of the resource manager, with retries and restarts.

use std::path::Path;
use std::thread::JoinHandle;
use std::time::Instant;

use unanimo_core::Timestamp;
use unanimo_table::{SledOptions, SledTable};

use super::*;
use crate::store::{INSUFFICIENT_BALANCE, encode_steps};
use crate::wire::{Add, Read};

/// Cells in a temporary folder, which can be reopened.
struct Store {
    folder: tempfile::TempDir,
    cells: Cells,
    writer: JoinHandle<()>,
}

impl Store {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (cells, writer) = open(folder.path());
        Self {
            folder,
            cells,
            writer,
        }
    }

    /// Reopens the cells as a restarted process would: all cell locks are lost.
    fn restart(self) -> Self {
        let Self {
            folder,
            cells,
            writer,
        } = self;
        // The table cannot be reopened while it is open.
        drop(cells);
        writer.join().unwrap();
        let (cells, writer) = open(folder.path());
        Self {
            folder,
            cells,
            writer,
        }
    }

    /// A store whose cell `account` has a balance of 10.
    async fn with_account() -> Self {
        let store = Self::new();
        let redo = store.promise(tx(1), vec![add(10)]).await;
        store.cells.commit(tx(1), redo).await.unwrap();
        store
    }

    async fn prepare(&self, transaction: TransactionId, steps: Vec<Step>) -> Preparation {
        let operation = encode_steps(steps).into();
        self.cells.prepare(transaction, operation).await.unwrap()
    }

    async fn promise(&self, transaction: TransactionId, steps: Vec<Step>) -> Bytes {
        redo_of(self.prepare(transaction, steps).await)
    }

    async fn extend(&self, transaction: TransactionId, redo: Bytes, steps: Vec<Step>) -> Preparation {
        let operation = encode_steps(steps).into();
        self.cells.extend(transaction, redo, operation).await.unwrap()
    }

    /// The committed value of the cell `account`.
    fn account(&self) -> i64 {
        self.cells.cell("account").unwrap().number
    }

    /// The applied transactions with their numbers of steps.
    fn effects(&self) -> Vec<(String, usize)> {
        let effects = self.cells.effects(None).unwrap().into_iter();
        effects
            .inspect(|effect| assert_eq!(effect.times, 1))
            .map(|effect| (effect.transaction, effect.steps.len()))
            .collect()
    }
}

fn open(folder: &Path) -> (Cells, JoinHandle<()>) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let opened = loop {
        match SledTable::open(folder.join("cells"), SledOptions::new("cells")) {
            // Threads of the last owner hold the table's lock until their writes finish, which a disk stall
            // delays.
            Err(TableError::Locked { .. }) if Instant::now() < deadline => std::thread::yield_now(),
            opened => break opened.unwrap(),
        }
    };
    assert!(opened.set_aside.is_none());
    let table: Arc<dyn Table> = Arc::new(opened.table);
    let (checkpointer, writer) = Checkpointer::new(Arc::clone(&table));
    let writer = writer.spawn().unwrap();
    (Cells::new(table, checkpointer), writer)
}

fn redo_of(answer: Preparation) -> Bytes {
    match answer {
        Preparation::Yes { redo } => redo,
        other => panic!("not a Yes: {other:?}"),
    }
}

fn reason_of(answer: Preparation) -> Reason {
    match answer {
        Preparation::NoWith(reason) => reason,
        other => panic!("not a No: {other:?}"),
    }
}

fn tx(number: u64) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(number), 0)
}

fn step(cell: &str, action: step::Action) -> Step {
    Step {
        cell: cell.to_owned(),
        action: Some(action),
    }
}

fn add(delta: i64) -> Step {
    step("account", step::Action::Add(Add { delta, floor: 0 }))
}

fn append(value: u64) -> Step {
    step("list", step::Action::Append(value))
}

fn read() -> Step {
    step("account", step::Action::Read(Read {}))
}

#[tokio::test]
async fn commit_is_idempotent_across_a_restart() {
    let store = Store::with_account().await;
    let redo = store.promise(tx(2), vec![add(-3), append(7)]).await;
    assert_eq!(store.account(), 10, "the balance changed before the commit");
    for _ in 0..2 {
        store.cells.commit(tx(2), redo.clone()).await.unwrap();
        assert_eq!((store.account(), store.cells.holding()), (7, 0));
    }
    let store = store.restart();
    // The participant lost the record of the commit, so it restores the branch and retries the commit.
    store.cells.restore(tx(2), redo.clone()).await.unwrap();
    assert_eq!(store.cells.holding(), 0);
    store.cells.commit(tx(2), redo).await.unwrap();
    assert_eq!(store.account(), 7);
    assert_eq!(store.cells.cell("list").unwrap().list, [7]);
    assert_eq!(store.effects(), [(tx(1).to_string(), 1), (tx(2).to_string(), 2)]);
}

#[tokio::test]
async fn an_abort_releases_locks_and_is_idempotent_for_unknown_transactions() {
    let store = Store::with_account().await;
    store.cells.abort(tx(2), None).await.unwrap();
    let redo = store.promise(tx(3), vec![add(-3)]).await;
    assert_eq!(store.cells.holding(), 1);
    for _ in 0..2 {
        store.cells.abort(tx(3), Some(redo.clone())).await.unwrap();
        assert_eq!((store.account(), store.cells.holding()), (10, 0));
    }
    assert_eq!(store.effects(), [(tx(1).to_string(), 1)]);
    // The abort also drops the uncommitted writes.
    let redo = store.promise(tx(4), vec![add(-10)]).await;
    store.cells.commit(tx(4), redo).await.unwrap();
    assert_eq!(store.account(), 0);
}

// Lock timeouts run in simulated time.
#[tokio::test(start_paused = true)]
async fn a_restored_branch_holds_its_locks() {
    let store = Store::with_account().await;
    let redo = store.promise(tx(2), vec![add(-10)]).await;
    let store = store.restart();
    assert_eq!(store.cells.holding(), 0);
    // Retried, as after a failed call.
    for _ in 0..2 {
        store.cells.restore(tx(2), redo.clone()).await.unwrap();
        assert_eq!((store.account(), store.cells.holding()), (10, 1));
    }
    for steps in [vec![add(5)], vec![read()]] {
        assert_eq!(reason_of(store.prepare(tx(3), steps).await), Reason::busy(LOCKED));
    }
    assert_eq!(store.cells.holding(), 1);
    store.cells.commit(tx(2), redo).await.unwrap();
    assert_eq!((store.account(), store.cells.holding()), (0, 0));
    store.promise(tx(4), vec![add(5)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_restored_branch_releases_its_locks_when_aborted() {
    let store = Store::with_account().await;
    let redo = store.promise(tx(2), vec![add(-10)]).await;
    let store = store.restart();
    store.cells.restore(tx(2), redo.clone()).await.unwrap();
    store.cells.abort(tx(2), Some(redo)).await.unwrap();
    assert_eq!((store.account(), store.cells.holding()), (10, 0));
    store.promise(tx(3), vec![add(-10)]).await;
}

#[tokio::test(start_paused = true)]
async fn an_extended_branch_sees_its_own_writes_and_has_one_effect() {
    let store = Store::with_account().await;
    let first = store.promise(tx(2), vec![add(-4)]).await;
    let both = redo_of(store.extend(tx(2), first, vec![read(), add(-6), append(1)]).await);
    assert_eq!(store.cells.seen_by(tx(2), "account").unwrap().number, 0);
    assert_eq!(store.cells.seen_by(tx(3), "account").unwrap().number, 10);
    // After a refused operation the branch keeps its locks until its abort.
    let too_much = store.extend(tx(2), both.clone(), vec![add(-1)]).await;
    assert!(reason_of(too_much).contains(INSUFFICIENT_BALANCE));
    assert_eq!(store.cells.holding(), 1);
    store.cells.commit(tx(2), both).await.unwrap();
    assert_eq!(store.account(), 0);
    assert_eq!(store.effects()[1], (tx(2).to_string(), 4));
}

#[tokio::test(start_paused = true)]
async fn readers_share_a_lock_and_a_writer_waits_for_them() {
    let store = Store::with_account().await;
    let [one, two] = [tx(2), tx(3)];
    store.promise(one, vec![read()]).await;
    store.promise(two, vec![read()]).await;
    assert_eq!(
        reason_of(store.prepare(tx(4), vec![add(1)]).await),
        Reason::busy(LOCKED)
    );
    let mut writer = Box::pin(store.promise(tx(5), vec![add(1)]));
    assert!(futures::poll!(&mut writer).is_pending());
    store.cells.abort(one, None).await.unwrap();
    assert!(futures::poll!(&mut writer).is_pending());
    store.cells.abort(two, None).await.unwrap();
    writer.await;
    assert_eq!(store.cells.holding(), 1);
}

#[tokio::test]
async fn each_run_has_its_own_answer_and_the_effect_has_that_of_the_committed_run() {
    let store = Store::with_account().await;
    let run = async |delta| {
        let operation = Steps {
            steps: vec![add(delta)],
            wants_result: true,
            ..Steps::default()
        };
        store.cells.abort(tx(2), None).await.unwrap();
        store
            .cells
            .prepare(tx(2), operation.encode_to_vec().into())
            .await
            .unwrap()
    };
    let refusal = reason_of(run(-11).await);
    let Preparation::YesWith { redo, result } = run(-1).await else {
        panic!("no result");
    };
    assert_ne!(refusal.value().unwrap(), &result);
    store.cells.commit(tx(2), redo).await.unwrap();
    let effects = store.cells.effects(Some(tx(1))).unwrap();
    assert_eq!(effects[0].result.as_bytes(), result.as_bytes());
}

#[tokio::test]
async fn malformed_operations_are_refused() {
    let store = Store::new();
    let answer = store
        .cells
        .prepare(tx(1), Bytes::from_static(b"\xff\xff"))
        .await
        .unwrap();
    assert!(matches!(answer, Preparation::NoWith(_)), "{answer:?}");
    let nothing = Step {
        cell: "account".to_owned(),
        action: None,
    };
    assert!(reason_of(store.prepare(tx(2), vec![nothing]).await).contains("without an action"));
    assert_eq!(store.cells.holding(), 0);
}

#[tokio::test]
async fn a_refused_transaction_holds_no_locks() {
    let store = Store::new();
    // The first step succeeds, the second is refused.
    let answer = store.prepare(tx(1), vec![append(1), add(-1)]).await;
    assert!(reason_of(answer).contains(INSUFFICIENT_BALANCE));
    assert_eq!(store.cells.holding(), 0);
    assert!(store.cells.lock().written.is_empty());
}

#[tokio::test]
async fn a_cancelled_waiter_leaves_the_lock_queue() {
    let store = Store::new();
    let cells = &store.cells;
    assert!(cells.take_locks(tx(1), &[append(1)]).await);
    let steps = [append(2)];
    let mut waiting = Box::pin(cells.take_locks(tx(2), &steps));
    assert!(futures::poll!(&mut waiting).is_pending());
    drop(waiting);
    cells.release_locks(tx(1));
    assert!(cells.take_locks(tx(3), &[append(3)]).await);
}

fn spend(delta: i64) -> Vec<Step> {
    let action = Some(step::Action::Add(crate::wire::Add {
        delta: -delta,
        floor: 0,
    }));
    let cell = "account".to_owned();
    vec![Step { cell, action }]
}

#[tokio::test]
async fn no_prepare_relies_on_a_commit_that_is_not_durable() {
    let folder = tempfile::tempdir().unwrap();
    let opened = SledTable::open(folder.path().join("cells"), SledOptions::new("cells")).unwrap();
    let table: Arc<dyn Table> = Arc::new(opened.table);
    let (checkpointer, writer) = Checkpointer::new(Arc::clone(&table));
    let cells = Cells::new(table, checkpointer);
    let [first, next] = [1, 2].map(|n| TransactionId::new(Timestamp::from_unix_ms(n), 0));
    let steps = spend(0);
    assert!(cells.take_locks(first, &steps).await);
    let redo = Bytes::from(encode_steps(steps.clone()));
    let mut commit = Box::pin(cells.commit(first, redo));
    assert!(futures::poll!(&mut commit).is_pending());
    assert!(!cells.take_locks(next, &steps).await);
    // Checkpoints are written from here on.
    let _writer = writer.spawn().unwrap();
    commit.await.unwrap();
    assert!(cells.take_locks(next, &steps).await);
}

#[tokio::test]
async fn two_branches_that_lock_one_cell_are_both_restored() {
    let folder = tempfile::tempdir().unwrap();
    let opened = SledTable::open(folder.path().join("cells"), SledOptions::new("cells")).unwrap();
    let table: Arc<dyn Table> = Arc::new(opened.table);
    let (checkpointer, _writer) = Checkpointer::new(Arc::clone(&table));
    let cells = Cells::new(table, checkpointer);
    let [aborted, promised, other] = [1, 2, 3].map(|n| TransactionId::new(Timestamp::from_unix_ms(n), 0));
    // Both restored branches lock the same cell, as after an abort that released its locks and was not
    // recorded before the restart.
    let redo = Bytes::from(encode_steps(spend(5)));
    cells.restore(aborted, redo.clone()).await.unwrap();
    cells.restore(promised, redo.clone()).await.unwrap();
    assert_eq!(cells.holding(), 2);
    cells.abort(aborted, Some(redo)).await.unwrap();
    assert!(!cells.take_locks(other, &spend(0)).await);
}
