//! The states of a participant, and the calls that each admits. A panic in a supervised task stops the
//! participant.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt as _;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use crate::StopReason;
use crate::error::Refusal;

/// State of the participant. It only moves forward: recovering, serving, draining, stopping, stopped.
#[derive(Clone, Debug)]
pub(crate) enum ParticipantState {
    Recovering,
    Serving,
    /// New transactions are refused; active ones are finished.
    Draining,
    /// New calls are refused; running ones may finish.
    Stopping,
    /// All messages are refused, and no work is started.
    Stopped(StopReason),
}

/// Spawns a background task that stops the participant if it panics.
pub(crate) fn spawn_supervised(
    lifecycle: &Arc<Lifecycle>,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    lifecycle.runtime.spawn(supervise(lifecycle, task))
}

/// Like [`spawn_supervised`], for a task that a shutdown waits for.
pub(crate) fn spawn_tracked(
    lifecycle: &Arc<Lifecycle>,
    tasks: &TaskTracker,
    task: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    tasks.spawn_on(supervise(lifecycle, task), &lifecycle.runtime)
}

/// Wraps a detached task. A panic stops the participant, because otherwise the task's work would silently
/// remain undone: for example, branches in doubt would never inquire.
pub(crate) fn supervise<F: Future<Output = ()>>(
    lifecycle: &Arc<Lifecycle>,
    task: F,
) -> impl Future<Output = ()> + use<F> {
    let lifecycle = Arc::clone(lifecycle);
    // Uses combinators to save memory: an async block would store the task's future twice, and each branch
    // may have a task.
    AssertUnwindSafe(task).catch_unwind().map(move |ended| {
        if let Err(panic) = ended {
            lifecycle.stop(StopReason::Broken);
            resume_unwind(panic);
        }
    })
}

/// Lifecycle of the participant. Every call and every task checks it before it acts.
pub(crate) struct Lifecycle {
    state: watch::Sender<ParticipantState>,
    /// Whether the cluster has confirmed this start.
    registered: watch::Sender<bool>,
    /// The latest error of a registration that is retried.
    registration_error: watch::Sender<Option<String>>,
    /// With a shared journal, false until this process has registered its address, and while its heartbeats
    /// are overdue.
    readiness: watch::Sender<bool>,
    /// Whether operations of new transactions are refused: the holds of earlier promises are missing, and an
    /// operation could take the resources of those promises.
    refuses_operations: AtomicBool,
    /// Notified when a coordinator of another cluster calls.
    other_cluster: Notify,
    runtime: Handle,
}

impl Lifecycle {
    pub(crate) fn new() -> Self {
        Self {
            state: watch::Sender::new(ParticipantState::Recovering),
            registered: watch::Sender::new(false),
            registration_error: watch::Sender::new(None),
            readiness: watch::Sender::new(true),
            refuses_operations: AtomicBool::new(false),
            other_cluster: Notify::new(),
            runtime: Handle::current(),
        }
    }

    /// The runtime that has started the participant. It runs the participant's tasks, because a caller's
    /// runtime may end before them. Only a shutdown prefers its caller's runtime, because the participant's
    /// runtime may have ended or be idle.
    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Admits a call, or returns the refusal.
    pub(crate) fn admit(&self) -> Result<(), Refusal> {
        match &*self.state.borrow() {
            ParticipantState::Recovering => Err(Refusal::Recovering),
            ParticipantState::Serving | ParticipantState::Draining => Ok(()),
            ParticipantState::Stopping => Err(Refusal::ShuttingDown),
            ParticipantState::Stopped(reason) => Err(Refusal::Stopped(reason.clone())),
        }
    }

    /// Admits further work on a branch, or returns the refusal.
    pub(crate) fn check_running(&self) -> Result<(), Refusal> {
        match &*self.state.borrow() {
            ParticipantState::Recovering
            | ParticipantState::Serving
            | ParticipantState::Draining
            | ParticipantState::Stopping => Ok(()),
            ParticipantState::Stopped(reason) => Err(Refusal::Stopped(reason.clone())),
        }
    }

