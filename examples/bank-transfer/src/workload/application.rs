//! Restarts of the application during a run: open transactions finish first, and later ones use another
//! client.

use std::sync::Arc;

use tokio::sync::{RwLock, RwLockReadGuard};
use unanimo_client::Client;

/// The client of the application, for all its transactions. Clones share it.
#[derive(Clone)]
pub struct Application {
    client: Arc<RwLock<Client>>,
}

impl Application {
    /// An application with this client.
    pub fn new(client: Client) -> Self {
        let client = Arc::new(RwLock::new(client));
        Self { client }
    }

    /// Borrows the client for one transaction. A restart waits until the guard is dropped.
    pub(crate) async fn client(&self) -> RwLockReadGuard<'_, Client> {
        self.client.read().await
    }

    /// Restarts the application with another client: transactions in flight finish first, and new ones wait.
    pub(crate) async fn restart_with(&self, client: Client) {
        *self.client.write().await = client;
    }
}
