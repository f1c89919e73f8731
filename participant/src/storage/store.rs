//! Writes to the journal first, and to the branch table once records are durable.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use unanimo_core::participant::DurableWatermark;
use unanimo_core::table::ClusterIdentity;
use unanimo_core::{Branch, ClusterId, Finish, Generation, ParticipantId, Position, Record};
use unanimo_journal::{AppendError, DeferredCheck, Disk, Journal, OpenError, Sequence, Writer};
use unanimo_proto::storage::encode_participant_record;
use unanimo_table::TableError;

use super::branch_table::BranchTable;
use super::checkpoint_state::CheckpointState;
use super::open::{journal_options, open_journal};
use super::replay::ReplayResult;
use super::table_queue::TableQueue;
use crate::{ParticipantOptions, StartError, StopReason, TransactionId};

/// A tombstone needs no fsync, but its branch stays in memory until its record is durable. So after this many
/// tombstones a forced write follows.
const TOMBSTONES_PER_SYNC: usize = 256;

/// The durable state of a participant: the journal, which is the source of truth, and the branch table, which
/// finds a finished branch quickly.
pub(crate) struct Store {
    journal: Journal,
    /// The part of the journal that the start did not read.
    unread: Mutex<DeferredCheck>,
    /// New branches are refused while the journal has more than this many bytes queued.
    max_queued_bytes: usize,
    table: BranchTable,
    cluster: ClusterId,
    name: ParticipantId,
    checkpoint_after: usize,
    queue: Mutex<TableQueue>,
    max_awaiting_table: usize,
    /// Serializes writes to the table, so that they follow the order of the journal: the table names the last
    /// record that it covers.
    flushing: Mutex<()>,
    /// The durable watermark.
    closed: Mutex<Option<DurableWatermark>>,
    /// Notified when records have become durable, for the task that steps their branches.
    recorded: Arc<Notify>,
    /// Notified when finished branches may have become durable, for the task that moves them to the table.
    finished: Notify,
    /// Notified when a Prepared record is appended.
    prepared: Notify,
}

impl Store {
    /// Opens the journal and completes the branch table from it. Blocks. The writer has to run before
    /// anything becomes durable.
    pub(crate) fn open(
        options: &ParticipantOptions,
        disk: Arc<dyn Disk>,
        table: BranchTable,
    ) -> Result<(Self, Writer, ReplayResult), StartError> {
        let (journal, writer, unread, mut replayed) = open_journal(options, &disk, &table)?;
        let checkpoint_state = std::mem::replace(&mut replayed.checkpoint_state, CheckpointState::new(None));
        let closed = checkpoint_state.latest().closed;
        let queue = TableQueue::new(std::mem::take(&mut replayed.retention), checkpoint_state);
        let recorded = Arc::new(Notify::new());
        let notified = Arc::clone(&recorded);
        journal.on_durable(move || notified.notify_one());
        let store = Self {
            journal,
            unread: Mutex::new(unread),
            max_queued_bytes: journal_options(options).max_queued_bytes / 2,
            table,
            cluster: options.cluster.clone(),
            name: options.name.clone(),
            checkpoint_after: options.checkpoint_after,
            queue: Mutex::new(queue),
            max_awaiting_table: options.unremembered,
            flushing: Mutex::default(),
            closed: Mutex::new(closed),
            recorded,
            finished: Notify::new(),
            prepared: Notify::new(),
        };
        // Lets the next start skip the records that this start has replayed, even if this process ends soon.
        store.put_bookmark()?;
        Ok((store, writer, replayed))
    }

    /// Records the start, the first record of every generation (R11). Nothing may be sent before that record
    /// is durable.
    pub(crate) async fn record_start(
        &self,
        options: &ParticipantOptions,
        generation: Generation,
    ) -> Result<(), StartError> {
        let record = Record::Started {
            cluster: options.cluster.clone(),
            generation,
        };
        self.append_and_wait(&record).await?;
        Ok(())
    }

