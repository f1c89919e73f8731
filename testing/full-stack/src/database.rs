//! A simulated database server, which keeps the accounts and the shared journal of a participant without a
//! data folder.
//!
//! It behaves like PostgreSQL under the adapter. Work belongs to the connection of one process, and locks its
//! transaction id. A promise is durable, and belongs to no process. A commit is visible at once, but durable
//! only with the next forced write, so a restart turns it back into a promise. Each restart begins a
//! generation, which serves nothing until the cluster has confirmed it.
//!
//! The server is no host of the network: a process that is cut off from the coordinators and its peers still
//! reaches it.

mod log;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::participant::{JournalReading, JournalVerdict, PromiseRecord, Watermark};
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, Position, RequestHash};
use unanimo_participant::shared_journal::{Lookup, SharedState, UNREGISTERED};
use unanimo_participant::{Bytes, ResourceError, TransactionId};
use unanimo_table::Table as _;

use self::log::EvidenceLog;
pub(crate) use self::session::Session;
use crate::cluster::bank::{AccountStore, Changes};
use crate::environment::disk::WatchedDisk;
use crate::notes::Notes;

/// Time without a heartbeat after which the other processes end the connections of a process.
const FENCE_AFTER: Duration = Duration::from_secs(3);

/// A database server. A clone is another handle.
#[derive(Clone)]
pub(crate) struct Database {
    /// The name of its participant.
    pub(crate) participant: Arc<str>,
    server: Arc<Mutex<Server>>,
}

/// One run of a process: its host, and the number of the run.
type Process = (Arc<str>, u64);

struct Server {
    name: Arc<str>,
    notes: Notes,
    /// The balances, as of the durable commits.
    store: AccountStore,
    log: EvidenceLog,
    down_until: Duration,
    /// The generation, and the position at which it began.
    start: Witness,
    position: Position,
    is_confirmed: bool,
    identity: Option<ClusterIdentity>,
    closed: Option<TransactionId>,
    /// The time of each process's last heartbeat.
    heartbeats: BTreeMap<Process, Duration>,
    /// Unpromised work, which has no changes if the transaction is only locked.
    work: BTreeMap<TransactionId, (Process, Changes)>,
    promises: BTreeMap<TransactionId, StoredPromise>,
    /// Commits that are not durable yet.
    unsynced: Vec<(TransactionId, StoredPromise)>,
    marks: BTreeMap<TransactionId, RequestHash>,
}

struct StoredPromise {
    by: Process,
    at: Duration,
    position: Position,
    request: RequestHash,
    record: Bytes,
    changes: Changes,
}

impl Database {
    pub(crate) fn new(participant: &str, store: AccountStore, notes: &Notes) -> Self {
        let participant: Arc<str> = participant.into();
        let server = Server {
            name: Arc::clone(&participant),
            notes: notes.clone(),
            store,
            log: EvidenceLog::new(&participant, notes),
            down_until: Duration::ZERO,
            start: Witness::default(),
            position: Position(1),
            is_confirmed: false,
            identity: None,
            closed: None,
            heartbeats: BTreeMap::new(),
            work: BTreeMap::new(),
            promises: BTreeMap::new(),
            unsynced: Vec::new(),
            marks: BTreeMap::new(),
        };
        let server = Arc::new(Mutex::new(server));
        let database = Self { participant, server };
        database.lock().begin_generation();
        database
    }

    /// The disk with the records of all promises and their ends, in the format of a data folder.
    pub(crate) fn log(&self) -> WatchedDisk {
        self.lock().log.disk()
    }

    /// Transactions with work, a promise, or a commit that is not durable.
    pub(crate) fn holds(&self) -> Vec<TransactionId> {
        let server = self.lock();
        let unsynced = server.unsynced.iter().map(|(transaction, _)| transaction);
        let open = server.work.keys().chain(server.promises.keys());
        open.chain(unsynced).copied().collect()
    }

    /// Cuts the server's power for this long.
    pub(crate) fn restart(&self, duration: Duration) {
        let mut server = self.lock();
        server.notes.count("database_restarted");
        server.down_until = server.down_until.max(server.notes.now() + duration);
        for (transaction, promise) in std::mem::take(&mut server.unsynced) {
            server.notes.count("unsynced_commit_lost");
            server.marks.remove(&transaction);
            server.promises.insert(transaction, promise);
        }
        server.disconnect(|_| true);
        server.begin_generation();
    }

    /// Closes the connections of a killed process. After a power loss they stay open until another process
    /// fences them.
    pub(crate) fn disconnect(&self, host: &str) {
        self.lock().disconnect(|process| *process.0 == *host);
    }

