//! Services that take their operations in batches, with a data folder and with a shared journal.
//!
//! Calls that are joined in one task share a batch, because all are queued before the first one runs.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};

use futures::FutureExt as _;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use unanimo_core::{Cause, RequestHash, Vote};
use unanimo_participant::database::reservations::{BatchEntry, BatchReservation, OneShot};
use unanimo_participant::shared_journal::{Lookup, Promise, SharedJournal};
use unanimo_participant::{Bytes, Preparation, ResourceError, ResourceManager};
use unanimo_sql::BoxError;

use super::support::{FAIL, PUT_BACK, RowLock, SELL, TAKE, World, transaction};
use crate::dialect::{Connection, connect_batching, run_statement};

const REQUEST: RequestHash = RequestHash::from_bytes([7; 32]);
/// An entry that makes the method panic.
const PANIC: &str = "panic";
/// Entries that choose the vote.
const REFUSE: &str = "refuse";
const READ: &str = "read";
/// Refuses, as if it saw the changes of an earlier operation of the batch that was refused.
const FOLLOW: &str = "follow";

/// The statements of `reserve`, `confirm` and `cancel`.
#[derive(Deserialize, Serialize)]
pub(crate) struct Steps([Vec<String>; 3]);

pub(crate) fn steps(methods: [&[&str]; 3]) -> Bytes {
    let owned = methods.map(|method| method.iter().map(|text| (*text).to_owned()).collect());
    serde_json::to_vec(&Steps(owned)).unwrap().into()
}

fn lamp() -> Bytes {
    steps([&[TAKE], &[SELL], &[PUT_BACK]])
}

/// Runs the statements of each operation, and notes the size of each batch. The result of a Yes is the id of
/// its transaction.
#[derive(Clone, Default)]
pub(crate) struct BatchedSteps(Arc<Mutex<Vec<usize>>>);

impl BatchedSteps {
    async fn run(
        &self,
        sql: &mut Connection,
        batch: &[BatchEntry<Steps>],
        method: usize,
    ) -> Result<Vec<Vote>, BoxError> {
        self.0.lock().unwrap().push(batch.len());
        let mut votes = Vec::new();
        for entry in batch {
            let mut vote = Vote::yes(entry.transaction.to_string());
            for statement in &entry.operation.0[method] {
                match statement.as_str() {
                    PANIC => panic!("simulated panic"),
                    REFUSE => vote = Vote::no("refused"),
                    FOLLOW if votes.iter().all(Vote::is_yes) => {}
                    FOLLOW => vote = Vote::no("sold out"),
                    READ => vote = Vote::ReadOnly,
                    statement => run_statement(sql, statement).await?,
                }
            }
            votes.push(vote);
        }
        Ok(votes)
    }

    /// The sizes of the batches since the last call.
    pub(crate) fn sizes(&self) -> Vec<usize> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

impl BatchReservation<Connection> for BatchedSteps {
    type Operation = Steps;

    async fn reserve(
        &self,
        sql: &mut Connection,
        batch: &[BatchEntry<Steps>],
    ) -> Result<Vec<Vote>, BoxError> {
        self.run(sql, batch, 0).await
    }

    async fn confirm(&self, sql: &mut Connection, batch: &[BatchEntry<Steps>]) -> Result<(), BoxError> {
        self.run(sql, batch, 1).await.map(drop)
    }

    async fn cancel(&self, sql: &mut Connection, batch: &[BatchEntry<Steps>]) -> Result<(), BoxError> {
        self.run(sql, batch, 2).await.map(drop)
    }
}

/// Calls a resource manager as a participant does.
pub(crate) struct Caller<M> {
    pub(crate) manager: M,
    journal: Option<Arc<dyn SharedJournal>>,
    /// The redo of its promises.
    redo: Mutex<Bytes>,
}

impl<M: ResourceManager> Caller<M> {
    pub(crate) async fn start(manager: M, address: &str) -> Self {
        let journal = manager.shared_journal();
        if let Some(journal) = &journal {
            let generation = journal.heartbeat(address).await.unwrap().witness.generation;
            journal.confirm(generation, None).await.unwrap();
            journal.heartbeat(address).await.unwrap();
        }
        manager.prepared().await.unwrap();
        let redo = Mutex::default();
        Self {
            manager,
            journal,
            redo,
        }
    }

