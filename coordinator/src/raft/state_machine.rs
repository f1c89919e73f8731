//! The decision table as Raft's state machine.
//!
//! The changes of an entry and the applied position are written in one atomic batch. So a crash leaves the
//! table at an entry boundary, and openraft applies the log from there. [`entry_size`](super::entry_size)
//! keeps that batch small.
//!
//! A snapshot is consistent even if entries are applied while it is written: see
//! [`read_view`](super::table::read_view). It holds decision records, horizon, idempotency keys,
//! registrations, revoked certificates and the audit trail; its installation rebuilds the indexes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::{Mutex, MutexGuard};
use unanimo_core::mutants::{self, Mutant};
use unanimo_core::table::{Change, Command, CommandResult, RegistryEntry, Setting, Settings};
use unanimo_core::{AbortReason, Decision, Members, ParticipantId};
use unanimo_journal::DiskExecutor;
use unanimo_proto::storage::decode_commands;
use unanimo_table::Table;
use unanimo_transport::{Clock as _, SystemClock};

use super::adapter::runtime::run_blocking;
use super::adapter::type_config::{
    Commands, Entry, LogId, Outcome, SnapshotMeta, StoredMembership, TypeConfig,
};
use super::entry_size::SHARED_BATCH_BYTES;
use super::error::StartError;
use super::failure::NodeFailure;
use super::snapshot::file::pair_bytes;
use super::snapshot::install;
use super::snapshot::store::{Snapshot, SnapshotFile, SnapshotStore};
use super::table::applied_state::{AppliedState, check_level};
use super::table::caches::{OperatorLists, RegistrationCache};
use super::table::indexed_batch::IndexedBatch;
use super::table::key_index::KeyIndex;
use super::table::layout::{
    APPLIED, AUDIT, BINDINGS, HORIZON, INSTALLING, RECORDS, REGISTRATIONS, REVOKED, ReadTableError,
};
use super::table::read_view::{BeforeImages, ReadView};
use crate::audit_log;

/// The handle of openraft's node, which runs this state machine.
pub(super) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// Maximum number of entries in one batch. Bounds how long the proposer of the first entry waits.
const ENTRIES_PER_BATCH: usize = 256;

/// The keys in a snapshot, in ascending order.
const SNAPSHOT_RANGES: [(&[u8], &[u8]); 6] = [RECORDS, HORIZON, BINDINGS, REVOKED, REGISTRATIONS, AUDIT];

/// Clones share one table.
#[derive(Clone)]
pub(super) struct StateMachine {
    shared: Arc<StateMachineState>,
}

struct StateMachineState {
    table: Arc<KeyIndex>,
    registrations: RegistrationCache,
    snapshots: Arc<SnapshotStore>,
    background: DiskExecutor,
    failure: NodeFailure,
    /// In-memory copy of the applied state in the table.
    applied: Mutex<AppliedState>,
    /// In-memory copy of the lists in the table.
    lists: Mutex<OperatorLists>,
    images: BeforeImages,
    /// Serialises snapshots.
    building: Mutex<()>,
}

impl StateMachine {
    /// Resumes from the table. If the installation of a snapshot was interrupted, the table is emptied, and
    /// openraft installs the snapshot again.
    pub(super) fn open(
        table: Arc<dyn Table>,
        snapshots: Arc<SnapshotStore>,
        background: DiskExecutor,
        failure: NodeFailure,
    ) -> Result<Self, StartError> {
        if table.get(INSTALLING)?.is_some() {
            tracing::warn!("the installation of a snapshot was interrupted; restarting it");
            install::wipe(&*table)?;
        }
        let applied = table
            .get(APPLIED)?
            .map(|value| AppliedState::decode(&value))
            .transpose()?
            .unwrap_or_default();
        applied.check()?;
        let table = Arc::new(KeyIndex::open(table)?);
        table.follow(applied.settings);
        let (applied, lists) = (Mutex::new(applied), Mutex::new(OperatorLists::read(&*table)?));
        let (images, building) = (BeforeImages::default(), Mutex::new(()));
        let shared = Arc::new(StateMachineState {
            table,
            registrations: RegistrationCache::default(),
            snapshots,
            background,
            failure,
            applied,
            lists,
            images,
            building,
        });
        Ok(Self { shared })
    }

