//! The state of an open journal: the writer's queue, and the durable, truncated and released positions. It
//! does no IO; [`SharedState`](crate::write::shared_state::SharedState) has the lock.

use std::collections::VecDeque;
use std::task::Waker;

use bytes::Bytes;

use crate::error::{AppendError, JournalFailure};
use crate::format::segment_index::{SegmentIndex, SegmentStart};
use crate::options::Options;
use crate::sequence::Sequence;
use crate::write::truncations::Truncations;

pub(crate) type Callback = Box<dyn FnOnce(Result<(), JournalFailure>) + Send>;
pub(crate) type FailureHook = Box<dyn FnOnce(JournalFailure) + Send>;
pub(crate) type DurableHook = Box<dyn Fn() + Send + Sync>;

/// A record that waits for the writer.
pub(crate) struct QueuedRecord {
    pub(crate) sequence: Sequence,
    pub(crate) payload: Bytes,
    /// Set for a truncation: the last position that it keeps.
    pub(crate) after: Option<Sequence>,
    /// Called when the record is durable, or the journal has failed. A record without a callback forces no
    /// sync.
    pub(crate) durable: Option<Callback>,
    pub(crate) priority: Priority,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// The record does not linger: the writer writes it as soon as possible.
    Urgent,
    /// The record may linger, to share a sync with later ones.
    Deferrable,
}

impl QueuedRecord {
    /// The size that counts towards the limits: the payload, and an upper bound of the frame around it.
    pub(crate) fn weight(&self) -> usize {
        self.payload.len() + crate::format::frame::OVERHEAD_BYTES
    }
}

pub(crate) struct State {
    /// The position of the next append.
    pub(crate) next: Sequence,
    /// The position up to which all records are on disk.
    pub(crate) durable: Sequence,
    queue: VecDeque<QueuedRecord>,
    /// The number of urgent records in the queue.
    urgent: usize,
    /// The weight of the queued records and of those being written.
    pub(crate) queued_bytes: usize,
    /// The payloads of the newest records, consecutive and ending just before `next`. Reads are served from
    /// here until the records are in the index.
    pub(crate) pending: VecDeque<Bytes>,
    /// The segments with records, oldest first; the last one is being written.
    pub(crate) segments: VecDeque<SegmentStart>,
    /// The locations of their records. Empty without the option `reads_back`.
    pub(crate) index: VecDeque<SegmentIndex>,
    pub(crate) truncated: Truncations,
    /// The owner has released all records before this position.
    pub(crate) released: Sequence,
    pub(crate) closing: bool,
    /// Whether the writer has work besides the queue: a release, a result of the allocator, or the end of a
    /// linger.
    pub(crate) wake_requested: bool,
    pub(crate) failed: Option<JournalFailure>,
    pub(crate) failure_hooks: Vec<FailureHook>,
    pub(crate) waker: Option<Waker>,
    pub(crate) sleep: Sleep,
}

/// The event that the writer's thread waits for. Only that event wakes the thread, because each wake-up costs
/// a system call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sleep {
    Awake,
    UntilAnyWork,
    UntilUrgentWork,
}

impl State {
    /// The state after recovery: all records up to `last` are durable, and none is queued.
    pub(crate) fn new(
        segments: VecDeque<SegmentStart>,
        index: VecDeque<SegmentIndex>,
        truncated: Truncations,
        last: Sequence,
        released: Sequence,
    ) -> State {
        State {
            next: last.next(),
            durable: last,
            queue: VecDeque::new(),
            urgent: 0,
            queued_bytes: 0,
            pending: VecDeque::new(),
            segments,
            index,
            truncated,
            released,
            closing: false,
            wake_requested: false,
            failed: None,
            failure_hooks: Vec::new(),
            waker: None,
            sleep: Sleep::Awake,
        }
    }

    pub(crate) fn first(&self) -> Sequence {
        self.segments
            .front()
            .map_or(Sequence::FIRST, |oldest| oldest.first)
            .max(self.released)
    }

    /// The position of the oldest payload in `pending`.
    pub(crate) fn pending_first(&self) -> Sequence {
        Sequence::new(self.next.get() - self.pending.len() as u64)
    }

    /// The number of segments whose records all precede `before`. The active segment is not counted.
    pub(crate) fn segments_before(&self, before: Sequence) -> usize {
        self.segments
            .iter()
            .skip(1)
            .take_while(|segment| segment.first <= before)
            .count()
    }

