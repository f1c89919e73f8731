//! The writer of a journal: group commit, callbacks, and the creation and removal of segments.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::{self, JoinHandle};

use crate::error::JournalFailure;
use crate::format::segment_index::SegmentIndex;
use crate::sequence::Sequence;
use crate::write::appender::Appender;
use crate::write::segment_allocator::SegmentAllocator;
use crate::write::shared_state::SharedState;
use crate::write::state::{Callback, QueuedRecord};

/// The writer of a journal. The owner has to run it, or no record becomes durable.
///
/// [`spawn`](Writer::spawn) runs it on a thread. A simulation calls [`step`](Writer::step) whenever
/// [`poll_work`](Writer::poll_work) is ready. Dropping it before the journal is closed fails the journal.
pub struct Writer {
    shared: Arc<SharedState>,
    allocator: SegmentAllocator,
    appender: Appender,
    finished: bool,
}

/// The result of one step of the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Wrote a group.
    Wrote {
        /// The number of records in the group.
        records: usize,
        /// Whether these and all earlier records are durable. A group with only lazy records is not synced.
        durable: bool,
    },
    /// Created or removed a segment, or collected a preallocated one.
    Kept,
    /// Wrote a seal after the last record, because the queue was empty.
    Sealed,
    /// Had nothing to do.
    Idle,
    /// The journal is closed, and all of its records are durable. Later steps do nothing.
    Closed,
    /// The journal has failed. Later steps do nothing.
    Failed,
}

/// The records that are written and synced together.
struct Group {
    records: Vec<QueuedRecord>,
    release: Option<Sequence>,
    must_sync: bool,
    /// Whether the journal was closed when the group was taken. The flag and the queue are read under one
    /// lock; otherwise the writer could miss a record appended just before the close.
    is_closing: bool,
}

impl Writer {
    pub(crate) fn new(shared: Arc<SharedState>, allocator: SegmentAllocator, appender: Appender) -> Writer {
        let mut writer = Writer {
            shared,
            allocator,
            appender,
            finished: false,
        };
        writer.preallocate();
        writer
    }

    /// Runs the writer on a separate thread until the journal is closed or fails.
    pub fn spawn(self) -> io::Result<JoinHandle<()>> {
        let name = format!("{}-writer", self.shared.options.name);
        thread::Builder::new().name(name).spawn(move || self.run())
    }

    /// Runs the writer on this thread until the journal is closed or fails.
    pub fn run(mut self) {
        if let Err(error) = self.allocator.move_to_thread(&self.shared) {
            // The writer then creates segments itself, between two groups, which is slower, but equally safe.
            tracing::warn!(journal = self.shared.options.name, %error, "cannot start the segment preallocation thread");
        }
        loop {
            match self.step() {
                Step::Closed | Step::Failed => return,
                Step::Idle => self.shared.wait_for_work(),
                Step::Wrote { .. } => self.shared.linger(),
                Step::Kept | Step::Sealed => {}
            }
        }
    }

