//! Counts, suspends and cancels the running calls of `prepare`, to find out whether a commit depends on them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use unanimo_participant::{Preparation, ResourceError};

/// The calls count as blocked if none of them has been woken for this long, plus the duration of an
/// uncontended call.
const BLOCKED_AFTER: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct PrepareCalls {
    started: watch::Sender<usize>,
    /// Changes whenever a call is polled.
    activity: watch::Sender<()>,
    /// Set whenever a call is woken, even while it is suspended.
    is_woken: Arc<AtomicBool>,
    state: watch::Sender<State>,
    /// The duration of the first call, which has no rival. Distinguishes slow IO from a wait for a lock.
    uncontended: OnceLock<Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Running,
    /// The calls are not polled, so they keep their connections beyond their lock timeout.
    Suspended,
    Cancelled,
}

/// Sets a flag, and wakes the task of a call.
struct CallWaker {
    task: Waker,
    is_woken: Arc<AtomicBool>,
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake_by_ref();
    }
}

impl PrepareCalls {
    /// Runs a call of `prepare`.
    pub(crate) async fn run(
        &self,
        call: impl Future<Output = Result<Preparation, ResourceError>>,
    ) -> Result<Preparation, ResourceError> {
        self.started.send_modify(|started| *started += 1);
        let (mut call, mut states) = (pin!(call), self.state.subscribe());
        let began = Instant::now();
        loop {
            let state = *states.borrow_and_update();
            if state == State::Cancelled {
                return Err(ResourceError::unavailable("the test has dropped the call"));
            }
            let polling = poll_fn(|context| {
                self.activity.send_replace(());
                let (task, is_woken) = (context.waker().clone(), Arc::clone(&self.is_woken));
                let waker = Waker::from(Arc::new(CallWaker { task, is_woken }));
                call.as_mut().poll(&mut Context::from_waker(&waker))
            });
            tokio::select! {
                biased;
                _ = states.changed() => {}
                prepared = polling, if state == State::Running => {
                    self.uncontended.get_or_init(|| began.elapsed());
                    return prepared;
                }
            }
        }
    }

    /// The number of started calls.
    pub(crate) fn started(&self) -> watch::Receiver<usize> {
        self.started.subscribe()
    }

    /// Runs `commit`. Once all calls are blocked, suspends them until the commit ends, because their lock
    /// timeout would otherwise resolve a deadlock with the commit. Calls that make progress are not
    /// suspended: they may briefly hold a mutex that the commit needs.
    ///
    /// The calls also resume if the commit wakes one of them, because it may have handed over a fair mutex
    /// that it needs again.
    pub(crate) async fn suspend_blocked_during<T>(&self, commit: impl Future<Output = T>) -> T {
        let (mut commit, mut activity) = (pin!(commit), self.activity.subscribe());
        let silence = BLOCKED_AFTER + self.uncontended.get().copied().unwrap_or_default();
        loop {
            let blocked = async { while timeout(silence, activity.changed()).await.is_ok() {} };
            tokio::select! {
                biased;
                committed = &mut commit => return committed,
                () = blocked => {}
            }
            self.enter(State::Suspended);
            let progress = poll_fn(|context| {
                // The runtime has one thread, so no lock timeout fires during this poll.
                self.is_woken.store(false, Ordering::SeqCst);
                match commit.as_mut().poll(context) {
                    Poll::Pending if self.is_woken.load(Ordering::SeqCst) => Poll::Ready(None),
                    polled => polled.map(Some),
                }
            });
            let committed = progress.await;
            self.enter(State::Running);
            if let Some(committed) = committed {
                return committed;
            }
        }
    }

    /// Drops the running calls and all later ones, as if the participant had stopped.
    pub(crate) fn cancel(&self) {
        self.enter(State::Cancelled);
    }

    /// Changes the state. A cancellation is final.
    fn enter(&self, next: State) {
        self.state.send_modify(|state| {
            if *state != State::Cancelled {
                *state = next;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_suspension_does_not_undo_a_cancellation() {
        let calls = PrepareCalls::default();
        calls.cancel();
        let slow_commit = tokio::time::sleep(BLOCKED_AFTER * 2);
        calls.suspend_blocked_during(slow_commit).await;
        assert!(calls.run(async { Ok(Preparation::ReadOnly) }).await.is_err());
    }
}
