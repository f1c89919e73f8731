//! Tests a stock-keeping service in correct and faulty variants. The matrix shows which rule each fault
//! violates.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use unanimo_participant::{
    Bytes, Durable, Output, Preparation, ResourceError, ResourceManager, TransactionId,
};
use unanimo_table::{Batch, Checkpointer, Table, TableError};
use unanimo_testkit::{Cell, Matrix, OpenError, Operations, Row, Service, Storage, test};

#[derive(Clone, Copy, PartialEq, Eq)]
enum StockFault {
    NoFault,
    /// No fault. Uses group commit.
    NoFaultGroupCommit,
    /// No fault. An order that exceeds the whole stock is refused in `vote` instead of `prepare`.
    NoFaultRefusesInVote,
    /// As `NoFaultRefusesInVote`, but `abort` releases a hold only if `vote` has returned Yes.
    ReleasesPromisesOnly,
    /// As `NoFaultRefusesInVote`, but `abort` fails for the redo of `prepare`.
    AbortsPromisesOnly,
    /// Does not check whether a commit was applied already.
    CommitsTwice,
    /// `restore` does nothing.
    ForgetsHolds,
    /// Votes Yes with an empty redo, and keeps the operation in memory.
    VotesTooEarly,
    /// Keeps committed changes in memory, to be written later.
    SavesLater,
    /// Marks a commit as applied, and writes its effect afterwards.
    MarksFirst,
    /// Acknowledges a commit before it is durable; the next read makes it durable.
    SavesWhenRead,
    /// An operation that waits for held stock occupies the only connection, which commits also need.
    OneConnection,
    /// Like `OneConnection`, but with so many connections that a single lock timeout unblocks the commit.
    SharedPool,
    /// No fault. Operations wait like those of `SharedPool`, but commits use none of their connections. A
    /// commit is slow enough for the kit to suspend the operations.
    NoFaultSeparatePools,
    /// No fault. Commits share the pool with operations that are slow, but wait for no lock.
    NoFaultSlowOperations,
    /// No fault. A slow commit locks a fair mutex twice, and operations queue for it in between.
    NoFaultFairMutex,
    /// No fault. A commit outlasts the timeout of its message.
    NoFaultStalledCommit,
    /// `effects` never returns.
    EffectsHang,
}

struct Stock {
    fault: StockFault,
}

struct Shop {
    /// The sold quantity, and a mark for each applied transaction.
    table: Arc<dyn Table>,
    checkpointer: Checkpointer,
    fault: StockFault,
    held: Mutex<BTreeMap<TransactionId, u8>>,
    /// The transactions for which `vote` has returned Yes, in the variants that refuse in `vote`.
    promised: Mutex<BTreeSet<TransactionId>>,
    unsaved: Mutex<BTreeMap<TransactionId, u8>>,
    connections: Semaphore,
    latch: tokio::sync::Mutex<()>,
}

const IN_STOCK: u8 = 10;

impl StockFault {
    /// The size of the connection pool, and how long a waiting operation keeps its connection. None without a
    /// pool.
    fn pool(self) -> Option<(usize, Duration)> {
        match self {
            Self::OneConnection => Some((1, Duration::from_millis(50))),
            Self::SharedPool | Self::NoFaultSeparatePools => Some((50, Duration::from_millis(500))),
            Self::NoFaultSlowOperations => Some((16, Duration::from_millis(150))),
            Self::NoFaultFairMutex => Some((64, Duration::from_millis(80))),
            _ => None,
        }
    }
}

impl Shop {
    fn sold(&self) -> Result<u8, TableError> {
        Ok(self.table.get(b"sold")?.map_or(0, |sold| sold[0]))
    }

    fn was_applied(&self, transaction: TransactionId) -> Result<bool, TableError> {
        Ok(self.table.get(&mark(transaction))?.is_some())
    }

