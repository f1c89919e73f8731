//! A bank with simulated crashes and checkpoints. Each test file uses a part of this module.

use std::pin::{Pin, pin};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use reference_bank::bank::Bank;
use reference_bank::{AccountId, BankName, Cents, Operation};
use unanimo_core::{Timestamp, TransactionId};
use unanimo_participant::{Durable, Preparation, ResourceError, ResourceManager};
use unanimo_table::{CheckpointStep, CheckpointWriter, Checkpointer, MemoryTable};

pub(crate) const ACCOUNTS: [&str; 3] = ["north-000001", "north-000002", "north-000003"];

pub(crate) fn id(text: &str) -> AccountId {
    text.parse().unwrap()
}

pub(crate) fn cents(cents: u64) -> Cents {
    Cents::new(cents).unwrap()
}

pub(crate) fn tx(number: usize) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(1_000 + number as u64), 0)
}

pub(crate) fn debit(account: usize, amount: u64) -> Operation {
    Operation::Debit {
        account: id(ACCOUNTS[account]),
        amount: cents(amount),
    }
}

pub(crate) fn credit(account: usize, amount: u64) -> Operation {
    Operation::Credit {
        account: id(ACCOUNTS[account]),
        amount: cents(amount),
    }
}

pub(crate) fn transfer(from: usize, to: usize, amount: u64) -> Operation {
    Operation::Transfer {
        from: id(ACCOUNTS[from]),
        to: id(ACCOUNTS[to]),
        amount: cents(amount),
    }
}

pub(crate) type CommitFuture = Pin<Box<dyn Future<Output = Result<(), ResourceError>>>>;

/// The world of a plain bank.
pub(crate) type World = WorldOf<Bank>;

/// A bank on a crashable table, with explicit checkpoints.
pub(crate) struct WorldOf<Manager> {
    pub(crate) table: MemoryTable,
    /// The resource manager under test: the plain bank, or one that wraps it.
    pub(crate) bank: Manager,
    plain: Bank,
    pub(crate) writer: CheckpointWriter,
}

impl<Manager: ResourceManager + Clone + From<Bank>> WorldOf<Manager> {
    /// The north bank with these balances.
    pub(crate) fn new(balances: [u64; 3]) -> Self {
        let mut world = Self::over(MemoryTable::new());
        let accounts: Vec<_> = ACCOUNTS.into_iter().map(id).zip(balances.map(cents)).collect();
        let bank = world.plain.clone();
        let mut loading = Box::pin(bank.load(&accounts));
        assert!(
            loading.as_mut().now_or_never().is_none(),
            "the load returned before its checkpoint"
        );
        world.checkpoint();
        loading.now_or_never().unwrap().unwrap();
        world
    }

    pub(crate) fn over(table: MemoryTable) -> Self {
        let (checkpointer, writer) = Checkpointer::new(Arc::new(table.clone()));
        let plain = Bank::new(BankName::North, Arc::new(table.clone()), checkpointer);
        let bank = plain.clone().into();
        Self {
            table,
            bank,
            plain,
            writer,
        }
    }

    pub(crate) fn checkpoint(&mut self) {
        let step = self.writer.step();
        assert!(
            matches!(step, CheckpointStep::Written { .. } | CheckpointStep::Idle),
            "{step:?}"
        );
    }

    /// Simulates a crash: drops all in-memory state, and the unsynced writes that the seed selects.
    pub(crate) fn crash(self, seed: u64) -> Self {
        self.table.crash(seed);
        Self::over(self.table)
    }

    /// The reason of a No, or None for a Yes.
    pub(crate) fn prepare(&mut self, number: usize, operation: Operation) -> Option<String> {
        self.prepare_bytes(number, operation.encode())
    }

    pub(crate) fn prepare_bytes(&mut self, number: usize, operation: Bytes) -> Option<String> {
        let bank = self.bank.clone();
        let mut preparing = pin!(bank.prepare(tx(number), operation.clone()));
        let prepared = preparing.as_mut().now_or_never().unwrap_or_else(|| {
            // The prepare is waiting for a credit, which can be spent only after a checkpoint has made it
            // durable.
            self.checkpoint();
            preparing.now_or_never().unwrap()
        });
        match prepared.unwrap() {
            Preparation::Yes { redo } => {
                assert_eq!(redo, operation);
                None
            }
            Preparation::No { reason } => Some(reason),
            Preparation::NoWith(reason) => Some(reason.to_string()),
            other => panic!("unexpected vote {other:?}"),
        }
    }

    /// Starts a commit and its sync, which completes at the next checkpoint.
    pub(crate) fn start_commit(&self, number: usize, operation: Operation) -> CommitFuture {
        let bank = self.bank.clone();
        let mut committing: CommitFuture =
            Box::pin(async move { commit_and_sync(&bank, tx(number), operation.encode()).await });
        let first_poll = committing.as_mut().now_or_never();
        assert!(
            first_poll.is_none(),
            "the commit returned before its checkpoint: {first_poll:?}"
        );
        committing
    }

    pub(crate) fn commit(&mut self, number: usize, operation: Operation) {
        let committing = self.start_commit(number, operation);
        self.checkpoint();
        committing.now_or_never().unwrap().unwrap();
    }

    pub(crate) fn abort(&self, number: usize) {
        self.bank.abort(tx(number), None).now_or_never().unwrap().unwrap();
    }

    pub(crate) fn restore(&self, number: usize, operation: Operation) {
        self.bank
            .restore(tx(number), operation.encode())
            .now_or_never()
            .unwrap()
            .unwrap();
    }

    pub(crate) fn balances(&self) -> Vec<u64> {
        self.plain
            .accounts(None, 10)
            .unwrap()
            .into_iter()
            .map(|(_, balance)| balance.get())
            .collect()
    }

    pub(crate) fn ledger(&self) -> Vec<TransactionId> {
        self.plain
            .ledger(None, 100)
            .unwrap()
            .into_iter()
            .map(|(transaction, _)| transaction)
            .collect()
    }
}

/// Commits and syncs, as the participant does before it acknowledges.
pub(crate) async fn commit_and_sync(
    bank: &impl ResourceManager,
    transaction: TransactionId,
    redo: Bytes,
) -> Result<(), ResourceError> {
    assert_eq!(bank.commit(transaction, redo).await?, Durable::AfterSync);
    bank.sync().await
}
