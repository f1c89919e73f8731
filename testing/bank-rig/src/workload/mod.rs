//! The application of a run: it [generates](generate) transfers, submits them as a [`load`], and shows its
//! [`progress`].

pub mod generate;
pub mod load;
pub mod progress;

use std::sync::Arc;

use tokio::sync::{RwLock, RwLockReadGuard};
use unanimo_client::Client;

/// The client of the application, for all its transactions. Clones share it.
///
/// A drill can restart the application during a run, for example with a certificate or with other nodes.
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
    pub async fn restart_with(&self, client: Client) {
        *self.client.write().await = client;
    }
}
