//! The journal's state with its lock, and the wake-up of the writer.

use std::sync::OnceLock;
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::error::JournalFailure;
use crate::options::Options;
use crate::write::state::{Callback, DurableHook, Sleep, State};

/// Shared by the handles and the writer of one journal.
pub(crate) struct SharedState {
    pub(crate) options: Options,
    state: Mutex<State>,
    work: Condvar,
    durable_hook: OnceLock<DurableHook>,
}

impl SharedState {
    pub(crate) fn new(options: Options, state: State) -> SharedState {
        SharedState {
            options,
            state: Mutex::new(state),
            work: Condvar::new(),
            durable_hook: OnceLock::new(),
        }
    }

    /// Callbacks never run under this lock.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Wakes the writer if it is waiting for the kind of work that is now queued.
    pub(crate) fn wake_writer(&self, mut state: MutexGuard<'_, State>) {
        let waker = state.waker.take();
        let wake = state.wake();
        drop(state);
        if wake {
            self.work.notify_one();
        }
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Wakes the writer even if no append is queued, and ends the linger of queued ones.
    pub(crate) fn wake_now(&self, mut state: MutexGuard<'_, State>) {
        state.wake_requested = true;
        self.wake_writer(state);
    }

    pub(crate) fn on_durable(&self, hook: DurableHook) {
        let is_first = self.durable_hook.set(hook).is_ok();
        assert!(is_first, "{}: on_durable was called twice", self.options.name);
    }

    pub(crate) fn notify_durable(&self) {
        if let Some(hook) = self.durable_hook.get() {
            hook();
        }
    }

    /// Blocks until there is work, then lingers.
    pub(crate) fn wait_for_work(&self) {
        let mut state = self.lock();
        while !state.wants_writer() {
            state.sleep = Sleep::UntilAnyWork;
            self.work.wait(&mut state);
        }
        self.linger_with(state);
    }

    /// Waits until urgent work is queued or the linger time has passed, so that more records share the next
    /// sync. Also lingers with an empty queue, so that deferrable appends during this time do not have to
    /// wake the writer.
    pub(crate) fn linger(&self) {
        self.linger_with(self.lock());
    }

    fn linger_with(&self, mut state: MutexGuard<'_, State>) {
        let until = Instant::now() + self.options.patience;
        while !state.is_urgent() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            state.sleep = Sleep::UntilUrgentWork;
            self.work.wait_for(&mut state, left);
        }
        state.sleep = Sleep::Awake;
    }

    /// The failure to report when the writer has ended without closing the journal.
    pub(crate) fn writer_lost(&self) -> JournalFailure {
        let error = std::io::Error::other("the writer of the journal has ended");
        JournalFailure::new(self.options.name, "write", "its segments", error)
    }

    /// Marks the journal as failed. The hooks run first, so that the owner stops serving before any callback
    /// runs.
    pub(crate) fn fail(&self, failed: JournalFailure, written: Vec<Callback>) {
        let Some((hooks, queue)) = self.lock().fail(&failed) else {
            assert!(written.is_empty(), "nothing is written after a failure");
            return;
        };
        for hook in hooks {
            hook(failed.clone());
        }
        let waiting = queue.into_iter().filter_map(|queued| queued.durable);
        for callback in written.into_iter().chain(waiting) {
            callback(Err(failed.clone()));
        }
    }
}