    /// Records durably that the cluster has confirmed this start. Precedes every prepare of this generation.
    pub(crate) async fn record_registration(
        &self,
        generation: Generation,
        identity: Option<ClusterIdentity>,
    ) -> Result<(), StopReason> {
        let record = Record::Registered { generation, identity };
        self.append_and_wait(&record).await.map_err(refused_append)?;
        Ok(())
    }

    /// Records the outcome of a branch durably. The branch's state machine later writes the same record
    /// again, and replay accepts the duplicate.
    pub(crate) async fn record_end(&self, end: &Record) -> Result<(), StopReason> {
        self.append_and_wait(end).await.map_err(refused_append)?;
        Ok(())
    }

    /// Appends a record that no branch waits for, and returns when it is durable.
    async fn append_and_wait(&self, record: &Record) -> Result<Sequence, AppendError> {
        let payload = encode_participant_record(&self.name, record);
        let (sequence, durable) = {
            // Locked across the append, so that the queues have the order of the journal.
            let mut queue = self.lock();
            let (sequence, durable) = self.journal.append_durable(payload)?;
            queue.push(sequence, record);
            (sequence, durable)
        };
        durable.await.map_err(AppendError::Failed)?;
        Ok(sequence)
    }

    /// Appends the record of a branch. Once the record is durable, [`take_recorded`](Self::take_recorded)
    /// returns the branch's transaction. Only a failure of the journal prevents that.
    pub(crate) fn record(&self, transaction: TransactionId, record: &Record) -> Result<Sequence, StopReason> {
        let payload = encode_participant_record(&self.name, record);
        let confirms_early = !record.must_be_durable();
        // Locked across the append, so that the queues have the order of the journal.
        let mut queue = self.lock();
        let sequence = if confirms_early {
            self.journal.append_lazily(payload)
        } else {
            // The record lingers; `end_linger` flushes a Prepared record. An outcome can wait, because the
            // branch holds nothing and its initiator needs only the notice: the linger delays only the
            // acknowledgement.
            self.journal.append_lingering(payload, |_| ())
        };
        let sequence = sequence.map_err(refused_append)?;
        if confirms_early {
            queue.recorded.push_front((Sequence::FIRST, transaction));
            self.recorded.notify_one();
        } else {
            queue.recorded.push_back((sequence, transaction));
        }
        queue.push(sequence, record);
        drop(queue);
        if matches!(record, Record::Prepared(..)) {
            self.prepared.notify_one();
        }
        Ok(sequence)
    }

    /// Appends a tombstone, which is written with the next records.
    pub(crate) fn record_tombstone(&self, record: &Record) -> Result<(), StopReason> {
        let payload = encode_participant_record(&self.name, record);
        let mut queue = self.lock();
        queue.tombstones += 1;
        // Capped, because with a small `max_awaiting_table` the backlog would fill up before any tombstone is
        // forced to disk.
        let tombstones_per_sync = TOMBSTONES_PER_SYNC.min(self.max_awaiting_table / 2).max(1);
        let sequence = if queue.tombstones < tombstones_per_sync {
            self.journal.append_lazily(payload)
        } else {
            queue.tombstones = 0;
            self.journal.append(payload, |_| ())
        };
        queue.push(sequence.map_err(refused_append)?, record);
        Ok(())
    }

    /// Resolves when records may have become durable since the last call.
    pub(crate) async fn recorded(&self) {
        self.recorded.notified().await;
    }

    /// Takes the branches whose records have become durable.
    pub(crate) fn take_recorded(&self) -> Vec<TransactionId> {
        let durable = self.journal.durable();
        let mut queue = self.lock();
        if !queue.finished.is_empty() {
            self.finished.notify_one();
        }
        let recorded = queue
            .recorded
            .partition_point(|(sequence, _)| *sequence <= durable);
        let recorded = queue.recorded.drain(..recorded);
        recorded.map(|(_, transaction)| transaction).collect()
    }

    /// Resolves when a Prepared record was appended since the last call.
    pub(crate) async fn prepared(&self) {
        self.prepared.notified().await;
    }

