//! The handle of a journal: appends, truncation, release and reads. [`recovery`](crate::recovery) opens the
//! journal, and the [`Writer`](crate::Writer) makes its records durable.

use std::fmt;
use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;

use crate::error::{AppendError, JournalFailure, ReadError};
use crate::format::frame::{Address, Frame};
use crate::format::segment::Segment;
use crate::format::segment_index::Extent;
use crate::sequence::Sequence;
use crate::write::shared_state::SharedState;
use crate::write::state::{Callback, Priority, State};

/// A durable append-only journal. Clones are cheap, and can be used from any thread.
///
/// Only [`open`](Journal::open) and [`read`](Journal::read) wait for the disk. Dropping the last handle
/// closes the journal, as [`close`](Journal::close) does.
#[derive(Clone)]
pub struct Journal {
    shared: Arc<SharedState>,
    _close_on_drop: Arc<CloseOnDrop>,
}

/// Drop guard: closes the journal when its last handle is dropped, so that the writer ends.
struct CloseOnDrop(Arc<SharedState>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        close(&self.0);
    }
}

enum RecordSource {
    Queued(Bytes),
    OnDisk(Segment, Extent),
}

impl Journal {
    pub(crate) fn new(shared: Arc<SharedState>) -> Journal {
        let _close_on_drop = Arc::new(CloseOnDrop(Arc::clone(&shared)));
        Journal {
            shared,
            _close_on_drop,
        }
    }

    /// Appends a record and returns its position. `durable` is called when the record is on disk, or the
    /// journal has failed.
    ///
    /// Positions are assigned, and callbacks run, in the order of the calls. Callbacks run on the writer's
    /// thread, so they must be short and must not panic. If this call returns an error, the callback is not
    /// called, and the record is not in the journal.
    pub fn append(
        &self,
        payload: impl Into<Bytes>,
        durable: impl FnOnce(Result<(), JournalFailure>) + Send + 'static,
    ) -> Result<Sequence, AppendError> {
        self.enqueue(payload.into(), None, Some(Box::new(durable)), Priority::Urgent)
    }

    /// As [`append`](Journal::append), for a record that may linger: the writer delays it by up to
    /// [`Options::patience`](crate::Options::patience), so that more records share one forced write.
    pub fn append_lingering(
        &self,
        payload: impl Into<Bytes>,
        durable: impl FnOnce(Result<(), JournalFailure>) + Send + 'static,
    ) -> Result<Sequence, AppendError> {
        self.enqueue(
            payload.into(),
            None,
            Some(Box::new(durable)),
            Priority::Deferrable,
        )
    }

    /// Ends the linger of all records appended so far. Call this after the last of several consecutive
    /// appends.
    pub fn end_linger(&self) {
        let state = self.shared.lock();
        if state.front().is_some() {
            self.shared.wake_now(state);
        }
    }

    /// Appends a record that does not force a sync. The writer writes it soon and in order. It becomes
    /// durable with the next record that forces a sync, at the latest when the journal is closed.
    pub fn append_lazily(&self, payload: impl Into<Bytes>) -> Result<Sequence, AppendError> {
        self.enqueue(payload.into(), None, None, Priority::Deferrable)
    }

    /// Appends a record. Returns its position, and a future that resolves when the record is durable.
    ///
    /// Dropping the future does not cancel the append. If the future returns an error, the outcome is
    /// unknown: the record may or may not be in the journal when it is opened again.
    pub fn append_durable(
        &self,
        payload: impl Into<Bytes>,
    ) -> Result<
        (
            Sequence,
            impl Future<Output = Result<(), JournalFailure>> + Send + 'static,
        ),
        AppendError,
    > {
        let (sender, receiver) = oneshot::channel();
        // The send fails only if the caller has dropped the future and needs no result.
        let sequence = self.append(payload, move |result| drop(sender.send(result)))?;
        let shared = Arc::clone(&self.shared);
        // A closed channel means that the callback was never called, which happens only if the writer has
        // panicked.
        let durable = receiver.map(move |result| result.unwrap_or_else(|_| Err(shared.writer_lost())));
        Ok((sequence, durable))
    }

    /// Atomically truncates the journal after position `after`, and appends `payload`. After this call the
    /// truncated records cannot be read. Positions are never reused: the new record has a higher position
    /// than the truncated records. Otherwise this method behaves like [`append`](Journal::append).
    ///
    /// # Panics
    ///
    /// If `after` is not lower than [`next`](Self::next).
    pub fn truncate_after(
        &self,
        after: Sequence,
        payload: impl Into<Bytes>,
        durable: impl FnOnce(Result<(), JournalFailure>) + Send + 'static,
    ) -> Result<Sequence, AppendError> {
        self.enqueue(
            payload.into(),
            Some(after),
            Some(Box::new(durable)),
            Priority::Urgent,
        )
    }

    /// Releases the records before `before`. After this call they cannot be read, and the writer removes
    /// segments that hold only released records. Until a segment is removed, recovery may replay its records.
    pub fn release_before(&self, before: Sequence) {
        let mut state = self.shared.lock();
        let before = before.min(state.next);
        if before > state.released {
            state.released = before;
            self.shared.wake_now(state);
        }
    }

