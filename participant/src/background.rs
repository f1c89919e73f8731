//! Background tasks: they confirm durable records, time out callers, store finished branches, forget closed
//! ones, and refresh the gauges.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use unanimo_core::{ParticipantId, error_chain};
use unanimo_transport::exchange::yield_to_ready_tasks;
use unanimo_transport::{Clock, Credentials};

use crate::DiskExecutor;
use crate::blocking::run_blocking;
use crate::branch::{Branches, BranchesInDoubt, Dependencies, FinishedBranches};
use crate::journal::BranchJournal;
use crate::lifecycle::{Lifecycle, spawn_supervised};
use crate::metrics::{GaugeValues, Gauges};
use crate::resource_manager::{EndedTransactions, ResourceCalls};
use crate::statistics::Counters;
use crate::storage::Store;

/// Interval of the scan for timed-out callers. A timeout may fire late by up to this interval.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(100);

/// Throttle: the delay after each check of the journal, in multiples of the check's duration. The check may
/// be slow, because no caller waits for its result.
const CHECK_THROTTLE_FACTOR: u32 = 20;

/// Minimum delay after a check of the journal.
const MIN_CHECK_DELAY: Duration = Duration::from_millis(10);

/// Spawns the tasks that serve the branches until the participant stops.
pub(crate) fn spawn_tasks(branches: &Arc<Branches>, dependencies: &Dependencies) {
    let Dependencies {
        journal,
        calls,
        ended,
        lifecycle,
        ..
    } = dependencies;
    let finished = Arc::new(FinishedBranches::new(branches, dependencies));
    spawn_supervised(
        lifecycle,
        confirm_recorded(branches.clone(), journal.clone(), lifecycle.clone()),
    );
    spawn_supervised(lifecycle, cancel_on_stop(branches.clone(), lifecycle.clone()));
    spawn_supervised(lifecycle, expire_waiters(branches.clone(), lifecycle.clone()));
    spawn_supervised(lifecycle, finished.clone().flush_finished());
    spawn_supervised(
        lifecycle,
        forget_ended(calls.clone(), ended.clone(), lifecycle.clone()),
    );
    spawn_supervised(lifecycle, finished.forget_closed());
}

/// Spawns the tasks that serve the files of a data folder.
pub(crate) fn spawn_folder_tasks(
    store: &Arc<Store>,
    dependencies: &Dependencies,
    disk_executor: DiskExecutor,
) {
    let lifecycle = &dependencies.lifecycle;
    spawn_supervised(lifecycle, flush_prepared(store.clone(), lifecycle.clone()));
    let checking = check_unread(
        Arc::clone(store),
        Arc::clone(&dependencies.counters),
        dependencies.options.name.clone(),
        Arc::clone(lifecycle),
        disk_executor,
    );
    spawn_supervised(lifecycle, checking);
}

/// Steps branches whose record is durable, in one batch per fsync, so that their answers share a message.
/// This is a separate task, so that the journal's writer never waits for a branch.
async fn confirm_recorded(
    branches: Arc<Branches>,
    journal: Arc<dyn BranchJournal>,
    lifecycle: Arc<Lifecycle>,
) {
    let mut stopped = pin!(lifecycle.stopped());
    loop {
        // Both are cancel-safe.
        tokio::select! {
            biased;
            () = journal.recorded() => {}
            _ = &mut stopped => return,
        }
        branches.confirm_recorded();
    }
}

/// Fails all pending calls once the participant has stopped, so that no call has to watch for the stop
/// itself.
async fn cancel_on_stop(branches: Arc<Branches>, lifecycle: Arc<Lifecycle>) {
    let reason = lifecycle.stopped().await;
    branches.cancel_all(&reason);
}