    async fn prepare(
        &self,
        number: u64,
        operation: Bytes,
        may_share: bool,
    ) -> Result<Preparation, ResourceError> {
        let request = REQUEST;
        let prepare = self.manager.prepare(transaction(number), operation);
        OneShot { request, may_share }.scope(prepare).await
    }

    async fn promise(&self, number: u64) -> Promise {
        let journal = self.journal.as_ref().unwrap();
        let promised = journal.promise(transaction(number), REQUEST, number.to_string().into());
        promised.await.unwrap()
    }

    /// Prepares and promises.
    pub(crate) async fn vote(&self, number: u64, operation: Bytes) -> Result<Preparation, ResourceError> {
        for may_share in [true, false] {
            let vote = self.prepare(number, operation.clone(), may_share).await?;
            let (Preparation::Yes { redo } | Preparation::YesWith { redo, .. }) = &vote else {
                return Ok(vote);
            };
            if self.journal.is_none() {
                *self.redo.lock().unwrap() = redo.clone();
                return Ok(vote);
            }
            match self.promise(number).await {
                Promise::Yes(_) => return Ok(vote),
                Promise::No { reason } => return Ok(reason.into()),
                Promise::RolledBack => {}
                other => panic!("{other:?}"),
            }
        }
        panic!("a batch of one was rolled back")
    }

    /// The votes of concurrent operations, numbered from `first`.
    pub(crate) async fn votes(
        &self,
        first: u64,
        operations: impl IntoIterator<Item = Bytes>,
    ) -> Vec<Preparation> {
        let votes = (first..)
            .zip(operations)
            .map(|(number, operation)| self.vote(number, operation));
        join_all(votes).await.into_iter().map(Result::unwrap).collect()
    }

    pub(crate) async fn commit(&self, number: u64) -> Result<(), ResourceError> {
        let redo = self.redo.lock().unwrap().clone();
        self.manager.commit(transaction(number), redo).await.map(drop)
    }

    pub(crate) async fn abort(&self, number: u64) -> Result<(), ResourceError> {
        let redo = self.redo.lock().unwrap().clone();
        self.manager.abort(transaction(number), Some(redo)).await
    }

