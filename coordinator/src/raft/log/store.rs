//! openraft's log storage, on a journal.
//!
//! Every entry, vote and commit index is one record, in the order in which openraft wrote them.
//!
//! * Entries are readable when `append` returns and durable when its callback runs. Appends share forced
//!   writes (group commit).
//! * A vote and a truncation are durable on return.
//! * Truncating the journal also removes votes and commit indexes after the last kept entry, and purging
//!   removes those before the first entry. So the records of truncations and purges repeat that state.
//! * The commit index is not forced to disk: losing it only delays the next start.
//!
//! The newest entries are cached in memory; older ones are read from the journal.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use unanimo_core::mutants::{self, Mutant};
use unanimo_journal::{
    AppendError, Disk, Journal, JournalFailure, OpenError, Options, ReadError, Sequence, Writer,
};

use super::index::{EntrySource, LogIndex};
use super::record::{LogIdentity, Record, decode_entry};
use crate::raft::adapter::type_config::{Entry, LogId, TypeConfig, Vote};
use crate::raft::entry_size::MAX_APPEND_BYTES;
use crate::raft::error::StartError;
use crate::raft::snapshot::store::SnapshotStore;

/// Backoff while the journal's queue is full.
const QUEUE_FULL_BACKOFF: Duration = Duration::from_millis(1);

/// Clones share one log.
#[derive(Clone)]
pub(in crate::raft) struct LogStore {
    shared: Arc<LogStoreState>,
}

struct LogStoreState {
    journal: Journal,
    index: Mutex<LogIndex>,
    /// The snapshots, which have to cover all purged entries. None while a restore writes the first vote, and
    /// in tests of the log alone.
    snapshots: Option<Arc<SnapshotStore>>,
}

impl LogStore {
    /// Opens or creates this node's log. Nothing becomes durable before the writer runs.
    pub(in crate::raft) fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        identity: LogIdentity,
        cached_bytes: usize,
        snapshots: Option<Arc<SnapshotStore>>,
    ) -> Result<(Self, Writer), StartError> {
        let mut index = LogIndex::new(identity, cached_bytes);
        let (journal, writer) = Journal::open(disk, options, &mut |sequence, payload| {
            Ok(index.replay(sequence, payload)?)
        })
        .map_err(start_error)?;
        if index.finish_replay()? {
            // The first forced write includes this record.
            journal
                .append_lazily(index.identity_record())
                .map_err(|error| StartError::LogContents {
                    reason: error.to_string(),
                })?;
        }
        let shared = Arc::new(LogStoreState {
            journal,
            index: Mutex::new(index),
            snapshots,
        });
        Ok((Self { shared }, writer))
    }

    pub(in crate::raft) fn journal(&self) -> &Journal {
        &self.shared.journal
    }

    /// Whether this node was ever part of a cluster.
    pub(in crate::raft) fn is_used(&self) -> bool {
        let log = self.lock();
        log.vote.is_some() || log.last().is_some()
    }

    /// The last purged entry, and the last entry.
    pub(in crate::raft) fn bounds(&self) -> (Option<LogId>, Option<LogId>) {
        let log = self.lock();
        (log.purged, log.last())
    }

    /// The latest vote. It may not be durable yet.
    pub(in crate::raft) fn vote(&self) -> Option<Vote> {
        self.lock().vote
    }

    /// The disk space of the entries after `after`, up to `last`.
    pub(in crate::raft) fn bytes_between(&self, after: u64, last: u64) -> u64 {
        self.lock().bytes_between(after, last)
    }

    /// The lowest index after which the entries up to `last` take at most `bytes`.
    pub(in crate::raft) fn purge_limit(&self, last: u64, bytes: u64) -> u64 {
        self.lock().purge_limit(last, bytes)
    }

    fn lock(&self) -> MutexGuard<'_, LogIndex> {
        self.shared.index.lock()
    }

    /// Appends one entry. `flushed` is completed once this entry and all earlier ones are durable.
    async fn append_entry(
        &self,
        entry: Entry,
        flushed: &mut Option<IOFlushed<TypeConfig>>,
    ) -> io::Result<()> {
        let record = Record::Entry(&entry).encode();
        loop {
            {
                let mut log = self.lock();
                if mutants::is_on(Mutant::M11)
                    && let Some(callback) = flushed.take()
                {
                    callback.io_completed(Ok(()));
                }
                let appended = match flushed.take() {
                    None => self.shared.journal.append_lazily(record.clone()),
                    Some(callback) => self.append_with(record.clone(), callback, flushed),
                };
                match appended {
                    Ok(sequence) => {
                        log.push(sequence, entry, record.len());
                        return Ok(());
                    }
                    Err(AppendError::Full { .. }) => {}
                    Err(error) => return Err(io::Error::other(error)),
                }
            }
            // Backpressure: waiting here slows the leader down, which bounds the queue.
            tokio::time::sleep(QUEUE_FULL_BACKOFF).await;
        }
    }

    /// Appends with a callback. If the journal refuses the record, the callback is returned in `uncalled`.
    fn append_with(
        &self,
        record: bytes::Bytes,
        callback: IOFlushed<TypeConfig>,
        uncalled: &mut Option<IOFlushed<TypeConfig>>,
    ) -> Result<Sequence, AppendError> {
        let slot = Arc::new(Mutex::new(Some(callback)));
        let taken = Arc::clone(&slot);
        let take = |slot: &Mutex<Option<_>>| slot.lock().take();
        let appended = self.shared.journal.append(record, move |result| {
            if let Some(callback) = take(&taken) {
                callback.io_completed(result.map_err(to_io_error));
            }
        });
        if appended.is_err() {
            *uncalled = take(&slot);
        }
        appended
    }

    /// Retries an append, under the index's lock, until the journal's queue has room.
    async fn append_when_free<T>(
        &self,
        mut attempt: impl FnMut(&mut LogIndex) -> Result<T, AppendError>,
    ) -> io::Result<T> {
        loop {
            match attempt(&mut self.lock()) {
                Ok(appended) => return Ok(appended),
                Err(AppendError::Full { .. }) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
            tokio::time::sleep(QUEUE_FULL_BACKOFF).await;
        }
    }

    async fn until_durable(answer: oneshot::Receiver<Result<(), JournalFailure>>) -> io::Result<()> {
        match answer.await {
            Ok(result) => result.map_err(to_io_error),
            Err(oneshot::Canceled) => Err(io::Error::other("the writer of the raft log has stopped")),
        }
    }
}

