//! Runs the branches: gives each input to its state machine, and executes the effects.

mod accounting;
mod admission;
mod dispatch;
mod effects;
mod in_flight;
mod shards;
mod watermark;

use std::collections::btree_map;
use std::ops::ControlFlow;
use std::sync::Arc;

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use unanimo_core::participant::{Admission, CommitCall, MAX_AHEAD, ReadOnlyBranches, Watermark};
use unanimo_core::table::Witness;
use unanimo_core::{Branch, BranchInput, BranchPhase, Finish, Resolution, Timestamp, TransactionId};
use unanimo_proto::BadContext;
use unanimo_transport::Clock;

use self::accounting::{BranchAccounting, CountedState};
use self::admission::AdmissionControl;
use self::dispatch::Dispatcher;
use self::effects::EffectRunner;
use self::shards::Shards;
use self::watermark::SharedWatermark;
use super::Dependencies;
use super::entry::{Acknowledgement, Entry, Requester, ResourceCall};
use crate::StopReason;
use crate::error::Refusal;
use crate::journal::BranchJournal;
use crate::lifecycle::{Lifecycle, spawn_supervised};
use crate::resource_manager::StuckBranches;
use crate::statistics::Counters;

/// The registry of the branches in memory. A shard's lock serializes the inputs of its branches, and the
/// effects of each input run in order under that lock. No effect blocks: forced writes are only queued, calls
/// of the resource manager start after the lock is released, and the results of both come back as new inputs.
/// So a record is in the journal's queue before the next effect runs, and messages that depend on a durable
/// record are effects of the input that reports it durable.
pub(crate) struct Branches {
    shards: Shards,
    accounting: BranchAccounting,
    stuck: Arc<StuckBranches>,
    read_only: Mutex<ReadOnlyBranches>,
    /// New branches below this watermark are refused (R7).
    watermark: SharedWatermark,
    admission: AdmissionControl,
    effects: EffectRunner,
    dispatcher: Dispatcher,
    journal: Arc<dyn BranchJournal>,
    /// Serializes the calls of `confirm_recorded`.
    confirming: Mutex<()>,
    /// Notified when a caller may have begun to wait for a branch.
    waiter_added: Notify,
    lifecycle: Arc<Lifecycle>,
    counters: Arc<Counters>,
    clock: Arc<dyn Clock>,
}

impl Branches {
    pub(crate) fn new(dependencies: &Dependencies) -> Self {
        let Dependencies {
            options,
            journal,
            lifecycle,
            counters,
            clock,
            ..
        } = dependencies;
        Self {
            shards: Shards::new(Arc::clone(lifecycle)),
            accounting: BranchAccounting::new(dependencies),
            stuck: Arc::clone(&dependencies.stuck),
            read_only: Mutex::new(ReadOnlyBranches::new(options.read_only_remembered)),
            watermark: SharedWatermark::new(
                journal.closed_below(),
                options.name.clone(),
                Arc::clone(clock),
                Arc::clone(counters),
            ),
            admission: AdmissionControl::new(dependencies),
            effects: EffectRunner::new(dependencies),
            dispatcher: Dispatcher::new(dependencies),
            journal: Arc::clone(journal),
            confirming: Mutex::default(),
            waiter_added: Notify::new(),
            lifecycle: Arc::clone(lifecycle),
            counters: Arc::clone(counters),
            clock: Arc::clone(clock),
        }
    }

    /// Gives one input to a branch, and executes the effects. With a shared journal, coordinators' messages
    /// pass through [`SharedBranches`](super::SharedBranches) first.
    pub(crate) fn step(
        self: &Arc<Self>,
        transaction: TransactionId,
        input: BranchInput,
        requester: Requester,
    ) {
        self.step_unless(transaction, input, requester, |_, _, _| false);
    }

    /// As [`step`](Self::step), but refuses the input if the participant has left the sending cluster.
    /// Checked under the shard's lock, because the participant may have reported to the next cluster that it
    /// knows no decision.
    pub(crate) fn step_unless_replaced(
        self: &Arc<Self>,
        transaction: TransactionId,
        input: BranchInput,
        requester: Requester,
        is_replaced: impl FnOnce() -> bool,
    ) {
        if let Some((_, requester)) = self.step_unless(transaction, input, requester, |_, _, _| is_replaced())
        {
            requester.refuse(Refusal::ClusterReplaced);
        }
    }