    /// The table for reads. The one that was passed to `open` does not find idempotency keys.
    pub(super) fn table(&self) -> Arc<dyn Table> {
        self.shared.table.clone()
    }

    pub(super) fn applied(&self) -> AppliedState {
        self.shared.applied().clone()
    }

    /// The index of the last applied entry; zero before the first.
    pub(super) fn applied_index(&self) -> u64 {
        self.shared.applied().last_applied.map_or(0, |entry| entry.index)
    }

    pub(super) fn settings(&self) -> Option<Settings> {
        self.shared.applied().settings
    }

    pub(super) fn lists(&self) -> OperatorLists {
        self.shared.lists().clone()
    }

    pub(super) fn registration(
        &self,
        participant: &ParticipantId,
    ) -> Result<Option<Arc<RegistryEntry>>, ReadTableError> {
        self.shared.registrations.get(&*self.shared.table, participant)
    }

    #[cfg(test)]
    pub(super) fn open_view(&self) -> (ReadView<'_>, AppliedState) {
        self.shared.open_view()
    }

    /// Takes a snapshot on this thread.
    pub(super) fn take_snapshot(&self) -> io::Result<SnapshotFile> {
        self.shared.build()
    }

    /// About the size that a snapshot would have. Reads the whole table on this thread.
    pub(super) fn measure_snapshot(&self) -> io::Result<u64> {
        let shared = &self.shared;
        let _building = shared.building.lock();
        let ((view, _), mut bytes) = (shared.open_view(), 0);
        for range in SNAPSHOT_RANGES {
            shared.fail_stop(view.read(range, |entries| {
                bytes += entries.iter().map(pair_bytes).sum::<u64>();
                Ok(())
            }))?;
        }
        Ok(bytes)
    }
}

impl StateMachineState {
    fn applied(&self) -> MutexGuard<'_, AppliedState> {
        self.applied.lock()
    }

    fn lists(&self) -> MutexGuard<'_, OperatorLists> {
        self.lists.lock()
    }

    /// Fails the replica after an error, because the state of the table is unknown (R10).
    fn fail_stop<T>(&self, result: io::Result<T>) -> io::Result<T> {
        result.inspect_err(|error| {
            self.failure
                .report(format_args!("the decision table or its snapshot failed: {error}"))
        })
    }

    fn build(&self) -> io::Result<SnapshotFile> {
        let _building = self.building.lock();
        self.table.checkpoint().map_err(io::Error::other)?;
        let (view, state) = self.open_view();
        let progress = self.snapshots.progress();
        self.snapshots.build(&state, |writer| {
            for range in SNAPSHOT_RANGES {
                view.read(range, |entries| {
                    progress.store(writer.length(), Ordering::Relaxed);
                    entries.iter().try_for_each(|(key, value)| writer.put(key, value))
                })?;
            }
            Ok(())
        })
    }

    /// A consistent view of the table, with its state.
    fn open_view(&self) -> (ReadView<'_>, AppliedState) {
        self.images.open_view(&*self.table, || self.applied().clone())
    }

    fn install(&self, snapshot: SnapshotFile) -> io::Result<()> {
        let snapshot = self.snapshots.publish(snapshot)?;
        self.table.follow(snapshot.state().settings);
        install::install(&*self.table, &snapshot)?;
        self.registrations.clear();
        *self.lists() = OperatorLists::read(&*self.table)?;
        *self.applied() = snapshot.state().clone();
        Ok(())
    }
}

/// Entries whose changes are written to the table in one batch.
struct ApplyBatch<'a> {
    shared: &'a StateMachineState,
    batch: IndexedBatch<'a>,
    state: AppliedState,
    entries: usize,
    responses: Vec<(ApplyResponder<TypeConfig>, Outcome)>,
}

