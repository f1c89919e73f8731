//! A node, and participants that note what they hold and commit.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use unanimo_client::{Client, CommitError, Doom, InteractiveTransaction};
use unanimo_harness::{InProcessCluster, wait_until};
use unanimo_participant::{
    Bytes, Durable, JoinLayer, Participant, ParticipantOptions, Preparation, Reason, ResourceError,
    ResourceManager, TransactionId,
};

use crate::service::Service;

/// Longer than a test waits, so that no deadline releases work that an abort should have released.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(280);

pub(crate) struct World {
    pub(crate) cluster: InProcessCluster,
    pub(crate) client: Client,
    pub(crate) ledger: Arc<Ledger>,
    participants: AtomicU16,
}

/// The data of all participants.
#[derive(Default)]
pub(crate) struct Ledger {
    held: Mutex<BTreeMap<(String, TransactionId), Vec<String>>>,
    committed: Mutex<Vec<String>>,
    /// Votes wait while this is true.
    pub(crate) holds_votes: watch::Sender<bool>,
    pub(crate) votes_requested: AtomicU16,
}

impl World {
    pub(crate) fn new() -> Self {
        let cluster = InProcessCluster::start("test", 1, "limits.voting_timeout_ms = 60000");
        Self {
            client: Client::connect("test".parse().unwrap(), cluster.addresses()).unwrap(),
            cluster,
            ledger: Arc::default(),
            participants: AtomicU16::new(0),
        }
    }

    /// A client that shares nothing with the first, like that of another process.
    pub(crate) fn other_client(&self) -> Client {
        Client::connect("test".parse().unwrap(), self.cluster.addresses()).unwrap()
    }

    pub(crate) async fn participant(&self, name: &str) -> Service {
        let address = self
            .cluster
            .spare_address(self.participants.fetch_add(1, Ordering::Relaxed));
        let listener = TcpListener::bind(&address).await.unwrap();
        let (nodes, folder) = (self.cluster.addresses(), self.cluster.folder().join(name));
        let options = ParticipantOptions::new(
            "test".parse().unwrap(),
            name.parse().unwrap(),
            address,
            nodes,
            folder,
        );
        let (name, ledger) = (name.to_owned(), Arc::clone(&self.ledger));
        let participant = Participant::start(options, Store { name, ledger }).await.unwrap();
        let serving = participant.clone();
        tokio::spawn(async move { serving.serve(listener, pending()).await });
        wait_until("the registration", async || participant.statistics().registered).await;
        Service::start(JoinLayer::new(&participant)).await
    }

    pub(crate) async fn intermediary(&self) -> Service {
        Service::start(JoinLayer::without_participant("test".parse().unwrap())).await
    }

    /// A service whose port is reserved and closed.
    pub(crate) fn absent_service(&self) -> Service {
        let address = self
            .cluster
            .spare_address(self.participants.fetch_add(1, Ordering::Relaxed));
        let url = format!("http://{address}/");
        Service {
            http: url.clone(),
            grpc: url,
        }
    }

    pub(crate) async fn begin(&self) -> InteractiveTransaction {
        self.client.begin(TIMEOUT).await.unwrap()
    }

    /// Waits until nothing is held, and takes the operations that have committed, as `participant operation`.
    pub(crate) async fn take_committed(&self) -> Vec<String> {
        wait_until("all work is released", async || {
            self.ledger.held.lock().unwrap().is_empty()
        })
        .await;
        let mut committed = std::mem::take(&mut *self.ledger.committed.lock().unwrap());
        committed.sort();
        committed
    }

    /// Checks that the client refuses to commit, and that its abort reaches all participants.
    pub(crate) async fn doom_of(&self, transaction: InteractiveTransaction) -> Doom {
        let committed = transaction.commit(TIMEOUT).await;
        let Err(CommitError::Doomed { doom, .. }) = committed else {
            panic!("not doomed: {committed:?}");
        };
        assert_eq!(self.take_committed().await, [""; 0]);
        doom
    }
}

/// Takes any operation but `overdraw`. Only one transaction can hold `lock`, or `last seat`.
struct Store {
    name: String,
    ledger: Arc<Ledger>,
}

impl ResourceManager for Store {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let operation = String::from_utf8(operation.into()).unwrap();
        let mut held = self.ledger.held.lock().unwrap();
        let is_taken = held
            .iter()
            .any(|((name, _), held)| *name == self.name && held.contains(&operation));
        Ok(match operation.as_str() {
            "overdraw" => Reason::refuse(["insufficient funds", "5; 7"]).into(),
            "lock" if is_taken => Reason::busy("the row is locked").into(),
            "last seat" if is_taken => Reason::refuse("sold out").into(),
            _ => {
                held.entry((self.name.clone(), transaction))
                    .or_default()
                    .push(operation);
                Preparation::Yes { redo: Bytes::new() }
            }
        })
    }

    async fn extend(
        &self,
        transaction: TransactionId,
        _: Bytes,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.prepare(transaction, operation).await
    }

    async fn vote(&self, _: TransactionId, redo: Bytes) -> Result<Preparation, ResourceError> {
        let mut holds_votes = self.ledger.holds_votes.subscribe();
        self.ledger.votes_requested.fetch_add(1, Ordering::Relaxed);
        holds_votes.wait_for(|holds| !holds).await.unwrap();
        Ok(Preparation::Yes { redo })
    }

    async fn commit(&self, transaction: TransactionId, _: Bytes) -> Result<Durable, ResourceError> {
        let mut held = self.ledger.held.lock().unwrap();
        let operations = held.remove(&(self.name.clone(), transaction)).unwrap_or_default();
        let named = operations
            .iter()
            .map(|operation| format!("{} {operation}", self.name));
        self.ledger.committed.lock().unwrap().extend(named);
        Ok(Durable::Already)
    }

    async fn abort(&self, transaction: TransactionId, _: Option<Bytes>) -> Result<(), ResourceError> {
        self.ledger
            .held
            .lock()
            .unwrap()
            .remove(&(self.name.clone(), transaction));
        Ok(())
    }

    async fn restore(&self, _: TransactionId, _: Bytes) -> Result<(), ResourceError> {
        unreachable!("no participant restarts")
    }
}
