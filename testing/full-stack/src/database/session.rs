//! The connections of one process to the [`Database`]: a bank, and the journal that it shares with the other
//! processes.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, Reason, RequestHash};
use unanimo_participant::shared_journal::{JournalFuture, Lookup, Promise, SharedJournal, SharedState};
use unanimo_participant::{Bytes, Durable, Preparation, ResourceError, ResourceManager, TransactionId};

use super::{Database, Process, Server, StoredPromise};
use crate::cluster::bank::{Changes, accident};
use crate::decision_observer::DecisionObserver;
use crate::draw::SeededRng;

/// Age at which the other processes take over a promise.
const ADOPT_AFTER: Duration = Duration::from_secs(2);

/// Share of the promises and commits whose reply is lost, in percent.
const LOST_REPLIES: u64 = 3;

/// A clone is another handle.
#[derive(Clone)]
pub(crate) struct Session {
    database: Database,
    process: Process,
    decided: DecisionObserver,
    rng: Arc<Mutex<SeededRng>>,
    /// Maximum delay of a request, and of its reply.
    latency: Duration,
}

impl Session {
    pub(crate) fn new(
        database: Database,
        process: Process,
        decided: DecisionObserver,
        rng: SeededRng,
        latency: Duration,
    ) -> Self {
        Self {
            database,
            process,
            decided,
            rng: Arc::new(Mutex::new(rng)),
            latency,
        }
    }

    fn draw(&self, most: u64) -> u64 {
        let mut rng = self.rng.lock();
        rng.between(0, most)
    }

    async fn travel(&self) {
        let delay = self.draw(self.latency.as_micros() as u64);
        tokio::time::sleep(Duration::from_micros(delay)).await;
    }

    /// Runs a statement at the server. The process may die before the request arrives, or before the reply
    /// does.
    fn exchange<'a, T: Send + 'a>(
        &'a self,
        statement: impl FnOnce(&mut Server) -> Result<T, ResourceError> + Send + 'a,
    ) -> JournalFuture<'a, T> {
        Box::pin(async move {
            self.travel().await;
            let result = {
                let mut server = self.database.lock();
                server.check_running().and_then(|()| statement(&mut server))
            };
            self.travel().await;
            result
        })
    }

    /// As [`exchange`](Self::exchange), for a statement that needs a confirmed generation.
    fn query<'a, T: Send + 'a>(
        &'a self,
        statement: impl FnOnce(&mut Server) -> Result<T, ResourceError> + Send + 'a,
    ) -> JournalFuture<'a, T> {
        self.exchange(|server| {
            server.check_serving()?;
            // A process that was never listed could not be fenced.
            match server.heartbeats.contains_key(&self.process) {
                true => statement(server),
                false => Err(ResourceError::unavailable("the process has to reconnect")),
            }
        })
    }

    /// Loses some replies, after which the process does not know what the server has done.
    fn maybe_lose<T>(&self, reply: T) -> Result<T, ResourceError> {
        match self.draw(99) < LOST_REPLIES {
            true => Err(ResourceError::unavailable("connection reset")),
            false => Ok(reply),
        }
    }

    fn trace(&self, server: &Server, transaction: TransactionId, what: &str) {
        server
            .notes
            .trace(&self.process.0, format!("{transaction} {what}"));
    }

    /// Fails if any process holds, has promised or has committed the transaction, or if it is closed.
    fn check_free(&self, server: &Server, transaction: TransactionId) -> Result<(), ResourceError> {
        if server.find(&self.process, transaction) == Lookup::Nothing {
            return Ok(());
        }
        server.notes.count("operation_repeated_at_a_peer");
        Err(ResourceError::elsewhere())
    }

    /// Removes and returns the work of this process.
    fn take_work(&self, server: &mut Server, transaction: TransactionId) -> Option<Changes> {
        let (holder, _) = server.work.get(&transaction)?;
        let work = (*holder == self.process).then(|| server.work.remove(&transaction))?;
        work.map(|(_, changes)| changes)
    }

    /// Adds an operation to the work that this process has done for the transaction.
    fn operate(
        &self,
        server: &mut Server,
        transaction: TransactionId,
        mut changes: Changes,
        operation: &[u8],
    ) -> Result<Preparation, ResourceError> {
        let Some(added) = Changes::decode(operation) else {
            return Ok(no("not understood"));
        };
        for (account, by) in added.0 {
            *changes.0.entry(account).or_default() += by;
        }
        if changes.0.is_empty() {
            self.trace(server, transaction, "only reads");
            return Ok(Preparation::ReadOnly);
        }
        if let Some(no) = accident(transaction) {
            return Ok(no);
        }
        if !server.covers(&changes)? {
            server.notes.count("refused_by_a_service");
            self.trace(server, transaction, "is refused: insufficient funds");
            return Ok(no("not enough"));
        }
        let yes = changes.yes(transaction);
        server.work.insert(transaction, (self.process.clone(), changes));
        self.trace(server, transaction, "is prepared");
        Ok(yes)
    }

    /// Removes a promise for its decision, and checks that decision (R3).
    fn end_promise(
        &self,
        server: &mut Server,
        transaction: TransactionId,
        commit: bool,
    ) -> Option<StoredPromise> {
        let promise = server.promises.remove(&transaction)?;
        match commit {
            true => self.decided.check_received(&self.process.0, transaction, true),
            false => self.decided.check_released(&self.process.0, transaction),
        }
        if promise.by.0 != self.process.0 {
            server.notes.count("promise_ended_by_a_peer");
        }
        Some(promise)
    }
}