    /// Acquires a connection; `None` for variants without a pool.
    async fn connection(&self) -> Option<SemaphorePermit<'_>> {
        self.fault.pool()?;
        self.connections.acquire().await.ok()
    }

    fn refuses_in_vote(&self) -> bool {
        matches!(
            self.fault,
            StockFault::NoFaultRefusesInVote
                | StockFault::ReleasesPromisesOnly
                | StockFault::AbortsPromisesOnly
        )
    }

    /// Checks that a call gets the redo of the last Yes: `vote` adds a byte to it.
    fn check_redo(&self, transaction: TransactionId, redo: &Bytes) -> Result<(), ResourceError> {
        let is_promised = self.promised.lock().unwrap().contains(&transaction);
        if self.refuses_in_vote() && redo.len() != 1 + usize::from(is_promised) {
            return Err(ResourceError::failed(format!(
                "{transaction} has the redo {redo:?}"
            )));
        }
        Ok(())
    }

    /// Sells a quantity and marks the transaction as applied, atomically.
    fn apply(&self, transaction: TransactionId, wanted: u8) -> Result<(), TableError> {
        if self.was_applied(transaction)? && self.fault != StockFault::CommitsTwice {
            return Ok(());
        }
        let mut batch = Batch::new();
        batch.put(mark(transaction), [1]);
        if self.fault == StockFault::MarksFirst {
            self.table.apply(std::mem::take(&mut batch))?;
        }
        batch.put(b"sold", [self.sold()? + wanted]);
        self.table.apply(batch)
    }
}

fn mark(transaction: TransactionId) -> [u8; 16] {
    transaction.as_u128().to_be_bytes()
}

impl ResourceManager for Shop {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let wanted = operation[0];
        let is_held = !self.held.lock().unwrap().is_empty();
        if let Some(_connection) = self.connection().await
            && let Some((_, wait)) = self.fault.pool()
            && (is_held || self.fault == StockFault::NoFaultSlowOperations)
        {
            tokio::time::sleep(wait).await;
        }
        if self.fault == StockFault::NoFaultFairMutex {
            drop(self.latch.lock().await);
        }
        let mut held = self.held.lock().unwrap();
        let free = IN_STOCK - self.sold().map_err(ResourceError::failed)? - held.values().sum::<u8>();
        if wanted == 0 {
            return Ok(Preparation::ReadOnly);
        }
        let votes_on_it = self.refuses_in_vote() && wanted > IN_STOCK;
        if wanted > free && !votes_on_it {
            let reason = format!("{free} are left");
            return Ok(Preparation::No { reason });
        }
        held.insert(transaction, wanted.min(free));
        let redo = match self.fault {
            // With an empty redo, `restore` holds the whole stock, so only the commit reveals that the redo
            // is missing.
            StockFault::VotesTooEarly => Bytes::new(),
            _ => operation,
        };
        let result = Output::new(free.to_string());
        Ok(Preparation::YesWith { redo, result })
    }

    async fn vote(&self, transaction: TransactionId, redo: Bytes) -> Result<Preparation, ResourceError> {
        self.check_redo(transaction, &redo)?;
        if !self.refuses_in_vote() {
            return Ok(Preparation::Yes { redo });
        }
        let held = self.held.lock().unwrap()[&transaction];
        if held < redo[0] {
            let reason = format!("{held} are left");
            return Ok(Preparation::No { reason });
        }
        self.promised.lock().unwrap().insert(transaction);
        let redo = Bytes::from(vec![redo[0], 1]);
        Ok(Preparation::Yes { redo })
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.check_redo(transaction, &redo)?;
        let _connection = match self.fault {
            StockFault::NoFaultSeparatePools => {
                tokio::time::sleep(Duration::from_millis(300)).await;
                None
            }
            StockFault::NoFaultFairMutex => {
                for _ in 0..2 {
                    let _latch = self.latch.lock().await;
                    tokio::time::sleep(Duration::from_millis(300)).await;
                }
                None
            }
            StockFault::NoFaultStalledCommit => {
                tokio::time::sleep(Duration::from_secs(21)).await;
                None
            }
            _ => self.connection().await,
        };
        if self.fault == StockFault::SavesLater {
            self.held.lock().unwrap().remove(&transaction);
            self.unsaved.lock().unwrap().insert(transaction, redo[0]);
            return Ok(Durable::Already);
        }
        let remembered = self.held.lock().unwrap().remove(&transaction);
        let wanted = match self.fault {
            StockFault::VotesTooEarly => remembered.filter(|wanted| *wanted != IN_STOCK).unwrap_or(0),
            _ => redo[0],
        };
        self.apply(transaction, wanted).map_err(ResourceError::failed)?;
        match self.fault {
            StockFault::SavesWhenRead => return Ok(Durable::Already),
            StockFault::NoFaultGroupCommit => return Ok(Durable::AfterSync),
            _ => self.sync().await?,
        }
        Ok(Durable::Already)
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        let durable = self.checkpointer.wait_durable().await;
        durable.map_err(ResourceError::failed)
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        if let Some(redo) = redo {
            self.check_redo(transaction, &redo)?;
            if self.fault == StockFault::AbortsPromisesOnly && redo.len() == 1 {
                return Err(ResourceError::failed("not a promise"));
            }
        }
        let is_promised = self.promised.lock().unwrap().remove(&transaction);
        if is_promised || self.fault != StockFault::ReleasesPromisesOnly {
            self.held.lock().unwrap().remove(&transaction);
        }
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.promised.lock().unwrap().insert(transaction);
        self.check_redo(transaction, &redo)?;
        let applied = self.was_applied(transaction).map_err(ResourceError::failed)?;
        if !applied && self.fault != StockFault::ForgetsHolds {
            let wanted = redo.first().copied().unwrap_or(IN_STOCK);
            self.held.lock().unwrap().insert(transaction, wanted);
        }
        Ok(())
    }
}

