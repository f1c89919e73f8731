//! A participant with a data folder that agrees to everything.

use std::path::Path;
use std::time::Duration;

use unanimo::client::Decision;
use unanimo::participant::{Bytes, Durable, Preparation, ResourceError, ResourceManager};
use unanimo::{Cluster, Operation, ParticipantOptions, TransactionId};

/// Outlasts a stalled disk.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The operation at which the storage of a [`Counter`] fails.
pub(crate) const BREAK: &str = "break";

pub(crate) struct Counter;

impl ResourceManager for Counter {
    async fn prepare(&self, _: TransactionId, operation: Bytes) -> Result<Preparation, ResourceError> {
        if operation == BREAK {
            let source = "the disk is gone".into();
            return Err(ResourceError::Failed { source });
        }
        Ok(Preparation::Yes { redo: operation })
    }

    async fn commit(&self, _: TransactionId, _: Bytes) -> Result<Durable, ResourceError> {
        Ok(Durable::Already)
    }

    async fn abort(&self, _: TransactionId, _: Option<Bytes>) -> Result<(), ResourceError> {
        Ok(())
    }

    async fn restore(&self, _: TransactionId, _: Bytes) -> Result<(), ResourceError> {
        Ok(())
    }
}

/// The options of the participant `counter`, on any free port.
pub(crate) fn options(cluster: &Cluster, folder: &Path) -> ParticipantOptions {
    let mut options = cluster.participant("counter", "127.0.0.1:0").unwrap();
    options.segment_bytes = 1024 * 1024;
    options.ready_within = TIMEOUT;
    options.with_folder(folder.join("counter"))
}

/// A single attempt, so that no retry hides a participant that is not ready.
pub(crate) async fn submit(cluster: &Cluster, operation: &str) -> Decision {
    let client = cluster.client_with(|options| options.voting_timeout = Some(TIMEOUT));
    let client = client.unwrap();
    let branches = vec![("counter".parse().unwrap(), Operation::new(operation.to_owned()))];
    let submitted = client.submit(client.new_transaction(), branches, TIMEOUT);
    submitted.await.unwrap()
}
