//! A resource manager that records its calls, and fails or blocks on request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use tokio::sync::watch;
use unanimo_participant::{
    BindingTable, Bytes, Durable, LockHolder, Output, Preparation, Reason, ResourceError, ResourceManager,
    Settlement, TransactionId,
};

use super::transaction;

/// A call of the resource manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Call {
    Prepare,
    Extend,
    Vote,
    Commit,
    Abort,
    Restore,
    /// Recorded with [`all`] as its transaction.
    Sync,
    /// Used only to inject failures.
    Forget,
}

/// A placeholder id that stands for all transactions.
fn all() -> TransactionId {
    transaction(0)
}

/// A resource manager that records its calls, and every call that violates the contract. Its durable commits
/// survive a crash, its holds do not. The operation determines the answer: `yes…`, `kept`, `no …`, `read`,
/// `panic`, `panic early`, `unavailable`, `broken`, `large <bytes>`. The operation `vote <answer>` takes
/// holds, and makes the later `vote` call return that answer: `grown` is a Yes with a longer redo, and the
/// other answers mean the same as the operations of the same name.
#[derive(Clone)]
pub(crate) struct Recorder {
    state: Arc<Mutex<State>>,
    /// Calls of these kinds wait.
    held: watch::Sender<BTreeSet<Call>>,
    /// Runs at the beginning of each call.
    hook: Arc<OnceLock<Hook>>,
    pub(crate) binding_table: Option<Arc<dyn BindingTable>>,
}

type Hook = Box<dyn Fn(TransactionId) + Send + Sync>;

#[derive(Default)]
struct State {
    calls: Vec<(Call, TransactionId)>,
    running: BTreeSet<TransactionId>,
    holds: BTreeMap<TransactionId, Bytes>,
    /// The transactions whose vote was requested in this generation.
    voted: BTreeSet<TransactionId>,
    /// 1 for each applied transaction: a repeated commit changes nothing.
    applied: BTreeMap<TransactionId, u32>,
    groups_commits: bool,
    /// With group commit: the commits that a crash undoes.
    unsynced: BTreeSet<TransactionId>,
    restarts: usize,
    settled: Vec<(TransactionId, Settlement)>,
    /// Ended transactions for which no call may follow.
    forgotten: BTreeSet<TransactionId>,
    /// The transactions that the recorder lists as prepared.
    listed: Vec<TransactionId>,
    /// Prepared transactions that the recorder persists itself.
    kept: BTreeSet<TransactionId>,
    listings: usize,
    /// For each kind of call, how many more times it fails, and how.
    failing: BTreeMap<Call, (u32, Failure)>,
    /// Calls that fail each time, in every generation.
    always_failing: BTreeMap<(Call, TransactionId), Failure>,
    violations: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Failure {
    Unavailable,
    Broken,
    Panic,
    PromiseLost,
    /// A lost promise whose error exceeds the size of a message.
    HugeError,
}

impl Recorder {
    pub(crate) fn new() -> Self {
        Self {
            state: Arc::default(),
            held: watch::Sender::new(BTreeSet::new()),
            hook: Arc::default(),
            binding_table: None,
        }
    }

    /// Runs the hook at the beginning of each further call.
    pub(crate) fn before_each_call(&self, hook: impl Fn(TransactionId) + Send + Sync + 'static) {
        assert!(
            self.hook.set(Box::new(hook)).is_ok(),
            "before_each_call was called twice"
        );
    }

    /// Simulates a crash and a restart. Durable commits and the recorded calls survive.
    pub(crate) fn restart(&self) {
        let mut state = self.lock();
        state.holds.clear();
        state.voted.clear();
        state.running.clear();
        state.failing.clear();
        state.restarts += 1;
        for lost in std::mem::take(&mut state.unsynced) {
            state.applied.remove(&lost);
        }
        drop(state);
        self.held.send_replace(BTreeSet::new());
    }

    /// Turns on group commit: later commits become durable only at the next sync.
    pub(crate) fn group_commits(&self) {
        self.lock().groups_commits = true;
    }

    pub(crate) fn hold(&self, call: Call) {
        self.held.send_modify(|held| _ = held.insert(call));
    }

    pub(crate) fn release(&self, call: Call) {
        self.held.send_modify(|held| _ = held.remove(&call));
    }

