//! Runs one transaction at two participants, and fails unless both have committed it.
//!
//! `.ci/installed` builds this file outside of the checkout, against the crates as users get them. Its
//! arguments are the address of a node of the cluster `demo`, and a folder for the participants' journals.

use std::error::Error;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::net::TcpListener;
use unanimo_client::{Client, Decision, Operation};
use unanimo_participant::{
    Bytes, Durable, Participant, ParticipantOptions, Preparation, ResourceError, ResourceManager,
    TransactionId,
};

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
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [node, folder] = &arguments[..] else {
        return Err("usage: installed NODE FOLDER".into());
    };
    let commits = Counter::default();
    let mut branches = Vec::new();
    for name in ["north", "south"] {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, data) = (listener.local_addr()?.to_string(), Path::new(folder).join(name));
        let options = ParticipantOptions::new("demo".parse()?, name.parse()?, address, [node], data);
        let participant = Participant::start(options, commits.clone()).await?;
        tokio::spawn(async move { participant.serve(listener, pending()).await });
        branches.push((name.parse()?, Operation::new("count")));
    }

    // The transaction aborts until both participants have registered.
    let client = Client::connect("demo".parse()?, [node])?;
    for _ in 0..100 {
        let transaction = client.new_transaction();
        match client
            .submit(transaction, branches.clone(), Duration::from_secs(60))
            .await
        {
            Ok(Decision::Commit) if commits.0.load(Ordering::SeqCst) == 2 => {
                println!("committed at both participants");
                return Ok(());
            }
            Ok(Decision::Commit) => return Err("committed, but not at both participants".into()),
            Ok(Decision::Abort(reason)) => eprintln!("aborted: {reason}"),
            Err(error) if error.is_definite() => eprintln!("refused: {error}"),
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    Err("no transaction committed".into())
}