    /// Ends the linger of all appended records.
    pub(crate) fn end_linger(&self) {
        self.journal.end_linger();
    }

    /// Returns the limit of queued bytes above which new branches are refused, if the journal's queue exceeds
    /// it. The rest of the queue is reserved for branches in flight.
    pub(crate) fn queue_limit_exceeded(&self) -> Option<usize> {
        let limit = self.max_queued_bytes;
        (self.journal.queued_bytes() > limit).then_some(limit)
    }

    /// Finished branches that are not in the table yet.
    pub(crate) fn awaiting_table(&self) -> usize {
        self.lock().finished.len()
    }

    /// Resolves when finished branches may have become durable since the last call.
    pub(crate) async fn finished(&self) {
        self.finished.notified().await;
    }

    /// Moves a batch of finished branches whose records are durable into the table, and returns them. Blocks.
    pub(crate) fn flush_finished(&self) -> Result<Vec<TransactionId>, StopReason> {
        let _guard = self.flushing.lock();
        let durable = self.journal.durable();
        let (finished, checkpoint) = self.lock().take_batch(durable, self.checkpoint_after);
        let Some(last) = finished.last() else {
            return Ok(Vec::new());
        };
        self.table
            .put(&finished, last.sequence)
            .map_err(StopReason::storage)?;
        let mut queue = self.lock();
        for branch in &finished {
            queue.retention.note_stored(branch.transaction);
        }
        drop(queue);
        if checkpoint {
            let written = self.put_bookmark().and_then(|()| self.table.checkpoint());
            written.map_err(StopReason::storage)?;
        }
        Ok(finished.iter().map(|branch| branch.transaction).collect())
    }

    /// Stores the position from which the next start reads the journal. Call it only while no batch is being
    /// written to the table, because the table has to cover everything up to the bookmark.
    fn put_bookmark(&self) -> Result<(), TableError> {
        let released = self.journal.first();
        let bookmark = self.lock().bookmark(&self.cluster, &self.name, released);
        bookmark.map_or(Ok(()), |bookmark| self.table.put_bookmark(&bookmark))
    }

    /// The durable watermark. Finished branches below it may have been forgotten.
    pub(crate) fn closed_below(&self) -> Option<TransactionId> {
        self.closed().map(|closed| closed.below)
    }

    fn closed(&self) -> Option<DurableWatermark> {
        *self.closed.lock()
    }

    /// Identity of the cluster that this participant belongs to, if known.
    pub(crate) fn identity(&self) -> Option<ClusterIdentity> {
        self.lock().checkpoint_state.latest().identity
    }

    /// Makes the watermark durable, before any record below it is forgotten (R7). Call it only after the
    /// cluster has confirmed this start. That order puts the Registered record before the watermark's record,
    /// so the journal still determines the position for the next registration after earlier records are
    /// released (R11).
    pub(crate) async fn close_below(
        &self,
        cluster: &ClusterId,
        generation: Generation,
        below: TransactionId,
    ) -> Result<(), StopReason> {
        if self.closed_below().is_some_and(|closed| below <= closed) {
            return Ok(());
        }
        let record = Record::Closed {
            cluster: cluster.clone(),
            generation,
            identity: self.identity(),
            below,
        };
        let sequence = self.append_and_wait(&record).await.map_err(refused_append)?;
        let position = Position(sequence.get());
        *self.closed.lock() = Some(DurableWatermark { below, position });
        Ok(())
    }

    /// Drops a batch of closed branches from the table, and returns the key at which the next batch begins.
    /// Blocks.
    pub(crate) fn drop_closed(&self, from: &[u8]) -> Result<Option<Vec<u8>>, StopReason> {
        let Some(below) = self.closed_below() else {
            return Ok(None);
        };
        self.table.drop_below(below, from).map_err(StopReason::storage)
    }

    /// Releases the journal up to the first needed record. The remaining records still name the journal's
    /// owner, include every prepared branch, and suffice to rebuild a lost table, except for closed branches.
    pub(crate) fn release_closed(&self) {
        let Some(closed) = self.closed() else {
            return;
        };
        let needed = self.lock().first_needed(closed.below);
        let Position(before) = closed.release_before(needed);
        self.journal.release_before(Sequence::new(before));
    }

