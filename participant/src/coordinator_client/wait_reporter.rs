//! Tells the leader for whose locks the slow operations of this process wait, and interrupts the victims of
//! [deadlocks](unanimo_core::deadlock). If a report fails, the lock timeout ends the deadlock.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;
use unanimo_client::Client;
use unanimo_core::deadlock::{LockWait, REPORT_INTERVAL};
use unanimo_core::{ParticipantId, TransactionId};

use crate::LockHolder;
use crate::branch::Dependencies;
use crate::lifecycle::Lifecycle;
use crate::resource_manager::{LockWaits, ResourceCalls};

const CALL_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct WaitReporter {
    client: Client,
    participant: ParticipantId,
    process: u64,
    waits: Arc<LockWaits>,
    calls: Arc<ResourceCalls>,
    lifecycle: Arc<Lifecycle>,
}

impl WaitReporter {
    pub(crate) fn new(client: &Client, dependencies: &Dependencies) -> Self {
        Self {
            client: client.clone(),
            participant: dependencies.options.name.clone(),
            process: dependencies.generation.0,
            waits: Arc::clone(&dependencies.lock_waits),
            calls: Arc::clone(&dependencies.calls),
            lifecycle: Arc::clone(&dependencies.lifecycle),
        }
    }

    /// Runs until the participant stops.
    pub(crate) async fn run(self) {
        let reporting = async {
            loop {
                self.waits.added().await;
                self.report_while_slow().await;
            }
        };
        // Both are cancel-safe.
        tokio::select! {
            _ = self.lifecycle.stopped() => {}
            () = reporting => {}
        }
    }

    async fn report_while_slow(&self) {
        let mut has_reported = false;
        loop {
            let slow = self.waits.list();
            let waits = join_all(slow.iter().map(|waiter| self.find_wait(*waiter))).await;
            let waits: Vec<_> = waits.into_iter().flatten().collect();
            // An empty report withdraws the previous one.
            if std::mem::replace(&mut has_reported, !waits.is_empty()) || !waits.is_empty() {
                self.report(&waits).await;
            }
            if slow.is_empty() {
                return;
            }
            sleep(REPORT_INTERVAL).await;
        }
    }

    /// None if the operation waits for no transaction.
    async fn find_wait(&self, waiter: TransactionId) -> Option<LockWait> {
        let holders = self.calls.lock_holders(waiter).await.into_iter();
        let holders = holders.filter_map(|holder| match holder {
            LockHolder::Transaction(holder) => Some(holder.into()),
            LockHolder::Elsewhere { tag, .. } => Some(tag),
            LockHolder::Other(_) => None,
        });
        let holders: Vec<_> = holders.collect();
        (!holders.is_empty()).then_some(LockWait { waiter, holders })
    }

    async fn report(&self, waits: &[LockWait]) {
        let participant = &self.participant;
        let victims = self
            .client
            .report_waits((participant, self.process), waits, CALL_TIMEOUT)
            .await;
        let victims = victims
            .inspect_err(|error| tracing::debug!(%participant, %error, "report of lock waits failed"))
            .unwrap_or_default();
        for wait in waits.iter().filter(|wait| victims.contains(&wait.waiter)) {
            if self.waits.interrupt(wait.waiter, wait.reason()) {
                tracing::debug!(transaction = %wait.waiter, %participant, "deadlock; the operation gives up");
            }
        }
    }
}