impl Service for Stock {
    type Manager = Shop;

    async fn open(&self, storage: &Storage) -> Result<Shop, OpenError> {
        if self.fault.pool().is_some() || self.fault == StockFault::NoFaultStalledCommit {
            // The paused clock skips the waits, and makes their order independent of the machine's load.
            tokio::time::pause();
        }
        Ok(Shop {
            table: storage.table(),
            checkpointer: storage.checkpointer(),
            fault: self.fault,
            held: Mutex::default(),
            promised: Mutex::default(),
            unsaved: Mutex::default(),
            connections: Semaphore::new(self.fault.pool().map_or(0, |(size, _)| size)),
            latch: tokio::sync::Mutex::default(),
        })
    }

    async fn effects(&self, shop: &Shop) -> String {
        if shop.fault == StockFault::EffectsHang {
            // The paused clock skips ahead to the kit's timeout.
            tokio::time::pause();
            std::future::pending::<()>().await;
        }
        let unsaved: u8 = shop.unsaved.lock().unwrap().values().sum();
        let sold = format!("sold {}", shop.sold().unwrap() + unsaved);
        if shop.fault == StockFault::SavesWhenRead {
            // The error is ignored: the kit may cut the power at this write.
            drop(shop.table.checkpoint());
        }
        sold
    }

    fn operations(&self) -> Operations {
        Operations {
            operation: Bytes::from_static(&[4]),
            rival: Bytes::from_static(&[7]),
            refused: Some(Bytes::from_static(&[11])),
            read: Some(Bytes::from_static(&[0])),
        }
    }
}

fn stock(fault: StockFault) -> impl Fn() -> Stock {
    move || Stock { fault }
}

/// Compares with the stored matrix. `UPDATE_MATRICES=1` overwrites it; review the difference.
fn assert_matrix(fault: StockFault, name: &str, broken: &[&str]) -> Matrix {
    let matrix = test(stock(fault));
    let path = format!("{}/tests/matrices/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE_MATRICES").is_some() {
        std::fs::write(&path, matrix.to_string()).unwrap();
    }
    assert_eq!(matrix.to_string(), std::fs::read_to_string(&path).unwrap());
    assert_eq!(matrix.broken(), broken);
    matrix
}

#[test]
fn a_correct_service_passes() {
    let matrix = assert_matrix(StockFault::NoFault, "right", &[]);
    matrix.assert_all_passed();
    let json = matrix.to_json();
    assert_eq!(
        json["schedules"].as_array().unwrap().len(),
        matrix.schedules.len()
    );
    assert_eq!(json["rules"][0]["cells"][0], "passed");
}

#[test]
fn a_service_with_group_commit_passes() {
    test(stock(StockFault::NoFaultGroupCommit)).assert_all_passed();
}

/// The participant would stop at a second `vote`, and at a call whose redo differs from that of the last Yes.
#[test]
fn a_service_that_refuses_in_vote_passes() {
    test(stock(StockFault::NoFaultRefusesInVote)).assert_all_passed();
}

