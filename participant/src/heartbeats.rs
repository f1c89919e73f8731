//! Heartbeats of a process in a shared journal. One task sends them from the end of recovery until the
//! process leaves, and applies the state that they return, so a stale reply never overwrites a newer one.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use crate::branch::{Branches, Dependencies};
use crate::journal::SharedJournalClient;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::CallSupervisor;
use crate::shared_journal::{HEARTBEAT_INTERVAL, SharedState};
use crate::{ParticipantOptions, ResourceError};

/// Time without a successful heartbeat after which the process reports that it is not ready.
const READINESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval of the warnings while another process has the address of this process. It exceeds the time for
/// which a dead predecessor stays listed.
const ADDRESS_CONFLICT_INTERVAL: Duration = Duration::from_secs(15);

pub(crate) struct Heartbeats {
    shared: Arc<SharedJournalClient>,
    options: Arc<ParticipantOptions>,
    supervisor: Arc<CallSupervisor>,
    branches: Arc<Branches>,
    lifecycle: Arc<Lifecycle>,
    /// Locked during each heartbeat, so that no heartbeat reaches the database after the process has left.
    status: tokio::sync::Mutex<HeartbeatStatus>,
    /// The callers that wait for the next heartbeat.
    waiters: Mutex<Vec<oneshot::Sender<SharedState>>>,
    requested: Notify,
    succeeded: Notify,
    address_registered: Notify,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HeartbeatStatus {
    Succeeding,
    Failing,
    /// The process has left.
    Ended,
}

impl Heartbeats {
    pub(crate) fn new(
        branches: &Arc<Branches>,
        shared: &Arc<SharedJournalClient>,
        dependencies: &Dependencies,
    ) -> Self {
        dependencies.lifecycle.set_ready(false);
        Self {
            shared: Arc::clone(shared),
            options: Arc::clone(&dependencies.options),
            supervisor: Arc::clone(&dependencies.supervisor),
            branches: Arc::clone(branches),
            lifecycle: Arc::clone(&dependencies.lifecycle),
            status: tokio::sync::Mutex::new(HeartbeatStatus::Succeeding),
            waiters: Mutex::default(),
            requested: Notify::new(),
            succeeded: Notify::new(),
            address_registered: Notify::new(),
        }
    }

    /// Sends the first heartbeat, which is all that recovery needs: the database keeps the holds, and other
    /// running processes may serve the promises. None if the participant stops.
    pub(crate) async fn enter(&self) -> Option<()> {
        let heartbeat = || self.shared.journal.heartbeat(&self.options.address);
        let state = self.supervisor.retry_until_done("heartbeat", heartbeat).await?;
        self.shared.update_progress(&state);
        self.branches.raise_watermark(state.closed);
        Some(())
    }

    /// Runs until the process has left or stopped. Continues during a shutdown, because the other processes
    /// would fence its last calls.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::select! {
            biased;
            _ = self.lifecycle.stopped() => {}
            () = self.keep_sending() => {}
            () = self.report_readiness() => {}
        }
    }

    /// The state that the next regular heartbeat returns. None if that heartbeat fails. Never resolves after
    /// the last heartbeat.
    pub(crate) fn next(&self) -> impl Future<Output = Option<SharedState>> + use<> {
        let (waiter, state) = oneshot::channel();
        self.waiters().push(waiter);
        async { state.await.ok() }
    }

    /// Like [`next`](Self::next), without waiting for the interval.
    pub(crate) async fn request(&self) -> Option<SharedState> {
        let state = self.next();
        self.requested.notify_one();
        state.await
    }

    /// Notes that the cluster knows the address of this process.
    pub(crate) fn note_registration(&self) {
        self.address_registered.notify_one();
    }

    /// Removes this process from those that share the journal. If that fails, the other processes remove it
    /// later.
    pub(crate) async fn leave(&self) {
        *self.status.lock().await = HeartbeatStatus::Ended;
        let call = async { self.shared.journal.leave().await };
        self.supervisor.try_once("all", "leave", call).await;
    }

    async fn keep_sending(&self) {
        let mut conflict_since = None;
        loop {
            let _ = timeout(HEARTBEAT_INTERVAL, self.requested.notified()).await;
            let mut status = self.status.lock().await;
            if *status == HeartbeatStatus::Ended {
                return;
            }
            let waiters = std::mem::take(&mut *self.waiters());
            if let Some(state) = self.send(&mut status).await {
                self.apply(&state);
                self.check_address(&state, &mut conflict_since);
                self.succeeded.notify_one();
                for waiter in waiters {
                    let _ = waiter.send(state.clone());
                }
            }
        }
    }

    /// None while the database is unavailable, which is logged once. A failure of the journal stops the
    /// participant (R10).
    async fn send(&self, status: &mut HeartbeatStatus) -> Option<SharedState> {
        match self.shared.journal.heartbeat(&self.options.address).await {
            Ok(state) => {
                *status = HeartbeatStatus::Succeeding;
                Some(state)
            }
            Err(ResourceError::Failed { source }) => self.supervisor.fail_stop(source),
            Err(error) => {
                if std::mem::replace(status, HeartbeatStatus::Failing) != HeartbeatStatus::Failing {
                    tracing::warn!(participant = %self.options.name, %error, "the journal in the database is unavailable; retrying");
                }
                None
            }
        }
    }

    fn apply(&self, state: &SharedState) {
        let (participant, generation) = (&self.options.name, state.witness.generation);
        if self.shared.update_progress(state) {
            self.lifecycle.unregister();
            tracing::warn!(
                %participant, %generation,
                "the database server has restarted, its tables were restored or rewritten, or no process was connected; registering its \
                 data again"
            );
        }
        self.branches.raise_watermark(state.closed);
        if state.is_confirmed && !self.lifecycle.is_registered() {
            tracing::info!(%participant, %generation, "registered");
            self.lifecycle.register();
        }
    }

    /// Warns if another process has the same address, because no Prepare can be relayed between the two.
    fn check_address(&self, state: &SharedState, conflict_since: &mut Option<Instant>) {
        let (participant, address) = (&self.options.name, &self.options.address);
        let processes = state.addresses.iter().filter(|listed| *listed == address).count();
        if processes < 2 {
            *conflict_since = None;
        } else if conflict_since.get_or_insert_with(Instant::now).elapsed() >= ADDRESS_CONFLICT_INTERVAL {
            *conflict_since = None;
            tracing::warn!(
                %participant, address, processes,
                "several processes have one address, so interactive transactions time out; start each with its own, not a load balancer's"
            );
        }
    }

    /// Reports readiness in a separate loop, because a heartbeat may hang for longer than the timeout.
    async fn report_readiness(&self) {
        // Waits for the registration. Otherwise a rolling deployment could stop all processes whose addresses
        // the cluster knows.
        self.address_registered.notified().await;
        loop {
            let succeeded = timeout(READINESS_TIMEOUT, self.succeeded.notified()).await;
            self.lifecycle.set_ready(succeeded.is_ok());
        }
    }

    fn waiters(&self) -> MutexGuard<'_, Vec<oneshot::Sender<SharedState>>> {
        self.waiters.lock()
    }
}