    /// Admits the prepare of a new transaction, or returns the refusal.
    pub(crate) fn admit_promise(&self) -> Result<(), Refusal> {
        if self.is_registered() {
            Ok(())
        } else {
            Err(Refusal::Unregistered)
        }
    }

    /// Admits an operation of a new transaction, or returns the refusal.
    pub(crate) fn admit_operation(&self) -> Result<(), Refusal> {
        if self.refuses_operations.load(Ordering::Relaxed) {
            return Err(Refusal::Unrestored);
        }
        match &*self.state.borrow() {
            // A call that was admitted before the shutdown may arrive here after the shutdown has aborted all
            // joined work.
            ParticipantState::Draining | ParticipantState::Stopping => Err(Refusal::ShuttingDown),
            ParticipantState::Recovering | ParticipantState::Serving | ParticipantState::Stopped(_) => Ok(()),
        }
    }

    pub(crate) fn refuse_operations(&self) {
        self.refuses_operations.store(true, Ordering::Relaxed);
    }

    pub(crate) fn admit_operations(&self) {
        self.refuses_operations.store(false, Ordering::Relaxed);
    }

    /// Notes that the cluster has confirmed this start, once the record of the confirmation is durable.
    pub(crate) fn register(&self) {
        self.registration_error.send_replace(None);
        self.registered.send_replace(true);
    }

    /// Clears the registration: no branch is promised until the cluster has confirmed a new registration.
    pub(crate) fn unregister(&self) {
        self.registered.send_replace(false);
    }

    pub(crate) fn is_registered(&self) -> bool {
        *self.registered.borrow()
    }

    /// Resolves when the cluster has confirmed this start.
    pub(crate) async fn registered(&self) {
        // `wait_for` fails only without a sender, and `self` owns it.
        let _ = self
            .registered
            .subscribe()
            .wait_for(|registered| *registered)
            .await;
    }

    pub(crate) fn note_registration_error(&self, error: &impl ToString) {
        self.registration_error.send_replace(Some(error.to_string()));
    }

    pub(crate) fn registration_error(&self) -> Option<String> {
        self.registration_error.borrow().clone()
    }

    /// Resolves when new transactions reach this process and are admitted. Never resolves once a drain has
    /// begun.
    pub(crate) async fn ready(&self) {
        // With a shared journal the cluster may have confirmed another process, and not know this one's
        // address yet. `wait_for` fails only without a sender, and `self` owns it.
        let _ = self.readiness().wait_for(|is_ready| *is_ready).await;
        self.registered().await;
        let is_serving = |state: &ParticipantState| matches!(state, ParticipantState::Serving);
        let _ = self.state().wait_for(is_serving).await;
    }

    pub(crate) fn set_ready(&self, is_ready: bool) {
        self.readiness
            .send_if_modified(|known| std::mem::replace(known, is_ready) != is_ready);
    }

    pub(crate) fn readiness(&self) -> watch::Receiver<bool> {
        self.readiness.subscribe()
    }

    /// Notes a call by another cluster, which may have replaced the participant's cluster.
    pub(crate) fn note_other_cluster(&self) {
        self.other_cluster.notify_one();
    }

    /// Resolves when another cluster has called since the previous wait ended.
    pub(crate) async fn called_by_other_cluster(&self) {
        self.other_cluster.notified().await;
    }

    /// Ends recovery.
    pub(crate) fn serve(&self) {
        self.state.send_if_modified(|state| {
            let recovering = matches!(state, ParticipantState::Recovering);
            if recovering {
                *state = ParticipantState::Serving;
            }
            recovering
        });
    }

    /// Refuses new transactions. False if the participant is neither serving nor draining, in which case
    /// there is nothing to drain.
    pub(crate) fn drain(&self) -> bool {
        self.state.send_if_modified(|state| {
            if matches!(state, ParticipantState::Serving) {
                *state = ParticipantState::Draining;
            }
            matches!(state, ParticipantState::Draining)
        })
    }

    pub(crate) fn is_draining(&self) -> bool {
        matches!(*self.state.borrow(), ParticipantState::Draining)
    }