    /// Commits concurrently, and returns which commits have succeeded.
    pub(crate) async fn commit_all(&self, numbers: impl IntoIterator<Item = u64>) -> Vec<bool> {
        let commit = |number| AssertUnwindSafe(self.commit(number)).catch_unwind();
        let committed = join_all(numbers.into_iter().map(commit)).await;
        committed.iter().map(|one| matches!(one, Ok(Ok(())))).collect()
    }
}

async fn start_in(
    world: &World,
    shares_journal: bool,
    address: &str,
) -> (Caller<impl ResourceManager + use<>>, BatchedSteps) {
    let (mut options, service) = (world.options(), BatchedSteps::default());
    options.shares_journal = shares_journal;
    let manager = connect_batching(options, service.clone()).await;
    (Caller::start(manager, address).await, service)
}

/// A service with a data folder, and one with a shared journal.
async fn start_both(name: &str) -> Vec<(World, Caller<impl ResourceManager + use<>>, BatchedSteps)> {
    let mut both = Vec::new();
    for shares_journal in [false, true] {
        let world = World::new(&format!("batch_{name}_{shares_journal}")).await;
        let (caller, service) = start_in(&world, shares_journal, "127.0.0.1:1").await;
        both.push((world, caller, service));
    }
    both
}

fn causes(votes: &[Preparation]) -> Vec<Option<Cause>> {
    votes
        .iter()
        .map(|vote| vote.reason().map(|reason| reason.cause()))
        .collect()
}

#[tokio::test]
async fn waiting_operations_share_a_batch_and_take_effect_once() {
    for (world, caller, service) in start_both("shares").await {
        for (number, vote) in (0..).zip(caller.votes(0, vec![lamp(); 6]).await) {
            let Preparation::YesWith { result, .. } = vote else {
                panic!("{vote:?}");
            };
            assert_eq!(
                result.as_bytes(),
                format!("\"{}\"", transaction(number)).as_bytes()
            );
        }
        assert_eq!((service.sizes(), world.lamps().await), (vec![6], (14, 0)));
        if let Some(journal) = &caller.journal {
            let found = journal.find(transaction(4)).await.unwrap();
            assert!(
                matches!(&found, Lookup::Promised { record, .. } if record == "4"),
                "{found:?}"
            );
        }
        assert_eq!(caller.commit_all(0..2).await, [true; 2]);
        // Two repeated commits, and one without a reservation.
        assert_eq!(
            caller.commit_all([3, 0, 9, 1, 2]).await,
            [true, true, false, true, true]
        );
        join_all([4, 5].map(|number| caller.abort(number)))
            .await
            .into_iter()
            .for_each(Result::unwrap);
        assert_eq!((service.sizes(), world.lamps().await), (vec![2, 2, 2], (16, 4)));
        assert_eq!(caller.manager.prepared().await.unwrap(), []);
        if let Some(journal) = &caller.journal {
            let found = journal.find(transaction(3)).await.unwrap();
            assert_eq!(found, Lookup::Committed { request: REQUEST });
            assert_eq!(journal.find(transaction(4)).await.unwrap(), Lookup::Nothing);
        }
    }
}

#[tokio::test]
async fn a_refused_operation_leaves_no_changes_in_its_batch() {
    for (world, caller, service) in start_both("refusals").await {
        let [refused, read, follows] = [REFUSE, READ, FOLLOW].map(|vote| steps([&[TAKE, vote], &[], &[]]));
        let votes = caller
            .votes(0, [refused.clone(), lamp(), read, lamp(), "{".into()])
            .await;
        let expected = [Some(Cause::Refused), None, None, None, Some(Cause::NotUnderstood)];
        assert_eq!(
            (causes(&votes), &votes[2]),
            (expected.to_vec(), &Preparation::ReadOnly)
        );
        assert_eq!(
            (service.sizes(), world.lamps().await),
            (vec![4, 2, 1, 1], (18, 0))
        );
        let votes = caller.votes(5, [refused, follows]).await;
        assert_eq!(
            (causes(&votes), world.lamps().await),
            (vec![Some(Cause::Refused), None], (17, 0))
        );
    }
}

#[tokio::test]
async fn a_reserve_that_fails_or_panics_does_not_affect_its_neighbours() {
    for (world, caller, _) in start_both("failing").await {
        let votes = caller
            .votes(0, [lamp(), steps([&[TAKE, FAIL], &[], &[]]), lamp()])
            .await;
        assert_eq!(causes(&votes), [None, Some(Cause::Failed), None]);
        let panics = AssertUnwindSafe(caller.vote(4, steps([&[PANIC], &[], &[]]))).catch_unwind();
        let (first, panicked, last) =
            tokio::join!(biased; caller.vote(3, lamp()), panics, caller.vote(5, lamp()));
        assert!(first.unwrap().is_yes() && panicked.is_err() && last.unwrap().is_yes());
        assert_eq!(world.lamps().await, (16, 0));
    }
}

#[tokio::test]
async fn a_confirm_that_fails_or_panics_runs_alone_until_it_succeeds() {
    for (world, caller, service) in start_both("confirming").await {
        let [fails, panics] = [FAIL, PANIC].map(|fault| steps([&[], &[SELL, fault], &[]]));
        caller
            .votes(0, [lamp(), fails, lamp(), panics, lamp(), lamp(), lamp()])
            .await;
        assert_eq!(caller.commit_all(0..3).await, [true, false, true]);
        assert_eq!(caller.commit_all([4, 3]).await, [true, false]);
        service.sizes();
        world.run("create table missing_table (a int)").await;
        assert_eq!(caller.commit_all([5, 1, 6]).await, [true; 3]);
        let mut sizes = service.sizes();
        sizes.sort_unstable();
        assert_eq!((sizes, world.lamps().await), (vec![1, 2], (15, 6)));
    }
}

#[tokio::test]
async fn a_locked_row_delays_only_the_confirm_that_needs_it() {
    for (world, caller, _) in start_both("locked").await {
        let sofa = "update stock set free = 0 where item = 'sofa'";
        caller.votes(0, [steps([&[], &[sofa], &[]]), lamp()]).await;
        let lock = RowLock::take(&world, sofa).await;
        let neighbour = async {
            caller.commit(1).await.unwrap();
            lock.release().await;
        };
        let (blocked, ()) = tokio::join!(biased; caller.commit(0), neighbour);
        // After a stall the first attempt may have run into its lock timeout.
        assert!(blocked.is_ok() || caller.commit(0).await.is_ok());
        assert_eq!(world.lamps().await, (19, 1));
    }
}

#[tokio::test]
async fn a_confirm_that_ends_its_sql_transaction_sets_its_batch_aside() {
    for (world, caller, _) in start_both("ended").await {
        caller.votes(0, [lamp(), steps([&[], &["rollback"], &[]])]).await;
        for ended in join_all([0, 1].map(|number| caller.commit(number))).await {
            let error = ended.unwrap_err().to_string();
            assert!(error.starts_with("a promise is lost"), "{error}");
        }
        assert_eq!(world.lamps().await, (19, 0));
    }
}

#[tokio::test]
async fn a_batch_does_not_repeat_the_work_of_another_process() {
    let world = World::new("batch_repeated").await;
    let (first, _) = start_in(&world, true, "127.0.0.1:1").await;
    let (second, _) = start_in(&world, true, "127.0.0.1:2").await;
    // The first process has promised one transaction, and works on another.
    assert!(first.vote(1, lamp()).await.unwrap().is_yes());
    assert!(first.prepare(2, steps([&[]; 3]), false).await.unwrap().is_yes());
    for (repeated, own) in [(1, 3), (2, 4)] {
        let (own, repeated) =
            tokio::join!(biased; second.vote(own, lamp()), second.prepare(repeated, lamp(), true));
        assert!(own.unwrap().is_yes());
        // Alone, a repetition may get as far as its promise.
        if repeated.is_ok_and(|vote| vote.is_yes()) {
            assert_eq!(second.promise(1).await, Promise::Elsewhere);
        }
    }
    assert!(matches!(first.promise(2).await, Promise::Yes(_)));
    assert_eq!(world.lamps().await, (17, 0));
}

#[tokio::test]
async fn a_member_that_is_aborted_or_closed_does_not_refuse_its_neighbours() {
    let world = World::new("batch_withdrawn").await;
    let (caller, _) = start_in(&world, true, "127.0.0.1:1").await;
    for (aborted, neighbour) in [(10, 11), (13, 12)] {
        let abort = async {
            caller.prepare(aborted, lamp(), true).await.unwrap();
            caller.manager.abort(transaction(aborted), None).await.unwrap();
        };
        let voted = match aborted < neighbour {
            true => tokio::join!(biased; abort, caller.vote(neighbour, lamp())).1,
            false => tokio::join!(biased; caller.vote(neighbour, lamp()), abort).0,
        };
        assert!(voted.unwrap().is_yes());
    }
    caller
        .journal
        .as_ref()
        .unwrap()
        .close_below(transaction(5))
        .await
        .unwrap();
    let (open, closed) = tokio::join!(biased; caller.vote(6, lamp()), caller.vote(4, lamp()));
    assert!(open.unwrap().is_yes() && !closed.unwrap().is_yes());
    assert_eq!(world.lamps().await, (17, 0));
}

#[tokio::test]
async fn interactive_work_shares_no_batch() {
    let world = World::new("batch_interactive").await;
    let (caller, service) = start_in(&world, true, "127.0.0.1:1").await;
    let prepare = |number| caller.manager.prepare(transaction(number), steps([&[]; 3]));
    join_all([0, 1].map(prepare)).await;
    assert!(matches!(caller.promise(0).await, Promise::Yes(_)));
    assert_eq!(service.sizes(), [1, 1]);
}