    /// Reads a record and verifies its checksum. Queued records are read from memory. Requires the option
    /// [`reads_back`](crate::Options::reads_back).
    pub fn read(&self, sequence: Sequence) -> Result<Bytes, ReadError> {
        let journal = self.shared.options.name;
        if !self.shared.options.reads_back {
            return Err(ReadError::ReplayedOnly { journal, sequence });
        }
        let (segment, location) = match locate(journal, &self.shared.lock(), sequence)? {
            RecordSource::Queued(payload) => return Ok(payload),
            RecordSource::OnDisk(segment, location) => (segment, location),
        };
        let file = segment.name.to_string();
        let offset = u64::from(location.offset);
        let mut bytes = vec![0; location.bytes as usize];
        if let Err(source) = segment.file.read_at(&mut bytes, offset) {
            return Err(ReadError::Disk {
                journal,
                sequence,
                file,
                source,
            });
        }
        let bytes = Bytes::from(bytes);
        match Frame::decode(
            &bytes,
            Address {
                segment: segment.number,
                offset,
            },
        ) {
            Some(frame) if frame.kind.is_record() && frame.sequence == sequence => {
                Ok(bytes.slice_ref(frame.payload()))
            }
            Some(_) | None => Err(ReadError::Damaged {
                journal,
                sequence,
                file,
                offset,
            }),
        }
    }

    /// The first position that has not been released.
    pub fn first(&self) -> Sequence {
        self.shared.lock().first()
    }

    /// The position that the next append will get.
    pub fn next(&self) -> Sequence {
        self.shared.lock().next
    }

    /// The position up to which all records are on disk.
    pub fn durable(&self) -> Sequence {
        self.shared.lock().durable
    }

    /// The bytes in the writer's queue, which [`Options::max_queued_bytes`](crate::Options::max_queued_bytes)
    /// limits. For callers that shed load before the queue is full.
    pub fn queued_bytes(&self) -> usize {
        self.shared.lock().queued_bytes
    }

    /// Registers a hook for the failure of the journal, after which the process must stop serving (R10). The
    /// hook runs once, on the writer's thread, before any callback of a waiting append. If the journal has
    /// already failed, the hook runs immediately.
    pub fn on_failure(&self, hook: impl FnOnce(JournalFailure) + Send + 'static) {
        let mut state = self.shared.lock();
        match state.failed.clone() {
            None => state.failure_hooks.push(Box::new(hook)),
            Some(failed) => {
                drop(state);
                hook(failed);
            }
        }
    }

    /// Registers a hook that runs on the writer's thread after each forced write, once for the whole group,
    /// and after the callbacks of its records. [`durable`](Self::durable) then returns the last durable
    /// position. Waking a task once for each group is cheaper than once for each record.
    ///
    /// The hook must be short and must not panic. It must not own a handle of the journal, because the
    /// journal would then never be closed.
    ///
    /// # Panics
    ///
    /// If this method is called twice.
    pub fn on_durable(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.shared.on_durable(Box::new(hook));
    }

    /// Refuses further appends. The writer writes and syncs the queued records, seals the journal, and ends.
    /// To wait for this, join its thread, or step it until it returns `Closed`.
    pub fn close(&self) {
        close(&self.shared);
    }

    /// Whether this segment has not been released.
    pub(crate) fn has_segment(&self, number: u64) -> bool {
        let state = self.shared.lock();
        state
            .segments
            .front()
            .is_some_and(|oldest| oldest.number <= number)
    }

    fn enqueue(
        &self,
        payload: Bytes,
        after: Option<Sequence>,
        durable: Option<Callback>,
        priority: Priority,
    ) -> Result<Sequence, AppendError> {
        let mut state = self.shared.lock();
        let sequence = state.enqueue(&self.shared.options, payload, after, durable, priority)?;
        self.shared.wake_writer(state);
        Ok(sequence)
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal")
            .field("name", &self.shared.options.name)
            .finish_non_exhaustive()
    }
}

fn close(shared: &SharedState) {
    let mut state = shared.lock();
    state.closing = true;
    shared.wake_now(state);
}

fn locate(journal: &'static str, state: &State, sequence: Sequence) -> Result<RecordSource, ReadError> {
    let (first, next) = (state.first(), state.next);
    if sequence < first {
        return Err(ReadError::Released {
            journal,
            sequence,
            first,
        });
    }
    if sequence >= next {
        return Err(ReadError::NotYet {
            journal,
            sequence,
            next,
        });
    }
    if state.truncated.contains(sequence) {
        return Err(ReadError::Truncated { journal, sequence });
    }
    let pending_first = state.pending_first();
    if sequence >= pending_first {
        return Ok(RecordSource::Queued(
            state.pending[sequence.distance_from(pending_first)].clone(),
        ));
    }
    let candidates = state.index.partition_point(|segment| segment.first <= sequence);
    // Skips empty segments: the record is in the last segment before them.
    let segment = state
        .index
        .range(..candidates)
        .rev()
        .find(|segment| sequence < segment.end());
    let Some(segment) = segment else {
        unreachable!("{journal}: position {sequence} is neither in the index nor queued");
    };
    Ok(RecordSource::OnDisk(
        segment.segment.clone(),
        segment.records[sequence.distance_from(segment.first)],
    ))
}