fn no(reason: &str) -> Preparation {
    Preparation::No {
        reason: reason.to_owned(),
    }
}

fn lost_work() -> Reason {
    Reason::busy("the connection with the transaction's work was lost")
}

impl ResourceManager for Session {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let prepared = self.query(|server| {
            self.check_free(server, transaction)?;
            self.operate(server, transaction, Changes::default(), &operation)
        });
        prepared.await
    }

    async fn extend(
        &self,
        transaction: TransactionId,
        _: Bytes,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let extended = self.query(|server| match self.take_work(server, transaction) {
            Some(done) => self.operate(server, transaction, done, &operation),
            None => Ok(lost_work().into()),
        });
        extended.await
    }

    async fn commit(&self, transaction: TransactionId, _: Bytes) -> Result<Durable, ResourceError> {
        let committed = self.query(|server| {
            if let Some(promise) = self.end_promise(server, transaction, true) {
                server.marks.insert(transaction, promise.request);
                server.unsynced.push((transaction, promise));
                self.decided.note_visible(&server.name, transaction);
                self.trace(server, transaction, "is applied");
            }
            match server.marks.contains_key(&transaction) {
                // As for the real adapter, the journal's sync makes the commit durable.
                true => Ok(Durable::Already),
                false => Err(ResourceError::promise_lost("neither a promise nor a mark exists")),
            }
        });
        self.maybe_lose(committed.await?)
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        if !redo.is_some_and(|redo| redo.is_empty()) {
            // Closing the connection rolls its work back, too, so this cannot fail.
            self.travel().await;
            self.take_work(&mut self.database.lock(), transaction);
            return Ok(());
        }
        let rolled_back = self.query(|server| {
            if self.end_promise(server, transaction, false).is_some() {
                server.force()?;
                server.log.roll_back(transaction);
                self.trace(server, transaction, "is released");
            }
            Ok(())
        });
        rolled_back.await
    }

    async fn restore(&self, _: TransactionId, _: Bytes) -> Result<(), ResourceError> {
        Err(ResourceError::failed(
            "a process without a folder restores nothing",
        ))
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        Some(Arc::new(self.clone()))
    }
}

impl SharedJournal for Session {
    fn heartbeat<'a>(&'a self, _: &'a str) -> JournalFuture<'a, SharedState> {
        self.exchange(|server| Ok(server.heartbeat(&self.process)))
    }

    fn confirm(&self, generation: Generation, identity: Option<ClusterIdentity>) -> JournalFuture<'_, ()> {
        self.exchange(move |server| {
            if server.start.generation == generation {
                (server.is_confirmed, server.identity) = (true, identity);
            }
            Ok(())
        })
    }

    fn leave(&self) -> JournalFuture<'_, ()> {
        self.exchange(|server| {
            server.disconnect(|process| *process == self.process);
            Ok(())
        })
    }

    fn promise(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> JournalFuture<'_, Promise> {
        let promised = self.query(move |server| {
            let Some(changes) = self.take_work(server, transaction) else {
                return Ok(Promise::No { reason: lost_work() });
            };
            match server.find(&self.process, transaction) {
                Lookup::Nothing => {}
                Lookup::Closed { .. } => {
                    return Ok(Promise::No {
                        reason: Reason::closed(),
                    });
                }
                _ => return Ok(Promise::Elsewhere),
            }
            let position = server.force()?;
            server.log.promise(transaction, &record);
            let promise = StoredPromise {
                by: self.process.clone(),
                at: server.notes.now(),
                position,
                request,
                record,
                changes,
            };
            server.promises.insert(transaction, promise);
            self.trace(server, transaction, "is promised");
            Ok(Promise::Yes(server.witness(position)))
        });
        Box::pin(async move { self.maybe_lose(promised.await?) })
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        self.query(move |server| Ok(server.find(&self.process, transaction)))
    }

    fn lock(&self, transaction: TransactionId) -> JournalFuture<'_, ()> {
        self.query(move |server| {
            self.check_free(server, transaction)?;
            server
                .work
                .insert(transaction, (self.process.clone(), Changes::default()));
            Ok(())
        })
    }

    fn unlock(&self, transaction: TransactionId) -> JournalFuture<'_, bool> {
        self.exchange(move |server| Ok(self.take_work(server, transaction).is_some()))
    }

    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>> {
        self.query(|server| {
            let now = server.notes.now();
            let old = server
                .promises
                .iter()
                .filter(|(_, promise)| promise.at + ADOPT_AFTER <= now);
            Ok(old.map(|(transaction, _)| *transaction).collect())
        })
    }

    fn sync(&self) -> JournalFuture<'_, Witness> {
        self.query(|server| server.force().map(|position| server.witness(position)))
    }

    fn close_below(&self, below: TransactionId) -> JournalFuture<'_, ()> {
        self.query(move |server| {
            server.force()?;
            server.closed = server.closed.max(Some(below));
            server.marks = server.marks.split_off(&below);
            Ok(())
        })
    }
}
