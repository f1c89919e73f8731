//! Runs one transaction at two participants, and fails unless both have committed it.
//!
//! `.ci/installed` builds this file outside of the checkout, against the crates as users get them. Its
//! arguments are the address of `unanimo dev`, and a folder for the participants' journals.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use unanimo::participant::{Bytes, Durable, Preparation, ResourceError, ResourceManager};
use unanimo::{BoxError, Cluster, Outcome, Participant, TransactionId};

/// Agrees to every operation, and counts the commits.
#[derive(Clone, Default)]
struct Counter(Arc<AtomicU32>);

impl ResourceManager for Counter {
    async fn prepare(&self, _: TransactionId, operation: Bytes) -> Result<Preparation, ResourceError> {
        Ok(Preparation::Yes { redo: operation })
    }

    async fn commit(&self, _: TransactionId, _: Bytes) -> Result<Durable, ResourceError> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Ok(Durable::Already)
    }

    async fn abort(&self, _: TransactionId, _: Option<Bytes>) -> Result<(), ResourceError> {
        Ok(())
    }

    async fn restore(&self, _: TransactionId, _: Bytes) -> Result<(), ResourceError> {
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [node, folder] = &arguments[..] else {
        return Err("usage: installed NODE FOLDER".into());
    };
    let cluster = Cluster::new("dev", [node])?;
    let commits = Counter::default();
    let (mut transaction, mut servers) = (cluster.client()?.transaction("first"), Vec::new());
    for name in ["north", "south"] {
        let options = cluster
            .participant(name, "127.0.0.1:0")?
            .with_folder(Path::new(folder).join(name));
        servers.push(Participant::spawn(options, commits.clone()).await?);
        transaction = transaction.call(name, "count", ());
    }
    let outcome = transaction.run().await?;
    for server in servers {
        server.shutdown().await?;
    }
    match outcome {
        Outcome::Committed(_) if commits.0.load(Ordering::SeqCst) == 2 => {
            println!("committed at both participants");
            Ok(())
        }
        other => Err(format!("not committed at both participants: {other:?}").into()),
    }
}
