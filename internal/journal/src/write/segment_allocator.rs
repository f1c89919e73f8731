//! Preallocates the next segment and removes released ones, outside of the write path.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};

use crate::error::JournalFailure;
use crate::format::segment::Segment;
use crate::format::segment_directory::SegmentDirectory;
use crate::write::shared_state::SharedState;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Job {
    Create(u64),
    Remove(u64),
}

/// Creates and removes segments, on a separate thread or, in a simulation, inline and step by step.
pub(crate) struct SegmentAllocator {
    directory: SegmentDirectory,
    /// Segments without records, in order.
    ready: VecDeque<Segment>,
    /// The highest segment that exists or is queued for creation.
    highest: u64,
    executor: Executor,
}

enum Executor {
    Inline {
        jobs: VecDeque<Job>,
    },
    Thread {
        jobs: Sender<Job>,
        results: Receiver<Result<Segment, JournalFailure>>,
        thread: JoinHandle<()>,
    },
}

impl SegmentAllocator {
    /// An allocator that runs its jobs inline. `active` is the segment that is being written, and `ready` are
    /// the segments after it.
    pub(crate) fn new(
        directory: SegmentDirectory,
        active: u64,
        ready: VecDeque<Segment>,
    ) -> SegmentAllocator {
        let highest = ready.back().map_or(active, |segment| segment.number);
        SegmentAllocator {
            directory,
            ready,
            highest,
            executor: Executor::Inline {
                jobs: VecDeque::new(),
            },
        }
    }

    /// Moves the jobs to a thread, which wakes the writer after each result.
    pub(crate) fn move_to_thread(&mut self, shared: &Arc<SharedState>) -> io::Result<()> {
        let Executor::Inline { jobs: queued } = &self.executor else {
            return Ok(());
        };
        let (jobs, inbox) = mpsc::channel();
        let (outbox, results) = mpsc::channel();
        let (directory, shared) = (self.directory.clone(), Arc::clone(shared));
        let name = format!("{}-segments", shared.options.name);
        let thread = thread::Builder::new().name(name).spawn(move || {
            for job in inbox {
                let Some(result) = run(&directory, job).transpose() else {
                    continue;
                };
                let failed = result.is_err();
                if outbox.send(result).is_err() || failed {
                    break;
                }
                shared.wake_now(shared.lock());
            }
            // Closes the channel, so that the writer detects the end of the thread even if there was no
            // error.
            drop(outbox);
            shared.wake_now(shared.lock());
        })?;
        for job in queued {
            // The thread ends only after a failure, which the writer reads from `results`.
            let _ = jobs.send(*job);
        }
        self.executor = Executor::Thread {
            jobs,
            results,
            thread,
        };
        Ok(())
    }

    /// Queues the creation of the segment after `active`, unless it exists or is queued already.
    pub(crate) fn preallocate_after(&mut self, active: u64) {
        if self.highest == active {
            self.highest += 1;
            self.submit(Job::Create(self.highest));
        }
    }

    /// Queues the removal of the oldest segment.
    pub(crate) fn remove(&mut self, number: u64) {
        self.submit(Job::Remove(number));
    }

    /// Runs one inline job, or collects the thread's results. True if it made progress.
    pub(crate) fn step(&mut self) -> Result<bool, JournalFailure> {
        match &mut self.executor {
            Executor::Inline { jobs } => {
                let Some(job) = jobs.pop_front() else {
                    return Ok(false);
                };
                self.ready.extend(run(&self.directory, job)?);
                Ok(true)
            }
            Executor::Thread { .. } => self.collect(),
        }
    }

    /// Collects the segments that the thread has finished. True if there were any.
    pub(crate) fn collect(&mut self) -> Result<bool, JournalFailure> {
        let Executor::Thread { results, .. } = &self.executor else {
            return Ok(false);
        };
        let before = self.ready.len();
        while let Ok(result) = results.try_recv() {
            self.ready.push_back(result?);
        }
        Ok(self.ready.len() > before)
    }

    /// The segment after `active`. Blocks until it exists, if it is not preallocated yet.
    pub(crate) fn take_after(&mut self, active: u64) -> Result<Segment, JournalFailure> {
        self.preallocate_after(active);
        while self.ready.is_empty() {
            match &mut self.executor {
                Executor::Inline { .. } => {
                    self.step()?;
                }
                Executor::Thread { results, .. } => {
                    let ended = || self.directory.allocator_ended(active + 1);
                    self.ready.push_back(results.recv().map_err(|_| ended())??);
                }
            }
        }
        let segment = self
            .ready
            .pop_front()
            .ok_or_else(|| self.directory.allocator_ended(active + 1))?;
        assert_eq!(segment.number, active + 1, "segments are created in order");
        Ok(segment)
    }

    /// Ends the thread. A partly created segment keeps its temporary name, and the next recovery removes the
    /// file.
    pub(crate) fn stop(&mut self) {
        self.directory.closing.store(true, Ordering::Relaxed);
        let inline = Executor::Inline {
            jobs: VecDeque::new(),
        };
        if let Executor::Thread { jobs, thread, .. } = std::mem::replace(&mut self.executor, inline) {
            drop(jobs);
            if thread.join().is_err() {
                tracing::error!(
                    journal = self.directory.journal,
                    "segment preallocation thread panicked"
                );
            }
        }
    }

    fn submit(&mut self, job: Job) {
        match &mut self.executor {
            Executor::Inline { jobs } => jobs.push_back(job),
            // The thread ends only after a failure, which the writer reads from `results`.
            Executor::Thread { jobs, .. } => drop(jobs.send(job)),
        }
    }
}

fn run(directory: &SegmentDirectory, job: Job) -> Result<Option<Segment>, JournalFailure> {
    match job {
        Job::Create(number) => directory.create_segment(number),
        Job::Remove(number) => directory.remove_segment(number).map(|()| None),
    }
}