    pub(crate) fn begin_shutdown(&self) {
        self.state.send_if_modified(|state| {
            let running = matches!(
                state,
                ParticipantState::Recovering | ParticipantState::Serving | ParticipantState::Draining
            );
            if running {
                *state = ParticipantState::Stopping;
            }
            running
        });
    }

    /// Stops the participant. The first reason wins.
    pub(crate) fn stop(&self, reason: StopReason) {
        self.state.send_if_modified(|state| {
            let first = !matches!(state, ParticipantState::Stopped(_));
            if first {
                if !matches!(reason, StopReason::Shutdown) {
                    tracing::error!(%reason, "participant stopping");
                }
                *state = ParticipantState::Stopped(reason);
            }
            first
        });
    }

    /// Resolves when a shutdown begins or the participant has stopped.
    pub(crate) async fn stopping(&self) {
        let ended = |state: &ParticipantState| {
            matches!(state, ParticipantState::Stopping | ParticipantState::Stopped(_))
        };
        // `wait_for` fails only without a sender, and `self` owns it.
        let _ = self.state.subscribe().wait_for(ended).await;
    }

    /// Resolves when the participant has stopped, with the reason.
    pub(crate) async fn stopped(&self) -> StopReason {
        let mut state = self.state.subscribe();
        let stopped = state
            .wait_for(|state| matches!(state, ParticipantState::Stopped(_)))
            .await;
        match stopped.as_deref() {
            Ok(ParticipantState::Stopped(reason)) => reason.clone(),
            Ok(
                ParticipantState::Recovering
                | ParticipantState::Serving
                | ParticipantState::Draining
                | ParticipantState::Stopping,
            )
            | Err(_) => StopReason::Shutdown,
        }
    }

    pub(crate) fn state(&self) -> watch::Receiver<ParticipantState> {
        self.state.subscribe()
    }
}

/// Drop guard: stops the participant if its start fails or is cancelled. Otherwise its tasks would lock the
/// data folder for the life of the process.
pub(crate) struct StartGuard(Option<Arc<Lifecycle>>);

impl StartGuard {
    pub(crate) fn new(lifecycle: &Arc<Lifecycle>) -> Self {
        Self(Some(Arc::clone(lifecycle)))
    }

    /// Disarms the guard after a successful start. From then on, the caller is responsible for stopping the
    /// participant.
    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for StartGuard {
    fn drop(&mut self) {
        if let Some(lifecycle) = self.0.take() {
            lifecycle.stop(StopReason::Shutdown);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_operation_is_admitted_during_a_shutdown() {
        let lifecycle = Lifecycle::new();
        lifecycle.serve();
        lifecycle.admit_operation().unwrap();
        lifecycle.drain();
        assert!(lifecycle.admit_operation().is_err());
        lifecycle.begin_shutdown();
        assert!(lifecycle.admit_operation().is_err());
    }

    #[tokio::test]
    async fn a_task_outlives_the_runtime_of_its_caller() {
        let lifecycle = Arc::new(Lifecycle::new());
        let caller = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let _entered = runtime.enter();
            [
                spawn_supervised(&lifecycle, async {}),
                spawn_tracked(&lifecycle, &TaskTracker::new(), async {}),
            ]
        });
        for task in caller.join().unwrap() {
            task.await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_supervised_task_stops_the_participant_only_if_it_panics() {
        let lifecycle = Arc::new(Lifecycle::new());
        lifecycle.serve();
        let (sender, ended) = tokio::sync::oneshot::channel::<()>();
        spawn_supervised(&lifecycle, async move {
            drop(sender);
        });
        assert!(ended.await.is_err());
        lifecycle.admit().unwrap();
        spawn_supervised(&lifecycle, async { panic!("injected panic") });
        let stopped = tokio::time::timeout(std::time::Duration::from_secs(10), lifecycle.stopped());
        assert!(matches!(stopped.await.unwrap(), StopReason::Broken));
        assert!(lifecycle.admit().is_err());
    }
}