    /// Returns `Ready` if the next step has work. Otherwise registers the task, to be woken when work
    /// arrives.
    pub fn poll_work(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.shared.lock();
        if state.wants_writer() {
            return Poll::Ready(());
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Performs one step: writes a group, creates or removes a segment, or seals the tail.
    ///
    /// The callbacks of durable records run before the call returns. The call blocks only on disk IO.
    pub fn step(&mut self) -> Step {
        if self.finished {
            return if self.shared.lock().failed.is_some() {
                Step::Failed
            } else {
                Step::Closed
            };
        }
        let group = self.take_group();
        self.process(group)
    }

    fn process(&mut self, group: Group) -> Step {
        let records = group.records.len();
        let outcome = if records > 0 || group.release.is_some() {
            self.write(group).map(|durable| Step::Wrote { records, durable })
        } else {
            self.step_idle(group.is_closing)
                .map_err(|failed| (failed, Vec::new()))
        };
        match outcome {
            Ok(step) => {
                self.finished = step == Step::Closed;
                step
            }
            Err((failed, callbacks)) => {
                self.finished = true;
                self.shared.fail(failed, callbacks);
                Step::Failed
            }
        }
    }

    /// Idle work: creates and removes segments, writes the seal, and ends a closed journal.
    fn step_idle(&mut self, closing: bool) -> Result<Step, JournalFailure> {
        if !closing && self.allocator.step()? {
            return Ok(Step::Kept);
        }
        if self.appender.wants_seal() {
            self.appender.seal()?;
            return Ok(Step::Sealed);
        }
        if !closing {
            return Ok(Step::Idle);
        }
        self.finish()?;
        Ok(Step::Closed)
    }

    fn take_group(&mut self) -> Group {
        let mut state = self.shared.lock();
        let mut records = Vec::new();
        let mut bytes = 0;
        while let Some(next) = state.front() {
            bytes += next.weight();
            if !records.is_empty() && bytes > self.shared.options.max_group_bytes {
                break;
            }
            records.extend(state.pop_front());
        }
        // If the group has reached its limit, the wake-up stays pending, so that the remaining records do not
        // linger.
        state.wake_requested &= state.front().is_some();
        // A release frame is written only if the release frees a whole segment, and covers only records
        // before the frame. Every removal needs a new frame, because an earlier one may be in a segment that
        // is about to be removed.
        let last = records
            .last()
            .map_or(self.appender.last(), |record| record.sequence);
        let release =
            Some(state.released.min(last.next())).filter(|before| state.segments_before(*before) > 0);
        let must_sync = release.is_some() || records.iter().any(|record| record.durable.is_some());
        Group {
            records,
            release,
            must_sync,
            is_closing: state.closing,
        }
    }

    /// Writes the group, syncs it if a record or the release requires it, and runs the callbacks. True if the
    /// group is durable.
    fn write(&mut self, group: Group) -> Result<bool, (JournalFailure, Vec<Callback>)> {
        let Group {
            mut records,
            release,
            must_sync,
            ..
        } = group;
        let callbacks: Vec<Callback> = records
            .iter_mut()
            .filter_map(|record| record.durable.take())
            .collect();
        let written = self
            .appender
            .append(&records, release, &mut self.allocator)
            .and_then(|index| {
                if must_sync {
                    self.appender.sync()?;
                }
                Ok(index)
            });
        let index = match written {
            Ok(index) => index,
            Err(failed) => return Err((failed, callbacks)),
        };
        self.publish(&records, index, must_sync);
        for callback in callbacks {
            callback(Ok(()));
        }
        if must_sync {
            self.shared.notify_durable();
        }
        if let Some(before) = release {
            self.remove_released(before);
        }
        self.preallocate();
        // Checks the allocator's results after every group, because its failure has to be reported even if
        // the queue is never empty.
        self.allocator.collect().map_err(|failed| (failed, Vec::new()))?;
        Ok(must_sync)
    }

    fn publish(&mut self, records: &[QueuedRecord], index: Vec<SegmentIndex>, durable: bool) {
        let mut state = self.shared.lock();
        for part in index {
            let start = part.start();
            if state
                .segments
                .back()
                .is_none_or(|last| last.number < start.number)
            {
                state.segments.push_back(start);
            }
            if !self.shared.options.reads_back {
                continue;
            }
            match state.index.back_mut() {
                Some(last) if last.segment.number == part.segment.number => {
                    assert!(
                        part.records.is_empty() || last.end() == part.first,
                        "the index has no gap"
                    );
                    last.records.extend(part.records);
                }
                _ => state.index.push_back(part),
            }
        }
        state.pending.drain(..records.len());
        state.queued_bytes -= records.iter().map(QueuedRecord::weight).sum::<usize>();
        if durable {
            state.durable = self.appender.last();
        }
    }

    /// Removes the segments before a durable release. The release frame itself is in the active segment,
    /// which remains.
    fn remove_released(&mut self, before: Sequence) {
        let mut state = self.shared.lock();
        let count = state.segments_before(before);
        for segment in state.segments.drain(..count) {
            self.allocator.remove(segment.number);
        }
        if self.shared.options.reads_back {
            state.index.drain(..count);
        }
        let first = state.first();
        state.truncated.forget_before(first);
    }

    /// Creates the next segment in advance, because zero-filling it on demand would stall a group.
    fn preallocate(&mut self) {
        if self.appender.is_half_full() {
            self.allocator.preallocate_after(self.appender.segment());
        }
    }

    fn finish(&mut self) -> Result<(), JournalFailure> {
        self.appender.finish()?;
        self.shared.lock().durable = self.appender.last();
        self.shared.notify_durable();
        self.allocator.stop();
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.allocator.stop();
        if !self.finished {
            self.shared.fail(self.shared.writer_lost(), Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Journal, Options, SimulatedDisk};

    #[test]
    fn a_record_appended_directly_before_the_close_is_written() {
        let options = Options {
            segment_bytes: 1024 * 1024,
            max_record_bytes: 64 * 1024,
            ..Options::new("test")
        };
        let opened = Journal::open(Arc::new(SimulatedDisk::new()), options, &mut |_, _| Ok(()));
        let (journal, mut writer) = opened.unwrap();
        while writer.step() != Step::Idle {}
        let empty = writer.take_group();
        let sequence = journal.append_lazily("record").unwrap();
        journal.close();
        writer.process(empty);
        while !matches!(writer.step(), Step::Closed | Step::Failed) {}
        assert_eq!(journal.durable(), sequence);
    }
}