    pub(crate) fn enqueue(
        &mut self,
        options: &Options,
        payload: Bytes,
        after: Option<Sequence>,
        durable: Option<Callback>,
        priority: Priority,
    ) -> Result<Sequence, AppendError> {
        let journal = options.name;
        if let Some(failed) = &self.failed {
            return Err(AppendError::Failed(failed.clone()));
        }
        if self.closing {
            return Err(AppendError::Closed { journal });
        }
        let (length, max) = (payload.len(), options.max_record_bytes as usize);
        if length > max {
            return Err(AppendError::TooLarge { journal, length, max });
        }
        let sequence = self.next;
        let queued = QueuedRecord {
            sequence,
            payload,
            after,
            durable,
            priority,
        };
        // An empty queue accepts any record. Otherwise a record above the limit could never be appended.
        if self.queued_bytes > 0 && self.queued_bytes + queued.weight() > options.max_queued_bytes {
            return Err(AppendError::Full {
                journal,
                queued: self.queued_bytes,
                max: options.max_queued_bytes,
            });
        }
        if let Some(after) = after {
            assert!(
                after < sequence,
                "{journal}: records after {after} cannot be truncated; the next record is {sequence}"
            );
            self.truncated.cut(after.next(), sequence);
        }
        self.next = sequence.next();
        self.queued_bytes += queued.weight();
        self.pending.push_back(queued.payload.clone());
        self.urgent += usize::from(priority == Priority::Urgent);
        self.queue.push_back(queued);
        Ok(sequence)
    }

    pub(crate) fn front(&self) -> Option<&QueuedRecord> {
        self.queue.front()
    }

    pub(crate) fn pop_front(&mut self) -> Option<QueuedRecord> {
        let next = self.queue.pop_front()?;
        self.urgent -= usize::from(next.priority == Priority::Urgent);
        Some(next)
    }

    /// Marks the journal as failed, and returns the failure hooks and the queued records, whose callbacks
    /// still have to run. `None` if the journal had already failed.
    pub(crate) fn fail(
        &mut self,
        failed: &JournalFailure,
    ) -> Option<(Vec<FailureHook>, VecDeque<QueuedRecord>)> {
        if self.failed.is_some() {
            return None;
        }
        self.failed = Some(failed.clone());
        Some((
            std::mem::take(&mut self.failure_hooks),
            std::mem::take(&mut self.queue),
        ))
    }

    pub(crate) fn wants_writer(&self) -> bool {
        !self.queue.is_empty() || self.wake_requested || self.failed.is_some()
    }

    /// Whether there is work that ends the linger.
    pub(crate) fn is_urgent(&self) -> bool {
        self.urgent > 0 || self.wake_requested || self.closing || self.failed.is_some()
    }

    /// Whether the caller has to wake the writer's thread. If so, the state marks the writer as awake.
    pub(crate) fn wake(&mut self) -> bool {
        let wake = match self.sleep {
            Sleep::Awake => false,
            Sleep::UntilAnyWork => true,
            Sleep::UntilUrgentWork => self.is_urgent(),
        };
        if wake {
            self.sleep = Sleep::Awake;
        }
        wake
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state() -> State {
        State::new(
            VecDeque::new(),
            VecDeque::new(),
            Truncations::default(),
            Sequence::new(7),
            Sequence::FIRST,
        )
    }

    fn append(state: &mut State, priority: Priority) {
        let durable: Callback = Box::new(|_| ());
        let appended = state.enqueue(&Options::new("test"), Bytes::new(), None, Some(durable), priority);
        appended.unwrap();
    }

    #[test]
    fn only_deferrable_records_linger() {
        let mut state = state();
        append(&mut state, Priority::Deferrable);
        append(&mut state, Priority::Deferrable);
        assert!(!state.is_urgent());
        append(&mut state, Priority::Urgent);
        assert!(state.is_urgent());
        for _ in 0..3 {
            state.pop_front().unwrap();
        }
        append(&mut state, Priority::Deferrable);
        assert!(!state.is_urgent(), "no urgent record is queued");
        state.wake_requested = true;
        assert!(state.is_urgent(), "a requested wake-up is urgent");
    }

    #[test]
    fn the_writer_gets_no_duplicate_or_spurious_wake_up() {
        let mut state = state();
        append(&mut state, Priority::Urgent);
        assert!(!state.wake(), "a running writer needs no wake-up");
        state.pop_front().unwrap();
        state.sleep = Sleep::UntilAnyWork;
        append(&mut state, Priority::Deferrable);
        assert!(state.wake() && !state.wake());
        state.sleep = Sleep::UntilUrgentWork;
        append(&mut state, Priority::Deferrable);
        assert!(!state.wake());
        append(&mut state, Priority::Urgent);
        assert!(state.wake());
    }
}