#[test]
fn holds_leaked_by_a_no_vote_are_detected() {
    assert_matrix(
        StockFault::ReleasesPromisesOnly,
        "releases-promises-only",
        &["a No leaves nothing"],
    );
}

/// A restart would hide this fault, because it clears the holds in memory.
#[test]
fn a_failure_without_a_power_cut_is_detected() {
    let matrix = test(stock(StockFault::AbortsPromisesOnly));
    assert_eq!(matrix.broken(), ["a No leaves nothing"]);
    assert!(
        matrix.to_string().contains("without a power cut: not a promise"),
        "{matrix}"
    );
}

#[test]
fn a_non_idempotent_commit_is_detected() {
    assert_matrix(
        StockFault::CommitsTwice,
        "commits-twice",
        &["R9 a commit happens once"],
    );
}

#[test]
fn holds_lost_in_recovery_are_detected() {
    assert_matrix(
        StockFault::ForgetsHolds,
        "forgets-holds",
        &["R3 holds of a Yes stay"],
    );
}

#[test]
fn a_yes_without_a_durable_redo_is_detected() {
    assert_matrix(
        StockFault::VotesTooEarly,
        "votes-too-early",
        &["R3 a Yes can be committed"],
    );
}

#[test]
fn a_commit_kept_only_in_memory_is_detected() {
    assert_matrix(
        StockFault::SavesLater,
        "saves-later",
        &["R9 a commit that was acknowledged stays"],
    );
}

/// A read would make this variant's commit durable. The kit detects the fault by crashing after the
/// acknowledgement, before any read.
#[test]
fn a_commit_without_a_sync_is_detected() {
    assert_matrix(
        StockFault::SavesWhenRead,
        "saves-when-read",
        &["R9 a commit that was acknowledged stays"],
    );
}

#[test]
fn a_commit_mark_written_before_its_effect_is_detected() {
    assert_matrix(
        StockFault::MarksFirst,
        "marks-first",
        &["R3 a Yes can be committed"],
    );
}

#[test]
fn commits_blocked_by_pool_exhaustion_are_detected() {
    assert_matrix(
        StockFault::OneConnection,
        "one-connection",
        &["commits do not wait for operations"],
    );
}

#[test]
fn a_pool_deadlock_that_a_lock_timeout_resolves_is_detected() {
    let matrix = test(stock(StockFault::SharedPool));
    assert_eq!(matrix.broken(), ["commits do not wait for operations"]);
    test(stock(StockFault::NoFaultSeparatePools)).assert_all_passed();
    test(stock(StockFault::NoFaultSlowOperations)).assert_all_passed();
}

#[test]
fn a_commit_that_retakes_a_fair_mutex_passes() {
    test(stock(StockFault::NoFaultFairMutex)).assert_all_passed();
}

#[test]
fn a_message_that_times_out_is_retried() {
    // Only the first run stalls, which keeps the test short.
    let fault = std::cell::Cell::new(StockFault::NoFaultStalledCommit);
    let fresh = || Stock {
        fault: fault.replace(StockFault::NoFault),
    };
    test(fresh).assert_all_passed();
}

#[test]
#[should_panic(expected = "`effects` timed out")]
fn a_hanging_read_of_effects_times_out() {
    drop(test(stock(StockFault::EffectsHang)));
}

#[test]
#[should_panic(expected = "rules were not judged")]
fn an_unreached_rule_fails_the_test() {
    let matrix = Matrix {
        schedules: vec!["nothing besides", "every message twice"],
        rows: vec![Row {
            rule: "R9 a commit happens once",
            cells: vec![Cell::NotReached, Cell::NotApplicable],
        }],
    };
    assert_eq!(matrix.not_judged(), ["R9 a commit happens once"]);
    matrix.assert_all_passed();
}

#[test]
#[should_panic(expected = "rules were broken")]
fn a_broken_rule_fails_the_test() {
    let matrix = Matrix {
        schedules: vec!["no crash"],
        rows: vec![Row {
            rule: "R9 a commit happens once",
            cells: vec![Cell::Failed("sold 8".to_owned())],
        }],
    };
    matrix.assert_all_passed();
}