/// Refuses callers whose timeout has passed. It scans all branches, because a timer for each call would cost
/// as much as answering the call.
async fn expire_waiters(branches: Arc<Branches>, lifecycle: Arc<Lifecycle>) {
    let scanning = async {
        loop {
            branches.waiter_added().await;
            sleep(EXPIRY_INTERVAL).await;
            while branches.expire_waiters() {
                sleep(EXPIRY_INTERVAL).await;
            }
        }
    };
    // Both are cancel-safe.
    tokio::select! {
        _ = lifecycle.stopped() => {}
        () = scanning => {}
    }
}

/// Flushes Prepared records without waiting for the journal's linger. The task first yields to ready tasks,
/// so that the records of branches that are preparing share an fsync: an fsync costs more than the rest of a
/// transaction.
async fn flush_prepared(store: Arc<Store>, lifecycle: Arc<Lifecycle>) {
    let mut stopped = pin!(lifecycle.stopped());
    loop {
        // Both are cancel-safe.
        tokio::select! {
            biased;
            () = store.prepared() => {}
            _ = &mut stopped => return,
        }
        yield_to_ready_tasks().await;
        store.end_linger();
    }
}

/// Calls the resource manager's `forget` for committed transactions. This is a separate task, because the
/// branch table must not wait for the resource manager.
async fn forget_ended(calls: Arc<ResourceCalls>, ended: Arc<EndedTransactions>, lifecycle: Arc<Lifecycle>) {
    let forgetting = async {
        loop {
            let transactions = ended.next().await;
            if calls.forget(&transactions).await.is_none() {
                return;
            }
        }
    };
    // Dropping a call of the resource manager has the effect of a crash.
    tokio::select! {
        () = lifecycle.stopping() => {}
        () = forgetting => {}
    }
}

/// Verifies the part of the journal that recovery did not read, so that damage is reported while the branch
/// table still has that part's branches. Reads are small and throttled, because the journal's writer needs
/// the disk in between, and because a stopping participant cannot release its data folder until the current
/// read ends.
async fn check_unread(
    store: Arc<Store>,
    counters: Arc<Counters>,
    participant: ParticipantId,
    lifecycle: Arc<Lifecycle>,
    disk_executor: DiskExecutor,
) {
    tokio::select! {
        () = lifecycle.stopping() => return,
        () = lifecycle.registered() => {}
    }
    loop {
        let (begun, checking) = (Instant::now(), Arc::clone(&store));
        match run_blocking(disk_executor, move || checking.check_unread()).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(error) => {
                counters.journal_damages.increment();
                let error = error_chain(&error);
                tracing::error!(%participant, %error, "journal damaged or unreadable in a part that is needed only if the branch table is lost");
            }
        }
        let delay = (begun.elapsed() * CHECK_THROTTLE_FACTOR).max(MIN_CHECK_DELAY);
        tokio::select! {
            () = lifecycle.stopping() => return,
            () = sleep(delay) => {}
        }
    }
}

/// Refresh interval of the gauges. Collectors scrape every few seconds at most.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Updates the gauges until the participant stops.
pub(crate) async fn observe(
    gauges: Gauges,
    credentials: Option<Credentials>,
    branches: Weak<Branches>,
    in_doubt: Arc<BranchesInDoubt>,
    lifecycle: Arc<Lifecycle>,
    clock: Arc<dyn Clock>,
) {
    loop {
        let registered = lifecycle.is_registered();
        let counts = |branches: Arc<Branches>| (branches.in_flight(), branches.stuck_count());
        let (in_flight, stuck) = branches.upgrade().map_or((0, 0), counts);
        let (in_doubt, oldest) = in_doubt.count_and_oldest();
        let levels = GaugeValues {
            in_doubt,
            oldest: oldest.map(|since| clock.now().since(since)),
            stuck,
            in_flight,
            registered,
        };
        gauges.set(levels);
        gauges.set_certificate(credentials.as_ref());
        // All are cancel-safe.
        tokio::select! {
            _ = lifecycle.stopped() => return gauges.set(GaugeValues { registered: false, ..levels }),
            () = lifecycle.registered(), if !registered => {}
            () = tokio::time::sleep(REFRESH_INTERVAL) => {}
        }
    }
}