    /// As [`step`](Self::step), but returns the input and its requester if `defer` is true. `defer` gets the
    /// same entry and time as the step.
    pub(super) fn step_unless(
        self: &Arc<Self>,
        transaction: TransactionId,
        input: BranchInput,
        requester: Requester,
        defer: impl FnOnce(&Entry, &BranchInput, Timestamp) -> bool,
    ) -> Option<(BranchInput, Requester)> {
        let mut shard = self.shards.lock(transaction);
        let entry = match self.load(shard.entry(transaction)) {
            Ok(entry) => entry,
            Err(refused) => {
                requester.refuse(refused);
                return None;
            }
        };
        let now = self.clock.now();
        let (was_read_only, deadline) = (entry.branch.is_read_only(), entry.branch.voting_deadline(&input));
        let deferred = match defer(entry, &input, now) {
            true => Some((input, requester)),
            false => {
                self.step_entry(entry, input, requester, now);
                None
            }
        };
        let became_read_only = !was_read_only && entry.branch.is_read_only();
        // From this point, a shutdown waits for the call.
        let next_call = entry
            .next_call
            .take()
            .map(|call| (call, self.dispatcher.shutdown_token()));
        if entry.is_evictable() {
            shard.remove(&transaction);
        }
        drop(shard);
        if became_read_only {
            self.remember_read_only(transaction, deadline.unwrap_or(now));
        }
        if let Some((call, _running)) = next_call {
            self.call(transaction, call);
        }
        deferred
    }

