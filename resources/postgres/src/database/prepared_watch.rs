//! Avoids a priority inversion in the pool for operations, if several processes share a journal.
//!
//! After a failover the coordinator may repeat a Prepare that another process has promised. The duplicate
//! would queue for a connection behind operations that wait for the locks of that same promise. So queued
//! operations poll the server's prepared transactions, with one query for all of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use unanimo_participant::TransactionId;

use crate::server::Server;

/// The wait before an operation's first query, and the minimum interval between two queries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct PreparedWatch {
    prepared: watch::Sender<BTreeSet<TransactionId>>,
    /// Locked during a query and the interval after it.
    polling: Arc<Mutex<()>>,
}

impl PreparedWatch {
    /// Resolves when the server lists the transaction as prepared. Cancel-safe.
    pub(super) async fn until_prepared(&self, server: &Arc<Server>, transaction: TransactionId) {
        sleep(POLL_INTERVAL).await;
        let mut prepared = self.prepared.subscribe();
        loop {
            self.poll(server);
            let has_changed = timeout(POLL_INTERVAL, prepared.changed()).await.is_ok();
            if has_changed && prepared.borrow().contains(&transaction) {
                return;
            }
        }
    }

    /// Starts a query if one is due. It runs in a task, because a cancelled query would close its connection.
    fn poll(&self, server: &Arc<Server>) {
        let Ok(polling) = Arc::clone(&self.polling).try_lock_owned() else {
            return;
        };
        let (server, prepared) = (Arc::clone(server), self.prepared.clone());
        tokio::spawn(async move {
            // After an error the operations stay queued, and the next query follows.
            if let Ok(listed) = server.prepared().await {
                prepared.send_replace(listed.iter().map(|one| one.transaction).collect());
            }
            sleep(POLL_INTERVAL).await;
            drop(polling);
        });
    }
}
