//! A participant whose processes share a journal, which is in memory here.

mod decisions;
mod heartbeats;
mod lookups;
mod registration;
mod relays;
mod repeated_work;
mod restored_cluster;
mod rolling_restart;
mod startup;
mod votes;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, Position, RequestHash};
use unanimo_harness::wait_until;
use unanimo_participant::shared_journal::{JournalFuture, Lookup, Promise, SharedJournal, SharedState};
use unanimo_participant::{
    Bytes, Durable, Participant, ParticipantOptions, Preparation, ResourceError, ResourceManager, Settlement,
    TransactionId,
};

use crate::support::{FakeCoordinator, Peer};

/// A journal that another process of the participant may change.
#[derive(Clone)]
struct Journal {
    state: Arc<Mutex<SharedState>>,
    promises: Arc<Mutex<BTreeMap<TransactionId, Lookup>>>,
    /// Number of heartbeats.
    heartbeats: Arc<AtomicU64>,
    /// Locked while the disk stalls.
    disk: Arc<tokio::sync::Mutex<()>>,
    /// The generation in which each call of `commit` ran.
    commits: Arc<Mutex<Vec<Generation>>>,
    /// Number of lookups.
    lookups: Arc<AtomicU64>,
    /// Delays the answer of the next lookup until the sender is dropped.
    lookup_gate: Arc<Mutex<Option<oneshot::Receiver<()>>>>,
    /// Like `lookup_gate`, for the next sync.
    sync_gate: Arc<Mutex<Option<oneshot::Receiver<()>>>>,
    /// Like `lookup_gate`, for the next heartbeat.
    heartbeat_gate: Arc<Mutex<Option<oneshot::Receiver<()>>>>,
    /// A transaction whose lookups fail.
    unreadable: Option<TransactionId>,
    /// The answer of `open_promises`.
    open: Vec<TransactionId>,
    /// Locked to stall the operations of this process.
    operating: Arc<tokio::sync::Mutex<()>>,
    /// Locked to stall its aborts.
    aborting: Arc<tokio::sync::Mutex<()>>,
    /// Locked to stall its commits.
    committing: Arc<tokio::sync::Mutex<()>>,
    /// Whether `settle` fails.
    is_read_only: Arc<AtomicBool>,
    /// Whether `abort` reports a lost promise while the transaction has a record.
    loses_aborts: bool,
    /// Whether a process has left.
    has_left: Arc<AtomicBool>,
    /// The reason with which `promise` refuses, if any.
    refusal: Option<String>,
    /// Whether another process writes a record before each heartbeat.
    is_busy: Arc<AtomicBool>,
    /// The call that fails because the storage is broken.
    broken: Option<&'static str>,
}

impl Journal {
    fn new() -> Self {
        let state = SharedState {
            witness: Witness {
                generation: Generation(1),
                position: Position(1),
            },
            is_confirmed: false,
            identity: None,
            closed: None,
            addresses: Vec::new(),
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            promises: Arc::default(),
            heartbeats: Arc::default(),
            disk: Arc::default(),
            commits: Arc::default(),
            lookups: Arc::default(),
            lookup_gate: Arc::default(),
            sync_gate: Arc::default(),
            heartbeat_gate: Arc::default(),
            unreadable: None,
            open: Vec::new(),
            operating: Arc::default(),
            aborting: Arc::default(),
            committing: Arc::default(),
            is_read_only: Arc::default(),
            loses_aborts: false,
            has_left: Arc::default(),
            refusal: None,
            is_busy: Arc::default(),
            broken: None,
        }
    }

    /// A journal that other processes already use.
    fn under_load() -> Self {
        let journal = Self::new();
        journal.state.lock().unwrap().is_confirmed = true;
        journal.is_busy.store(true, Ordering::Relaxed);
        journal
    }

    fn check(&self, call: &'static str) -> Result<(), ResourceError> {
        match self.broken == Some(call) {
            true => Err(ResourceError::failed(call)),
            false => Ok(()),
        }
    }

    fn answer<T: Send + 'static>(&self, answer: impl FnOnce(&mut SharedState) -> T) -> JournalFuture<'_, T> {
        let answer = answer(&mut self.state.lock().unwrap());
        Box::pin(async move { Ok(answer) })
    }
}