    pub(crate) fn fail_unavailable(&self, call: Call, times: u32) {
        self.lock().failing.insert(call, (times, Failure::Unavailable));
    }

    pub(crate) fn fail_broken(&self, call: Call) {
        self.lock().failing.insert(call, (1, Failure::Broken));
    }

    pub(crate) fn fail_panicking(&self, call: Call, times: u32) {
        self.lock().failing.insert(call, (times, Failure::Panic));
    }

    /// Makes every call of this kind for this transaction fail, even after a restart.
    pub(crate) fn fail_always(&self, call: Call, transaction: TransactionId, failure: Failure) {
        self.lock().always_failing.insert((call, transaction), failure);
    }

    /// Calls for this transaction succeed again.
    pub(crate) fn stop_failing(&self, transaction: TransactionId) {
        self.lock()
            .always_failing
            .retain(|(_, failing), _| *failing != transaction);
    }

    pub(crate) fn list_as_prepared(&self, transaction: TransactionId) {
        self.lock().listed.push(transaction);
    }

    /// Simulates an operator who rolls the transaction back by hand.
    pub(crate) fn roll_back(&self, transaction: TransactionId) {
        self.lock().kept.remove(&transaction);
    }

    /// How often `prepared` was called.
    pub(crate) fn listings(&self) -> usize {
        self.lock().listings
    }

    pub(crate) fn holds(&self) -> Vec<TransactionId> {
        self.lock().holds.keys().copied().collect()
    }

    /// The redo of the transaction's hold.
    pub(crate) fn redo(&self, transaction: TransactionId) -> Option<Bytes> {
        self.lock().holds.get(&transaction).cloned()
    }

    /// Whether no further call may come for the transaction.
    pub(crate) fn is_forgotten(&self, transaction: TransactionId) -> bool {
        self.lock().forgotten.contains(&transaction)
    }

    pub(crate) fn is_running(&self, transaction: TransactionId) -> bool {
        self.lock().running.contains(&transaction)
    }

    pub(crate) fn applied(&self, transaction: TransactionId) -> u32 {
        self.lock().applied.get(&transaction).copied().unwrap_or(0)
    }

    /// Whether the transaction is applied, and no crash can undo it.
    pub(crate) fn is_durable(&self, transaction: TransactionId) -> bool {
        let state = self.lock();
        state.applied.contains_key(&transaction) && !state.unsynced.contains(&transaction)
    }

    pub(crate) fn syncs(&self) -> usize {
        self.count(Call::Sync, all())
    }

    pub(crate) fn count(&self, call: Call, transaction: TransactionId) -> usize {
        let called = (call, transaction);
        self.lock().calls.iter().filter(|other| **other == called).count()
    }

    pub(crate) fn calls(&self) -> Vec<(Call, TransactionId)> {
        self.lock().calls.clone()
    }

    pub(crate) fn settled(&self) -> Vec<(TransactionId, Settlement)> {
        self.lock().settled.clone()
    }