impl<'a> ApplyBatch<'a> {
    fn new(shared: &'a StateMachineState) -> Self {
        let state = shared.applied().clone();
        let lists = shared.lists().clone();
        let batch = IndexedBatch::new(&*shared.table, &shared.registrations, state.settings, lists);
        Self {
            shared,
            batch,
            state,
            entries: 0,
            responses: Vec::new(),
        }
    }

    fn add(
        &mut self,
        entry: &Entry,
        responder: Option<ApplyResponder<TypeConfig>>,
    ) -> Result<(), ReadTableError> {
        let (outcome, membership) = match &entry.payload {
            EntryPayload::Blank => (Vec::new(), None),
            EntryPayload::Normal(commands) => (self.apply_commands(commands)?, None),
            EntryPayload::Membership(membership) => (Vec::new(), Some(membership)),
        };
        self.state.advance(entry, membership);
        self.entries += 1;
        // Sent by `finish`, after the changes are in the table.
        self.responses
            .extend(responder.map(|responder| (responder, Outcome(outcome))));
        Ok(())
    }

    fn apply_commands(&mut self, commands: &Commands) -> Result<Vec<CommandResult>, ReadTableError> {
        let mut outcome = Vec::new();
        for command in decode_commands(commands.0.clone())? {
            let command = apply_clock_mutant(command);
            if let Command::Configure(Setting::Level { level, .. }) = command {
                check_level(level)?;
            }
            let (changes, applied) = unanimo_core::table::apply(&self.batch, &command)?;
            for change in changes {
                if let Change::Audited(entry) = &change {
                    audit_log::log_recorded(entry);
                }
                self.batch.put(change);
            }
            outcome.push(applied);
        }
        Ok(outcome)
    }

    fn is_full(&self) -> bool {
        self.entries >= ENTRIES_PER_BATCH || self.batch.bytes() > SHARED_BATCH_BYTES
    }

    /// Writes the changes, then answers the proposers.
    fn finish(self) -> Result<(), ReadTableError> {
        if self.entries == 0 {
            return Ok(());
        }
        let (shared, mut state) = (self.shared, self.state);
        state.settings = self.batch.settings();
        shared.table.follow(state.settings);
        let lists = self.batch.lists();
        let (mut batch, registrations) = self.batch.into_batch();
        batch.put(APPLIED, state.encode());
        shared.images.apply(&*shared.table, batch, || {
            shared.registrations.update(registrations);
            *shared.lists() = lists;
            *shared.applied() = state;
        })?;
        for (responder, outcome) in self.responses {
            responder.send(outcome);
        }
        Ok(())
    }
}

/// Returns the command unchanged, because applying it must not depend on the clock of the node. Mutant M24
/// breaks this rule.
fn apply_clock_mutant(mut command: Command) -> Command {
    if mutants::is_on(Mutant::M24)
        && let Command::Decide(proposal) = &mut command
        && SystemClock.now().since(proposal.decided_at) > Duration::from_millis(500)
    {
        let missing = Members::new();
        proposal.decision = Decision::Abort(AbortReason::DeadlinePassed { missing });
    }
    command
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.applied();
        Ok((applied.last_applied, applied.membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let shared = &*self.shared;
        let mut group = ApplyBatch::new(shared);
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            shared.fail_stop(group.add(&entry, responder).map_err(io::Error::from))?;
            if group.is_full() {
                shared.fail_stop(group.finish().map_err(io::Error::from))?;
                group = ApplyBatch::new(shared);
            }
        }
        shared.fail_stop(group.finish().map_err(io::Error::from))
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        assert!(
            *meta == snapshot.state().meta(),
            "the snapshot has the state {:?}, not {meta}",
            snapshot.state()
        );
        let shared = Arc::clone(&self.shared);
        run_blocking(self.shared.background, move || {
            shared.fail_stop(shared.install(snapshot))
        })
        .await?
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.shared.snapshots.newest().map(as_snapshot))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let shared = Arc::clone(&self.shared);
        let built = run_blocking(self.shared.background, move || shared.fail_stop(shared.build())).await??;
        Ok(as_snapshot(built))
    }
}

fn as_snapshot(snapshot: SnapshotFile) -> Snapshot {
    Snapshot {
        meta: snapshot.state().meta(),
        snapshot,
    }
}
