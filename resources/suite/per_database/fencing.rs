//! Fencing of a process that stops sending heartbeats, but keeps its connections. A process is paused while a
//! test neither polls its calls nor sends its heartbeats. The adapters' tests set up the other processes.

use std::pin::pin;
use std::time::Duration;

use tokio::time::{interval, timeout};
use unanimo_core::Generation;
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{Bytes, ResourceError, ResourceManager as _};

use super::reserving_processes::ReservingProcess;
use crate::admin::NO_IDLE_TIMEOUT;
use crate::dialect::sessions_running;
use crate::suite::support::{LOCK_SOFAS, RowLock, SELL, TIMEOUT, World, commit, plan, transaction};

pub(crate) const PAUSED: &str = "127.0.0.1:1";
pub(crate) const LIVE: &str = "127.0.0.1:2";

/// Sends the heartbeats of these processes until `work` ends. Never cancels a heartbeat, because on MariaDB
/// that would release the liveness lock.
pub(crate) async fn with_heartbeats(journals: &[&dyn SharedJournal], work: impl Future<Output = ()>) {
    let (mut work, mut ticks) = (pin!(timeout(TIMEOUT, work)), interval(Duration::from_millis(100)));
    loop {
        tokio::select! {
            done = &mut work => return done.expect("the paused process still has its locks"),
            _ = ticks.tick() => {}
        }
        for journal in journals {
            journal.heartbeat(LIVE).await.unwrap();
        }
    }
}

/// Pauses a process in the middle of a confirm, which the first live process then takes over. `resume` sends
/// the paused process's next heartbeat, and gets the generation of its promise.
pub(crate) async fn fence_during_confirm(
    world: &World,
    live: &[ReservingProcess],
    resume: impl AsyncFn(&dyn SharedJournal, Generation),
) {
    let paused = ReservingProcess::start(world, PAUSED).await;
    let wait = world.tag(LOCK_SOFAS);
    // Without the idle timeout only fencing can release the locks.
    let promised = paused
        .promise_operation(1, plan([&[], &[NO_IDLE_TIMEOUT, &wait, SELL], &[]]))
        .await;
    live[0].hold(2).await;

    let sofas = RowLock::take(world, LOCK_SOFAS).await;
    let is_blocked = format!("select count(*) = 1 from {}", sessions_running(&wait));
    let mut confirming = pin!(paused.manager.commit(transaction(1), Bytes::new()));
    tokio::select! {
        confirmed = &mut confirming => panic!("{confirmed:?}"),
        () = world.wait_until(&is_blocked) => {}
    }
    sofas.release().await;
    let journals: Vec<_> = live.iter().map(|process| &*process.journal).collect();
    with_heartbeats(&journals, commit(&live[0].manager, 1, Bytes::new())).await;
    // The live process has kept its open SQL transaction.
    live[0].promise_held(2).await;

    let resumed = confirming.await;
    assert!(
        matches!(resumed, Err(ResourceError::Unavailable { .. })),
        "{resumed:?}"
    );
    resume(&*paused.journal, promised.generation).await;
    commit(&paused.manager, 1, Bytes::new()).await;
    assert_eq!(world.lamps().await, (19, 1));
}