/// Delays an answer until the gate's sender is dropped.
async fn pass<T>(gate: Option<oneshot::Receiver<()>>, answer: impl Future<Output = T>) -> T {
    if let Some(gate) = gate {
        let _ = gate.await;
    }
    answer.await
}

impl SharedJournal for Journal {
    fn heartbeat<'a>(&'a self, address: &'a str) -> JournalFuture<'a, SharedState> {
        let state = self.answer(|state| {
            self.heartbeats.fetch_add(1, Ordering::Relaxed);
            state.witness.position.0 += u64::from(self.is_busy.load(Ordering::Relaxed));
            if !state.addresses.iter().any(|known| known == address) {
                state.addresses.push(address.to_owned());
            }
            state.clone()
        });
        Box::pin(pass(self.heartbeat_gate.lock().unwrap().take(), state))
    }

    fn confirm(&self, generation: Generation, identity: Option<ClusterIdentity>) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let _written = self.disk.lock().await;
            let mut state = self.state.lock().unwrap();
            if state.witness.generation == generation {
                (state.is_confirmed, state.identity) = (true, identity);
            }
            Ok(())
        })
    }

    fn leave(&self) -> JournalFuture<'_, ()> {
        self.answer(|_| self.has_left.store(true, Ordering::Relaxed))
    }

    fn promise(
        &self,
        transaction: TransactionId,
        _: RequestHash,
        record: Bytes,
    ) -> JournalFuture<'_, Promise> {
        self.answer(|state| {
            if let Some(reason) = self.refusal.clone() {
                return Promise::No {
                    reason: reason.into(),
                };
            }
            match self.promises.lock().unwrap().get(&transaction) {
                Some(Lookup::Promised { .. } | Lookup::Committed { .. }) => return Promise::Elsewhere,
                Some(Lookup::Closed { .. }) => {
                    return Promise::No {
                        reason: unanimo_core::Reason::closed(),
                    };
                }
                _ => {}
            }
            let witness = state.witness;
            let promised = Lookup::Promised { witness, record };
            self.promises.lock().unwrap().insert(transaction, promised);
            Promise::Yes(witness)
        })
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        if self.unreadable == Some(transaction) {
            return Box::pin(async { Err(ResourceError::unavailable("lock timeout")) });
        }
        let found = self.promises.lock().unwrap().get(&transaction).cloned();
        let gate = self.lookup_gate.lock().unwrap().take();
        Box::pin(pass(gate, async { Ok(found.unwrap_or(Lookup::Nothing)) }))
    }

    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>> {
        Box::pin(async { self.check("open_promises").map(|()| self.open.clone()) })
    }

    fn settle(&self, transaction: TransactionId, request: RequestHash) -> JournalFuture<'_, ()> {
        if self.is_read_only.load(Ordering::Relaxed) {
            return Box::pin(async { Err(ResourceError::unavailable("read-only")) });
        }
        let committed = Lookup::Committed { request };
        self.promises.lock().unwrap().insert(transaction, committed);
        self.answer(|_| ())
    }

    fn sync(&self) -> JournalFuture<'_, Witness> {
        Box::pin(async move {
            self.check("sync")?;
            drop(self.disk.lock().await);
            let synced = self.answer(|state| {
                state.witness.position.0 += 1;
                state.witness
            });
            let gate = self.sync_gate.lock().unwrap().take();
            pass(gate, synced).await
        })
    }

    fn close_below(&self, _: TransactionId) -> JournalFuture<'_, ()> {
        self.answer(|_| ())
    }
}