    /// Verifies another piece of the journal that the start did not read. False if none is left, and an error
    /// if the piece is damaged or cannot be read. Blocks.
    pub(crate) fn check_unread(&self) -> Result<bool, OpenError> {
        let mut unread = self.unread.lock();
        unread.check_next(&self.journal)
    }

    /// The last durable record of the journal.
    pub(crate) fn durable(&self) -> Sequence {
        self.journal.durable()
    }

    /// The finished branch, if the table has it.
    pub(crate) fn branch(&self, transaction: TransactionId) -> Result<Option<Branch>, StopReason> {
        self.table.branch(transaction)
    }

    /// Records durably that the resource manager has failed because of these branches. Blocks.
    pub(crate) fn record_failures(
        &self,
        failures: impl Iterator<Item = (TransactionId, String)>,
    ) -> Result<(), TableError> {
        self.table.put_failures(failures)?;
        self.table.checkpoint()
    }

    /// Removes the recorded failure of a branch, durably. Blocks.
    pub(crate) fn remove_failure(&self, transaction: TransactionId) -> Result<(), TableError> {
        self.table.remove_failure(transaction)?;
        self.table.checkpoint()
    }

    /// The outcome of this transaction's branch, if the table has it.
    pub(crate) fn finish(&self, transaction: TransactionId) -> Result<Option<Finish>, StartError> {
        Ok(self.table.finish(transaction)?)
    }

    /// Calls `hook` once, when the journal fails.
    pub(crate) fn on_failure(&self, hook: impl FnOnce(StopReason) + Send + 'static) {
        self.journal
            .on_failure(move |failed| hook(StopReason::storage(failed)));
    }

    /// Refuses further records. The writer ends when all are durable.
    pub(crate) fn close(&self) {
        self.journal.close();
    }

    /// Moves everything into the table and checkpoints it, after the writer has ended. Blocks.
    pub(crate) fn flush_and_checkpoint(&self) -> Result<(), StopReason> {
        while !self.flush_finished()?.is_empty() {}
        let _guard = self.flushing.lock();
        let written = self.put_bookmark().and_then(|()| self.table.checkpoint());
        written.map_err(StopReason::storage)
    }

    fn lock(&self) -> MutexGuard<'_, TableQueue> {
        self.queue.lock()
    }
}