    fn lock(&self) -> MutexGuard<'_, Server> {
        self.server.lock()
    }
}

impl Server {
    fn begin_generation(&mut self) {
        self.start = Witness {
            generation: Generation::of_start(self.start.generation.starts() + 1, 0),
            position: self.position,
        };
        self.is_confirmed = false;
        self.log.start(self.start.generation);
    }

    fn check_running(&self) -> Result<(), ResourceError> {
        match self.notes.now() >= self.down_until {
            true => Ok(()),
            false => Err(ResourceError::unavailable("connection refused")),
        }
    }

    fn check_serving(&self) -> Result<(), ResourceError> {
        self.check_running()?;
        match self.is_confirmed {
            true => Ok(()),
            false => Err(ResourceError::unavailable(UNREGISTERED)),
        }
    }

    fn disconnect(&mut self, is_gone: impl Fn(&Process) -> bool) {
        self.heartbeats.retain(|process, _| !is_gone(process));
        self.work.retain(|_, (process, _)| !is_gone(process));
    }

    fn heartbeat(&mut self, process: &Process) -> SharedState {
        let now = self.notes.now();
        self.heartbeats.insert(process.clone(), now);
        let mut silent = self.heartbeats.clone();
        silent.retain(|_, at| *at + FENCE_AFTER < now);
        self.disconnect(|other| silent.contains_key(other));
        SharedState {
            witness: match self.is_confirmed {
                true => self.witness(self.position),
                false => self.start,
            },
            is_confirmed: self.is_confirmed,
            identity: self.identity,
            closed: self.closed,
            addresses: self.heartbeats.keys().map(address_of).collect(),
        }
    }

    fn witness(&self, position: Position) -> Witness {
        Witness {
            position,
            ..self.start
        }
    }

    fn find(&self, reader: &Process, transaction: TransactionId) -> Lookup {
        let holder = self.work.get(&transaction).map(|(process, _)| process);
        let reading = JournalReading {
            record: self
                .promises
                .get(&transaction)
                .map_or(PromiseRecord::Absent, PromiseRecord::Prepared),
            committed: self.marks.get(&transaction).copied(),
            watermark: Watermark::new(self.closed),
            is_locked: holder.is_some(),
        };
        match reading.verdict(transaction) {
            JournalVerdict::Promised(promise) => Lookup::Promised {
                witness: self.witness(promise.position),
                record: promise.record.clone(),
            },
            JournalVerdict::Committed { request } => Lookup::Committed { request },
            JournalVerdict::Closed { below } => Lookup::Closed { below },
            JournalVerdict::Held => Lookup::Held {
                by: holder.filter(|holder| *holder != reader).map(address_of),
            },
            JournalVerdict::Unprepared(_) | JournalVerdict::Nothing => Lookup::Nothing,
        }
    }

    /// Whether the balances suffice for these changes in addition to all holds.
    fn covers(&self, changes: &Changes) -> Result<bool, ResourceError> {
        let balances = self.store.balances().map_err(ResourceError::failed)?;
        Ok(changes.0.iter().all(|(account, by)| {
            let of = |changes: &Changes| changes.0.get(account).copied().unwrap_or_default();
            let committed: i64 = self.unsynced.iter().map(|(_, commit)| of(&commit.changes)).sum();
            let promised = self.promises.values().map(|promise| &promise.changes);
            let held = promised.chain(self.work.values().map(|(_, changes)| changes));
            let debits: i64 = held.map(|changes| of(changes).min(0)).sum();
            let free = balances.get(account).map(|balance| balance + committed + debits);
            free.is_some_and(|free| *by >= 0 || free + by >= 0)
        }))
    }

    /// A forced write, which makes all earlier commits durable. Returns its position.
    fn force(&mut self) -> Result<Position, ResourceError> {
        for (transaction, commit) in std::mem::take(&mut self.unsynced) {
            let overdrawn = self.store.apply(transaction, &commit.changes);
            for (account, balance) in overdrawn.map_err(ResourceError::failed)? {
                let what = format!(
                    "{} has {balance} in account {account} after {transaction}",
                    self.name
                );
                self.notes.record_violation("overdrawn", what);
            }
            self.log.commit(transaction, commit.request);
        }
        self.store.table.checkpoint().map_err(ResourceError::failed)?;
        self.position.0 += 1;
        Ok(self.position)
    }
}

fn address_of(process: &Process) -> String {
    crate::environment::network::address(&process.0)
}
