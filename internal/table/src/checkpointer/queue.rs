//! The callers that wait for a checkpoint, and how long the writer lingers for more of them.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::TableError;

/// Linger: how long the writer delays a checkpoint if no caller is urgent, so that more callers share it. A
/// checkpoint costs the same for one caller as for hundreds.
const LINGER: Duration = Duration::from_millis(100);

/// The linger ends early when this many callers are queued.
const LINGER_MAX_CALLERS: usize = 256;

pub(crate) type Callback = Box<dyn FnOnce(Result<(), TableError>) + Send>;
pub(crate) type FailureHook = Box<dyn FnOnce(TableError) + Send>;

#[derive(Default)]
pub(crate) struct CheckpointQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    waiting: VecDeque<Waiter>,
    /// Whether the linger is over.
    urgent: bool,
    hooks: Vec<FailureHook>,
    phase: Phase,
}

#[derive(Default, Clone)]
enum Phase {
    #[default]
    Open,
    /// New callers are refused; those in the queue still get their checkpoint.
    Closing,
    /// The writer has ended: every caller gets this error.
    Ended(TableError),
}

/// The writer's next task.
pub(crate) enum Work {
    Idle,
    /// One checkpoint for these callers.
    Checkpoint(VecDeque<Waiter>),
    Failed,
    Closed,
}

impl CheckpointQueue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock()
    }

    /// Queues the callback. If no checkpoint will follow, calls it immediately with the error.
    pub(crate) fn enqueue(&self, callback: Callback, urgent: bool) {
        let refused = {
            let mut state = self.lock();
            match state.phase.clone() {
                Phase::Open => {
                    let (was_empty, was_urgent) = (state.waiting.is_empty(), state.urgent);
                    state.waiting.push_back(Waiter {
                        callback: Some(callback),
                    });
                    state.urgent |= urgent || state.waiting.len() >= LINGER_MAX_CALLERS;
                    // The writer waits for the first caller, then for an urgent one. A notification for any
                    // other caller would waste a system call.
                    if was_empty || state.urgent != was_urgent {
                        self.changed.notify_one();
                    }
                    return;
                }
                Phase::Closing => TableError::Closed,
                Phase::Ended(error) => error,
            }
        };
        callback(Err(refused));
    }

    /// Registers the hook, or runs it immediately if a checkpoint has failed.
    pub(crate) fn on_failure(&self, hook: FailureHook) {
        let error = {
            let mut state = self.lock();
            match &state.phase {
                Phase::Ended(error @ TableError::Failed { .. }) => error.clone(),
                Phase::Open | Phase::Closing | Phase::Ended(_) => {
                    state.hooks.push(hook);
                    return;
                }
            }
        };
        hook(error);
    }

    pub(crate) fn close(&self) {
        let mut state = self.lock();
        if matches!(state.phase, Phase::Open) {
            state.phase = Phase::Closing;
            self.changed.notify_one();
        }
    }

    /// Dequeues all callers, for one checkpoint.
    pub(crate) fn next_work(&self) -> Work {
        let mut state = self.lock();
        match state.phase {
            Phase::Ended(TableError::Closed) => Work::Closed,
            Phase::Ended(_) => Work::Failed,
            Phase::Closing if state.waiting.is_empty() => {
                state.phase = Phase::Ended(TableError::Closed);
                Work::Closed
            }
            Phase::Open if state.waiting.is_empty() => Work::Idle,
            Phase::Open | Phase::Closing => {
                state.urgent = false;
                Work::Checkpoint(std::mem::take(&mut state.waiting))
            }
        }
    }

    /// Blocks while the queue is open and empty, then lingers, unless a caller is urgent.
    pub(crate) fn wait_for_work(&self) {
        let idle = |state: &mut QueueState| state.waiting.is_empty() && matches!(state.phase, Phase::Open);
        let mut state = self.lock();
        self.changed.wait_while(&mut state, idle);
        let lingers = |state: &mut QueueState| !state.urgent && matches!(state.phase, Phase::Open);
        self.changed.wait_while_for(&mut state, lingers, LINGER);
    }

    /// Makes the failure final, runs the hooks, and returns the callers that arrived during the checkpoint.
    pub(crate) fn fail(&self, error: &TableError) -> VecDeque<Waiter> {
        let (hooks, late) = {
            let mut state = self.lock();
            state.phase = Phase::Ended(error.clone());
            (
                std::mem::take(&mut state.hooks),
                std::mem::take(&mut state.waiting),
            )
        };
        for hook in hooks {
            hook(error.clone());
        }
        late
    }

    /// Ends the queue when its writer is dropped, and returns the callers that are still waiting.
    pub(crate) fn abandon(&self) -> VecDeque<Waiter> {
        let mut state = self.lock();
        if !matches!(state.phase, Phase::Ended(_)) {
            state.phase = Phase::Ended(TableError::Closed);
        }
        std::mem::take(&mut state.waiting)
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().waiting.len()
    }
}

/// Drop guard of a callback: if the callback has not run, the drop calls it with an error, so that the queued
/// caller does not hang.
pub(crate) struct Waiter {
    callback: Option<Callback>,
}

impl Waiter {
    pub(crate) fn answer(mut self, result: Result<(), TableError>) {
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        // The callback is still pending if a hook or another callback has panicked while handling an error.
        if let Some(callback) = self.callback.take() {
            callback(Err(TableError::Closed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_queue_does_not_linger() {
        let queue = CheckpointQueue::default();
        for _ in 1..LINGER_MAX_CALLERS {
            queue.enqueue(Box::new(drop), false);
        }
        assert!(!queue.lock().urgent);
        queue.enqueue(Box::new(drop), false);
        assert!(queue.lock().urgent);
    }
}