    /// The entry in this slot of a shard. Fills a vacant slot from the branch table. Fails if the participant
    /// has stopped.
    fn load<'a>(
        &self,
        slot: btree_map::Entry<'a, TransactionId, Box<Entry>>,
    ) -> Result<&'a mut Entry, Refusal> {
        self.lifecycle.check_running()?;
        let vacant = match slot {
            btree_map::Entry::Occupied(known) => return Ok(known.into_mut()),
            btree_map::Entry::Vacant(vacant) => vacant,
        };
        let entry = match self.journal.finished_branch(*vacant.key()) {
            Ok(Some(branch)) => Entry::new(branch, true),
            Ok(None) => Entry::new(Branch::unknown(*vacant.key()), false),
            Err(reason) => {
                self.lifecycle.stop(reason.clone());
                return Err(Refusal::Stopped(reason));
            }
        };
        Ok(vacant.insert(Box::new(entry)))
    }

    /// Answers an input from a finished or closed branch that is not in this registry.
    pub(super) fn step_detached(self: &Arc<Self>, branch: Branch, input: BranchInput, requester: Requester) {
        let mut entry = Entry::new(branch, true);
        match self.lifecycle.check_running() {
            Ok(()) => self.step_entry(&mut entry, input, requester, self.clock.now()),
            Err(refused) => requester.refuse(refused),
        }
    }

    /// Runs [`step`](Self::step) on an entry that was looked up. A new branch is refused if its id is closed
    /// or too far in the future.
    fn step_entry(
        self: &Arc<Self>,
        entry: &mut Entry,
        input: BranchInput,
        requester: Requester,
        now: Timestamp,
    ) {
        let transaction = entry.branch.transaction();
        if matches!(entry.branch.phase(), BranchPhase::Unknown) {
            let durable = || self.journal.closed_below();
            match self.watermark.admit(transaction, &input, now, durable) {
                Admission::Step => {}
                Admission::Acknowledge => {
                    self.counters.duplicates.increment();
                    requester.answer_acknowledged(Acknowledgement::default());
                    return;
                }
                Admission::Expired => {
                    self.counters.expired.increment();
                    return requester.refuse(Refusal::Expired);
                }
                Admission::Premature => return requester.refuse(Refusal::Premature { max: MAX_AHEAD }),
            }
        }
        match self
            .admission
            .admit(self.accounting.in_flight(), entry, &input, &requester)
        {
            Ok(reserved) => self.advance(entry, reserved, input, requester, now),
            Err(refused) => {
                if matches!(refused, Refusal::Overloaded { .. }) {
                    self.counters.overloads.increment();
                }
                requester.refuse(refused);
            }
        }
    }

    /// Starts a call of the resource manager, whose result is the branch's next input.
    fn call(self: &Arc<Self>, transaction: TransactionId, call: ResourceCall) {
        match self.dispatcher.start(call) {
            ControlFlow::Break(input) => self.finish_call(transaction, input),
            ControlFlow::Continue(call) => {
                let this = Arc::clone(self);
                let call = call.map(move |input| this.finish_call(transaction, input));
                self.dispatcher.spawn(&self.shards, transaction, call);
            }
        }
    }

    /// Steps a branch whose decision is durably applied. `synced_at` is the witness of a commit in a shared
    /// journal.
    pub(super) fn finish_decision(self: &Arc<Self>, transaction: TransactionId, synced_at: Option<Witness>) {
        if synced_at.is_some()
            && let Some(entry) = self.shards.lock(transaction).get_mut(&transaction)
        {
            entry.synced_at = synced_at;
        }
        self.step(transaction, BranchInput::Applied, Requester::Internal);
    }

    /// Repeats the commit of a branch, which a sync has left out, or a new generation of a shared journal may
    /// lack.
    pub(super) fn repeat_commit(self: &Arc<Self>, transaction: TransactionId) {
        if let Some(decision) = self.inspect(transaction, |entry| entry?.pending_decision()) {
            let redo = decision.redo.into_bytes();
            self.note_commit_call(transaction, CommitCall::Pending);
            self.call(transaction, self.effects.commit_call(self, transaction, redo));
        }
    }

    /// Notes the progress of a commit that needs a `sync`. Initiators wait for the commit, but not for the
    /// `sync`.
    fn note_commit_call(&self, transaction: TransactionId, call: CommitCall) {
        if let Some(entry) = self.shards.lock(transaction).get_mut(&transaction) {
            entry.commit_call = call;
            entry.send_notices();
        }
    }

    fn finish_call(self: &Arc<Self>, transaction: TransactionId, input: Option<BranchInput>) {
        if let Some(input) = input {
            self.step(transaction, input, Requester::Internal);
        }
    }

    /// Steps the branches whose records are durable. Calls are serialized, so when this one returns, any
    /// concurrent call has also stepped the branches that it took.
    pub(crate) fn confirm_recorded(self: &Arc<Self>) {
        let _guard = self.confirming.lock();
        for transaction in self.journal.take_recorded() {
            self.step(transaction, BranchInput::Recorded, Requester::Internal);
        }
    }

    /// Applies the watermark of a coordinator's message (R7).
    pub(crate) fn raise_watermark(&self, received: Option<TransactionId>) {
        self.watermark.raise(received);
    }

    /// Subscribes to the highest watermark that a coordinator has sent.
    pub(super) fn watermark(&self) -> watch::Receiver<Watermark> {
        self.watermark.subscribe()
    }

    /// Refuses a transaction id from an application if its timestamp is too far in the future.
    pub(crate) fn check_id(&self, transaction: TransactionId) -> Result<(), BadContext> {
        self.watermark.check_id(transaction)
    }

    fn advance(
        self: &Arc<Self>,
        entry: &mut Entry,
        reserved: bool,
        input: BranchInput,
        requester: Requester,
        now: Timestamp,
    ) {
        let before = CountedState::of(entry, reserved);
        match &input {
            BranchInput::Resolved(Resolution::Promised(promise)) => {
                (entry.promised_at, entry.promised_to) = (Some(promise.witness), promise.identity);
            }
            // The shared journal has the commit, and no record will follow.
            BranchInput::Resolved(Resolution::Committed { .. }) => entry.is_stored = true,
            _ => {}
        }
        let effects = entry.branch.advance(input, now);
        self.accounting.note_step(before, entry, now);
        self.arm_deadline_timer(entry, now);
        if let Err(reason) = self.effects.execute(self, entry, effects, requester, now) {
            // Pending calls get the reason when the lifecycle stops.
            self.lifecycle.stop(reason);
        }
    }

    /// Aborts joined work at its deadline. Only the first operation arms the timer, because a transaction's
    /// deadline never moves.
    fn arm_deadline_timer(self: &Arc<Self>, entry: &mut Entry, now: Timestamp) {
        let Some(deadline) = entry.branch.join_deadline() else {
            entry.timer = None;
            return;
        };
        if entry.timer.is_some() {
            return;
        }
        let (transaction, branches) = (entry.branch.transaction(), Arc::downgrade(self));
        let remaining = deadline.since(now);
        let expiry = async move {
            tokio::time::sleep(remaining).await;
            if let Some(branches) = branches.upgrade() {
                branches.counters.joins_expired.increment();
                branches.step(transaction, BranchInput::DeadlinePassed, Requester::Internal);
            }
        };
        let timer = spawn_supervised(&self.lifecycle, expiry);
        entry.timer = Some(AbortOnDropHandle::new(timer));
    }

    /// Aborts all joined work before its deadline.
    pub(crate) fn abort_joined(self: &Arc<Self>) {
        for transaction in self.joined() {
            // Unlike an Abort, this input has no effect on a branch that has begun to vote meanwhile.
            self.step(transaction, BranchInput::DeadlinePassed, Requester::Internal);
        }
    }

    /// The interactive transactions that have not begun to vote.
    pub(crate) fn joined(&self) -> Vec<TransactionId> {
        let mut joined = Vec::new();
        for shard in self.shards.each() {
            let entries = shard
                .iter()
                .filter(|(_, entry)| entry.branch.join_deadline().is_some());
            joined.extend(entries.map(|(transaction, _)| *transaction));
        }
        joined
    }

    /// Remembers a read-only vote until some seconds after its deadline, so that a new leader that repeats
    /// the Prepare gets the same vote (R6). Above the limit, the votes with the oldest deadlines are dropped
    /// first (R14).
    pub(super) fn remember_read_only(&self, transaction: TransactionId, deadline: Timestamp) {
        let now = self.clock.now();
        let mut read_only = self.read_only.lock();
        let forgotten = read_only.insert(transaction, deadline, now);
        drop(read_only);
        for transaction in forgotten {
            let mut shard = self.shards.lock(transaction);
            // A promise adopted from another process may have replaced the read-only entry.
            if shard
                .get(&transaction)
                .is_some_and(|known| known.branch.is_read_only())
            {
                shard.remove(&transaction);
            }
        }
    }

    /// Notes that branches are stored in the branch table. Returns the committed ones.
    pub(super) fn note_stored(&self, transactions: &[TransactionId]) -> Vec<TransactionId> {
        let mut committed = Vec::new();
        for transaction in transactions {
            let mut shard = self.shards.lock(*transaction);
            if let Some(entry) = shard.get_mut(transaction) {
                entry.is_stored = true;
                // A branch may still be `Recording` when the table has already stored it.
                if let BranchPhase::Recording { .. } | BranchPhase::Finished(Finish::Committed { .. }) =
                    entry.branch.phase()
                {
                    committed.push(*transaction);
                }
                if entry.is_evictable() {
                    shard.remove(transaction);
                }
            }
        }
        committed
    }

    /// Wakes the timeout scan, because a caller may have to wait.
    pub(super) fn note_waiter(&self) {
        self.waiter_added.notify_one();
    }

    /// Resolves when a caller may have begun to wait for a branch. Cancel-safe.
    pub(crate) async fn waiter_added(&self) {
        self.waiter_added.notified().await;
    }

    /// Refuses callers whose timeout has passed. True if other callers still wait.
    pub(crate) fn expire_waiters(&self) -> bool {
        let now = Instant::now();
        let stuck = &self.stuck;
        let mut has_waiters = false;
        for mut shard in self.shards.each() {
            for (transaction, entry) in shard.iter_mut() {
                if !stuck.is_empty() && stuck.is_set_aside(*transaction) {
                    entry.refuse_acknowledgements();
                }
                has_waiters |= entry.expire_waiters(now);
            }
        }
        has_waiters
    }

    /// Reads the entry of a branch that is in memory, under the lock of its shard.
    pub(super) fn inspect<T>(&self, transaction: TransactionId, read: impl FnOnce(Option<&Entry>) -> T) -> T {
        read(self.shards.lock(transaction).get(&transaction).map(Box::as_ref))
    }

    /// Adds a branch in doubt from an earlier generation.
    pub(super) fn insert_recovered(&self, entry: Entry) {
        let transaction = entry.branch.transaction();
        let Some(since) = entry.prepared_at() else {
            unreachable!("a recovered promise must be in doubt");
        };
        self.shards.lock(transaction).insert(transaction, Box::new(entry));
        self.accounting.note_recovered(transaction, since);
    }

    /// Replaces or removes the entry of a branch, bypassing its state machine. If `veto` returns a value, the
    /// entry stays unchanged and that value is returned.
    pub(super) fn replace<V>(
        &self,
        transaction: TransactionId,
        veto: impl FnOnce(&Entry) -> Option<V>,
        with: impl FnOnce(Option<Entry>) -> Option<Entry>,
    ) -> Option<V> {
        let mut shard = self.shards.lock(transaction);
        if let Some(veto) = shard.get(&transaction).and_then(|known| veto(known)) {
            return Some(veto);
        }
        let known = shard.remove(&transaction).map(|known| *known);
        if let Some(known) = &known
            && let Some(since) = known.prepared_at()
        {
            tracing::debug!(%transaction, %since, "promise outdated; replaced by the state in the shared journal");
            self.accounting.note_outdated(&known.branch);
        }
        if let Some(entry) = with(known) {
            if let Some(since) = entry.prepared_at() {
                self.accounting.note_adopted(transaction, since);
            }
            shard.insert(transaction, Box::new(entry));
        }
        None
    }

    /// Fails all pending calls after the participant has stopped.
    pub(crate) fn cancel_all(&self, reason: &StopReason) {
        for mut shard in self.shards.each() {
            shard.values_mut().for_each(|entry| entry.cancel(reason));
        }
    }

    /// Resolves when every branch has finished, except those that wait for an operator.
    pub(crate) async fn all_finished(&self) {
        loop {
            // Created before the check, so that no notification is missed.
            let set_aside = self.stuck.next_set_aside();
            // Both are cancel-safe.
            tokio::select! {
                biased;
                () = self.accounting.in_flight().drained_to(|| self.stuck.set_aside_count()) => return,
                () = set_aside => {}
            }
        }
    }

    /// Branches that the resource manager cannot finish.
    pub(crate) fn stuck_count(&self) -> usize {
        self.stuck.list().len()
    }

    /// Branches that are not finished.
    pub(crate) fn in_flight(&self) -> usize {
        self.accounting.in_flight().count()
    }
}