/// The stop reason for a refused append. A call of the resource manager may outlast the shutdown, and its
/// result is then not recorded.
fn refused_append(error: AppendError) -> StopReason {
    match error {
        AppendError::Closed { .. } => StopReason::Shutdown,
        error => StopReason::storage(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use unanimo_core::participant::MAX_EXTENTS;
    use unanimo_core::{Members, Prepared, RequestHash, Timestamp};
    use unanimo_journal::{SimulatedDisk, Step};
    use unanimo_table::MemoryTable;

    fn transaction(n: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(n), 0)
    }

    #[test]
    fn only_durable_records_reach_the_branch_table() {
        let (cluster, name) = ("test".parse().unwrap(), "stock".parse().unwrap());
        let options = ParticipantOptions::new(cluster, name, "h:1", ["h:2"], "/nowhere");
        let table = BranchTable::new(Arc::new(MemoryTable::new()));
        let disk = Arc::new(SimulatedDisk::new());
        let (store, mut writer, _) = Store::open(&options, disk, table.clone()).unwrap();
        let committed = Record::Committed {
            transaction: transaction(1),
            request_hash: RequestHash::from_bytes([7; 32]),
        };
        let sequence = store.record(transaction(1), &committed).unwrap();
        assert_eq!(store.take_recorded(), []);
        assert_eq!(store.flush_finished().unwrap(), []);
        while store.durable() < sequence {
            writer.step();
        }
        let aborted = Record::Aborted {
            transaction: transaction(2),
            reason: "no".into(),
        };
        store.record_tombstone(&aborted).unwrap();
        assert_eq!(store.take_recorded(), [transaction(1)]);
        assert_eq!(store.take_recorded(), []);
        assert_eq!(store.flush_finished().unwrap(), [transaction(1)]);
        assert_eq!(table.covered().unwrap(), sequence);
        assert_eq!(store.awaiting_table(), 1);
        store.close();
        while writer.step() != Step::Closed {}
        store.flush_and_checkpoint().unwrap();
        assert_eq!(table.covered().unwrap(), sequence.next());
    }

    #[test]
    fn the_journal_keeps_no_file_open_for_each_segment_of_a_retention_window() {
        let (cluster, name) = ("test".parse().unwrap(), "stock".parse().unwrap());
        let options = ParticipantOptions::new(cluster, name, "h:1", ["h:2"], "/nowhere");
        assert!(!journal_options(&options).reads_back);
    }

    #[test]
    fn the_retention_window_bounds_the_storage_of_200_000_branches() {
        const BRANCHES: u64 = 200_000;
        const WINDOW: u64 = 10_000;
        let cluster: ClusterId = "test".parse().unwrap();
        let name: ParticipantId = "stock".parse().unwrap();
        let mut options = ParticipantOptions::new(cluster.clone(), name.clone(), "h:1", ["h:2"], "/nowhere");
        options.segment_bytes = 256 * 1024;
        let (disk, memory) = (SimulatedDisk::new(), Arc::new(MemoryTable::new()));
        let table = BranchTable::new(Arc::clone(&memory) as _);
        let (store, mut writer, _) = Store::open(&options, Arc::new(disk.clone()), table).unwrap();
        let generation = Generation::of_start(1, 0);
        let mut all_done = |until: Sequence| {
            while store.durable() < until {
                writer.step();
            }
        };
        let members: Members = [name].into();
        let mut most = (0, 0, 0, 0);
        for n in 1..=BRANCHES {
            let prepared = Prepared {
                cluster: cluster.clone(),
                members: members.clone(),
                request_hash: RequestHash::from_bytes([7; 32]),
                redo: vec![0; 40].into(),
                deadline: Timestamp::from_unix_ms(n),
                prepared_at: Timestamp::from_unix_ms(n),
                result: None,
            };
            store
                .record(transaction(n), &Record::Prepared(transaction(n), prepared))
                .unwrap();
            let committed = Record::Committed {
                transaction: transaction(n),
                request_hash: RequestHash::from_bytes([7; 32]),
            };
            let sequence = store.record(transaction(n), &committed).unwrap();
            if n % 1000 != 0 {
                continue;
            }
            all_done(sequence);
            while !store.flush_finished().unwrap().is_empty() {}
            let mut closing =
                Box::pin(store.close_below(&cluster, generation, transaction(n.saturating_sub(WINDOW))));
            // The poll queues the record.
            if closing.as_mut().now_or_never().is_none() {
                all_done(sequence.next());
                closing.now_or_never().unwrap().unwrap();
            }
            let mut from = Some(Vec::new());
            while let Some(key) = from {
                from = store.drop_closed(&key).unwrap();
            }
            store.release_closed();
            // The next forced write records the release, and then the files are deleted.
            if n > 2 * WINDOW {
                let rows = unanimo_table::Table::scan(&*memory, &[], None, usize::MAX).unwrap();
                let (promises, extents) = store.lock().retention.sizes();
                let files = Disk::list(&disk).unwrap();
                most.0 = most.0.max(rows.len());
                most.1 = most.1.max(files.len());
                most.2 = most.2.max(promises);
                most.3 = most.3.max(extents);
            }
        }
        // A branch takes about 300 bytes here, so a window fills a dozen files; four more exist in any case.
        let window = WINDOW as usize;
        assert!(
            most.0 <= window + 3 && most.1 <= 24 && most.2 == 0 && most.3 <= MAX_EXTENTS,
            "rows, files, promises, extents: {most:?}"
        );
        assert!(
            most.0 >= window && most.1 >= 8,
            "too few rows or files retained: {most:?}"
        );
    }
}