impl ResourceManager for Journal {
    /// Answers ReadOnly to `read`, No to `no`, and Yes to any other operation; `no redo` gets an empty redo.
    /// Before it checks for the promise of another process, it answers a transient No to `busy` and Yes to
    /// `unchecked`, and panics on `panic`.
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let _operated = self.operating.lock().await;
        assert_ne!(operation, "panic", "duplicate key");
        if operation == "busy" {
            let reason = "busy: no connection".to_owned();
            return Ok(Preparation::No { reason });
        }
        match self.promises.lock().unwrap().get(&transaction) {
            None | Some(Lookup::Unprepared { .. }) => {}
            Some(_) if operation == "unchecked" => {}
            Some(_) => return Err(ResourceError::elsewhere()),
        }
        Ok(match &operation[..] {
            b"read" => Preparation::ReadOnly,
            b"no redo" => Preparation::Yes { redo: Bytes::new() },
            b"no" => Preparation::No {
                reason: "refused".to_owned(),
            },
            _ => Preparation::Yes {
                redo: "unpromised".into(),
            },
        })
    }

    async fn commit(&self, transaction: TransactionId, _: Bytes) -> Result<Durable, ResourceError> {
        drop(self.committing.lock().await);
        let generation = self.state.lock().unwrap().witness.generation;
        self.commits.lock().unwrap().push(generation);
        match self.promises.lock().unwrap().get(&transaction) {
            Some(Lookup::Closed { .. }) => Err(ResourceError::promise_lost("no mark")),
            Some(Lookup::Unprepared { .. }) => Err(ResourceError::promise_lost("rolled back by hand")),
            _ => Ok(Durable::Already),
        }
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        drop(self.aborting.lock().await);
        let mut promises = self.promises.lock().unwrap();
        if self.loses_aborts && promises.contains_key(&transaction) {
            return Err(ResourceError::promise_lost("changed by hand"));
        }
        if redo.is_some_and(|redo| redo.is_empty()) {
            promises.remove(&transaction);
        }
        Ok(())
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        if settlement == Settlement::Abort {
            self.promises.lock().unwrap().remove(&transaction);
        }
        Ok(())
    }

    async fn restore(&self, _: TransactionId, _: Bytes) -> Result<(), ResourceError> {
        Ok(())
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        Some(Arc::new(self.clone()))
    }
}

fn options(coordinator: &FakeCoordinator) -> ParticipantOptions {
    let (cluster, name) = ("test".parse().unwrap(), "stock".parse().unwrap());
    let nodes = [coordinator.address.clone()];
    ParticipantOptions::without_folder(cluster, name, "127.0.0.1:9", nodes)
}

/// Starts a process whose periodic re-registration is too rare to run during a test.
async fn start(coordinator: &FakeCoordinator, journal: Journal) -> (Participant, Peer) {
    start_with(options(coordinator), journal).await
}

async fn start_with(mut options: ParticipantOptions, journal: Journal) -> (Participant, Peer) {
    options.retry_pause_max = Duration::from_secs(3600);
    options.inquiry_after = Duration::from_secs(3600);
    options.acknowledge_within = Duration::from_secs(60);
    let participant = Participant::start(options, journal).await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    let peer = Peer::new(&participant);
    (participant, peer)
}

/// Starts a server for `holder`, and makes the journal's lookups name its address as the holder of the
/// transaction.
async fn serve_holder(holder: &Participant, journal: &Journal, held: TransactionId) {
    let by = Some(serve(holder).await);
    journal.promises.lock().unwrap().insert(held, Lookup::Held { by });
}

/// Serves a participant at a new address, and returns the address.
async fn serve(participant: &Participant) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serving = participant.clone();
    tokio::spawn(async move { serving.serve(listener, std::future::pending()).await });
    address
}

/// Makes the next heartbeat hang until the returned sender is dropped.
async fn stall_heartbeat(journal: &Journal) -> oneshot::Sender<()> {
    let (stalled, gate) = oneshot::channel();
    *journal.heartbeat_gate.lock().unwrap() = Some(gate);
    wait_until("a heartbeat", async || {
        journal.heartbeat_gate.lock().unwrap().is_none()
    })
    .await;
    stalled
}

/// Waits until gRPC health reports this status for the participant's service.
async fn until_health(participant: &Participant, status: ServingStatus) {
    let mut health = HealthClient::new(participant.health_service());
    let service = "unanimo.v1.Participant".to_owned();
    let mut watched = health.watch(HealthCheckRequest { service }).await.unwrap();
    while watched.get_mut().message().await.unwrap().unwrap().status() != status {}
}