    /// Every call that broke the contract. It should be empty.
    pub(crate) fn violations(&self) -> Vec<String> {
        self.lock().violations.clone()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    async fn begin(&self, call: Call, transaction: TransactionId) -> Result<RunningCall, ResourceError> {
        if let Some(hook) = self.hook.get() {
            hook(transaction);
        }
        let failure = {
            let mut state = self.lock();
            state.calls.push((call, transaction));
            if state.forgotten.contains(&transaction) {
                state
                    .violations
                    .push(format!("{call:?} of {transaction} after it was forgotten"));
            }
            if !state.running.insert(transaction) {
                state
                    .violations
                    .push(format!("{call:?} of {transaction} overlaps another call"));
            }
            let always_failing = state.always_failing.get(&(call, transaction)).copied();
            match state.failing.get_mut(&call) {
                _ if always_failing.is_some() => always_failing,
                Some((times, failure)) if *times > 0 => {
                    *times -= 1;
                    Some(*failure)
                }
                Some(_) | None => None,
            }
        };
        let running = RunningCall {
            recorder: self.clone(),
            transaction,
        };
        let mut held = self.held.subscribe();
        held.wait_for(|held| !held.contains(&call)).await.unwrap();
        match failure {
            None => Ok(running),
            Some(Failure::Unavailable) => {
                Err(ResourceError::unavailable(DatabaseError::new("simulated outage")))
            }
            Some(Failure::Broken) => Err(ResourceError::failed(DatabaseError::new("simulated failure"))),
            Some(Failure::Panic) => panic!("simulated panic"),
            Some(Failure::HugeError) => Err(ResourceError::promise_lost("db error: ".repeat(500_000))),
            Some(Failure::PromiseLost) => Err(ResourceError::promise_lost(DatabaseError::new(
                "rolled back by hand",
            ))),
        }
    }
}

/// An error like those of database drivers: only its cause has the details.
#[derive(Debug, thiserror::Error)]
#[error("db error")]
struct DatabaseError(#[source] Cause);

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Cause(&'static str);

impl DatabaseError {
    fn new(cause: &'static str) -> Self {
        Self(Cause(cause))
    }
}

struct RunningCall {
    recorder: Recorder,
    transaction: TransactionId,
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        self.recorder.lock().running.remove(&self.transaction);
    }
}

impl ResourceManager for Recorder {
    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.binding_table.clone()
    }

    #[allow(clippy::manual_async_fn)]
    fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> impl Future<Output = Result<Preparation, ResourceError>> + Send {
        assert_ne!(
            &operation[..],
            b"panic early",
            "simulated panic before the first await"
        );
        async move {
            let _running = self.begin(Call::Prepare, transaction).await?;
            let text = String::from_utf8_lossy(&operation).into_owned();
            let mut state = self.lock();
            if state.applied.contains_key(&transaction) {
                state
                    .violations
                    .push(format!("{transaction} is prepared after its commit"));
            }
            let held = state.holds.insert(transaction, operation.clone());
            if held.is_some() {
                state.violations.push(format!("{transaction} is prepared twice"));
            }
            let (kind, rest) = text.split_once(' ').unwrap_or((&text, ""));
            let answer = match kind {
                "yes" | "vote" => return Ok(Preparation::Yes { redo: operation }),
                "result" => {
                    let result = Output::new(rest.to_owned());
                    return Ok(Preparation::yes(operation, Some(result)));
                }
                "refuse" => Reason::refuse([rest]).into(),
                "large" => {
                    let redo = Bytes::from(vec![7; rest.parse().unwrap()]);
                    state.holds.insert(transaction, redo.clone());
                    return Ok(Preparation::Yes { redo });
                }
                // Like a database that keeps the promise itself.
                "kept" => {
                    state.holds.insert(transaction, Bytes::new());
                    state.kept.insert(transaction);
                    return Ok(Preparation::Yes { redo: Bytes::new() });
                }
                // These operations keep their holds, so the participant has to abort them.
                "unavailable" => return Err(ResourceError::unavailable(DatabaseError::new("no connection"))),
                "broken" => return Err(ResourceError::failed(DatabaseError::new("input/output error"))),
                "panic" => {
                    drop(state);
                    panic!("simulated panic");
                }
                "read" => Preparation::ReadOnly,
                "no" => Preparation::No {
                    reason: rest.to_owned(),
                },
                other => panic!("no such operation: {other}"),
            };
            state.holds.remove(&transaction);
            Ok(answer)
        }
    }

    async fn extend(
        &self,
        transaction: TransactionId,
        redo: Bytes,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let _running = self.begin(Call::Extend, transaction).await?;
        let text = String::from_utf8_lossy(&operation).into_owned();
        let mut state = self.lock();
        if state.holds.get(&transaction) != Some(&redo) {
            state
                .violations
                .push(format!("{transaction} is extended without its hold"));
        }
        let (kind, rest) = text.split_once(' ').unwrap_or((&text, ""));
        Ok(match kind {
            "yes" | "vote" => {
                let redo = Bytes::from([&redo[..], b", ", &operation[..]].concat());
                state.holds.insert(transaction, redo.clone());
                Preparation::Yes { redo }
            }
            "read" => Preparation::ReadOnly,
            "no" => Preparation::No {
                reason: rest.to_owned(),
            },
            other => panic!("no such operation: {other}"),
        })
    }

    async fn vote(&self, transaction: TransactionId, redo: Bytes) -> Result<Preparation, ResourceError> {
        let _running = self.begin(Call::Vote, transaction).await?;
        let mut state = self.lock();
        if state.holds.get(&transaction) != Some(&redo) {
            state
                .violations
                .push(format!("{transaction} votes without its hold"));
        }
        if !state.voted.insert(transaction) {
            state.violations.push(format!("{transaction} votes twice"));
        }
        let text = String::from_utf8_lossy(&redo).into_owned();
        // The last operation determines the answer.
        let last = text.rsplit(", ").next().unwrap();
        let answer = last.strip_prefix("vote ").unwrap_or("yes");
        let (kind, rest) = answer.split_once(' ').unwrap_or((answer, ""));
        let redo = match kind {
            "yes" => redo,
            "grown" => Bytes::from([&redo[..], b" and voted on"].concat()),
            "large" => Bytes::from(vec![7; rest.parse().unwrap()]),
            "read" => {
                state.holds.remove(&transaction);
                return Ok(Preparation::ReadOnly);
            }
            // These answers keep the holds, so the participant has to abort the transaction.
            "no" => {
                let reason = rest.to_owned();
                return Ok(Preparation::No { reason });
            }
            "unavailable" => return Err(ResourceError::unavailable(DatabaseError::new("no connection"))),
            "panic" => {
                drop(state);
                panic!("simulated panic");
            }
            other => panic!("no such vote: {other}"),
        };
        state.holds.insert(transaction, redo.clone());
        Ok(Preparation::Yes { redo })
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        let _running = self.begin(Call::Commit, transaction).await?;
        let mut state = self.lock();
        let held = state.holds.remove(&transaction);
        // Idempotent: a duplicate call changes nothing.
        if !state.applied.contains_key(&transaction) {
            if held != Some(redo) {
                state
                    .violations
                    .push(format!("{transaction} is committed without its hold"));
            }
            state.applied.insert(transaction, 1);
            state.kept.remove(&transaction);
            if state.groups_commits {
                state.unsynced.insert(transaction);
            }
        }
        Ok(match state.groups_commits {
            true => Durable::AfterSync,
            false => Durable::Already,
        })
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        let (restarts, committed) = {
            let state = self.lock();
            (state.restarts, state.unsynced.clone())
        };
        let _running = self.begin(Call::Sync, all()).await?;
        let mut state = self.lock();
        // A call from before a crash has no effect.
        if state.restarts == restarts {
            state.unsynced.retain(|tx| !committed.contains(tx));
        }
        Ok(())
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        let _running = self.begin(Call::Abort, transaction).await?;
        let mut state = self.lock();
        let held = state.holds.remove(&transaction);
        state.kept.remove(&transaction);
        if state.applied.contains_key(&transaction) {
            state
                .violations
                .push(format!("{transaction} is aborted after its commit"));
        }
        if redo.is_some() && held != redo {
            state
                .violations
                .push(format!("{transaction} is aborted without its hold"));
        }
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        let _running = self.begin(Call::Restore, transaction).await?;
        let mut state = self.lock();
        if !state.applied.contains_key(&transaction) && state.holds.insert(transaction, redo).is_some() {
            state.violations.push(format!("{transaction} is restored twice"));
        }
        Ok(())
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        let mut state = self.lock();
        state.listings += 1;
        Ok(state.listed.iter().chain(&state.kept).copied().collect())
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        let mut state = self.lock();
        if let Some((times @ 1.., _)) = state.failing.get_mut(&Call::Forget) {
            *times -= 1;
            return Err(ResourceError::unavailable(DatabaseError::new("simulated outage")));
        }
        let held = transactions
            .iter()
            .filter(|tx| state.holds.contains_key(tx) || state.running.contains(tx));
        let held: Vec<String> = held
            .map(|tx| format!("{tx} is forgotten before its end"))
            .collect();
        state.violations.extend(held);
        state.forgotten.extend(transactions);
        Ok(())
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        let mut state = self.lock();
        state.kept.remove(&transaction);
        state.settled.push((transaction, settlement));
        Ok(())
    }

    /// Reports that each transaction waits for all other transactions.
    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        let holds = self.holds().into_iter();
        let others = holds.filter(|other| *other != transaction);
        Ok(others.map(LockHolder::Transaction).collect())
    }
}