/// Unwraps the error of a replayed record, which the journal has wrapped in its own.
fn start_error(error: OpenError) -> StartError {
    match error {
        OpenError::Refused {
            journal,
            sequence,
            source,
        } => match source.downcast::<StartError>() {
            Ok(error) => *error,
            Err(source) => OpenError::Refused {
                journal,
                sequence,
                source,
            }
            .into(),
        },
        error => error.into(),
    }
}

fn to_io_error(failure: JournalFailure) -> io::Error {
    io::Error::new(failure.kind(), failure)
}

/// The bounds as a half-open range.
fn indexes(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = indexes(&range);
        'changed: loop {
            let sources = self.lock().find(start, end);
            let mut entries = Vec::with_capacity(sources.len());
            for source in sources {
                let (log_id, sequence) = match source {
                    EntrySource::Cache(entry) => {
                        entries.push(entry);
                        continue;
                    }
                    EntrySource::Journal(log_id, sequence) => (log_id, sequence),
                };
                match self.shared.journal.read(sequence) {
                    Ok(payload) => entries.push(decode_entry(payload, log_id)?),
                    // The entry was truncated or purged since `find`. The index is updated before the
                    // journal, so a retry sees the change.
                    Err(ReadError::Truncated { .. } | ReadError::Released { .. })
                        if self.lock().sequence_of(log_id) != Some(sequence) =>
                    {
                        continue 'changed;
                    }
                    Err(error) => return Err(io::Error::other(error)),
                }
            }
            return Ok(entries);
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let end = self.lock().end_within(start, end, MAX_APPEND_BYTES);
        // openraft purges no entry that a replication task may still read.
        self.try_get_log_entries(start..end).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (last_purged_log_id, last_log_id) = self.bounds();
        Ok(LogState {
            last_purged_log_id,
            last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        if mutants::is_on(Mutant::M9) {
            self.lock().vote = Some(*vote);
            return Ok(());
        }
        let record = Record::Vote(vote).encode();
        let answer = self
            .append_when_free(|log| {
                let (sender, answer) = oneshot::channel();
                // The receiver is gone if the call was cancelled.
                let done = move |result| drop(sender.send(result));
                self.shared.journal.append(record.clone(), done)?;
                log.vote = Some(*vote);
                Ok(answer)
            })
            .await?;
        Self::until_durable(answer).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        let mut log = self.lock();
        match self
            .shared
            .journal
            .append_lazily(Record::Committed(&committed).encode())
        {
            Ok(_) => log.committed = Some(committed),
            // Skips the record if the queue is full: a stored commit index only speeds up a restart.
            Err(AppendError::Full { .. }) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        // Only the last entry carries the callback, because records become durable in order.
        let mut entries = entries.into_iter().peekable();
        let mut callback = Some(callback);
        while let Some(entry) = entries.next() {
            let mut flushed = if entries.peek().is_none() {
                callback.take()
            } else {
                None
            };
            self.append_entry(entry, &mut flushed).await?;
        }
        if let Some(callback) = callback {
            // No entries. The callback still has to wait until earlier entries are durable.
            let mut callback = Some(callback);
            self.append_when_free(|log| match callback.take() {
                Some(taken) => self.append_with(log.identity_record(), taken, &mut callback),
                None => unreachable!("a refused append returns the callback"),
            })
            .await?;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let Some(after) = self.lock().truncate_after(last) else {
            return Ok(());
        };
        let answer = self
            .append_when_free(|log| {
                let (sender, answer) = oneshot::channel();
                let done = move |result| drop(sender.send(result));
                self.shared
                    .journal
                    .truncate_after(after, log.truncation_record(), done)?;
                Ok(answer)
            })
            .await?;
        Self::until_durable(answer).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if let Some(snapshots) = &self.shared.snapshots {
            let covered = snapshots.last_log_id();
            assert!(
                covered >= Some(upto),
                "cannot purge the log up to {upto}: the snapshot ends at {covered:?}"
            );
        }
        {
            let mut log = self.lock();
            if log.purged >= Some(upto) {
                return Ok(());
            }
            log.purge(upto);
        }
        self.append_when_free(|log| {
            // Appends need the index's lock, so the purge record gets the next position.
            let keep = log.first_sequence().unwrap_or(self.shared.journal.next());
            let journal = self.shared.journal.clone();
            self.shared.journal.append(log.purge_record(), move |result| {
                // Old records are released only once the purge record is durable, because until then they may
                // hold the only copy of the vote.
                if result.is_ok() {
                    journal.release_before(keep);
                }
            })
        })
        .await
        .map(drop)
    }
}
