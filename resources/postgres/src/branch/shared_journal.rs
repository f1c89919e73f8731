//! The journal that several processes of a participant share: implements [`SharedJournal`] on the tables of [`tables`].

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::SimpleQueryRow;
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{BUSY, Generation, Position, RequestHash};
use unanimo_participant::shared_journal::{
    JournalFuture, Lookup, Promise, SharedJournal, SharedState, UNREGISTERED,
};
use unanimo_participant::{Bytes, Preparation, ResourceError, TransactionId};

use super::branches::{Branch, Call};
use super::database::{Database, refuse};
use super::session::{PrepareResult, Session};
use crate::connections::connection::column;
use crate::connections::driver::Driver;
use crate::connections::failure::Failure;
use crate::journal::{RecordResult, tables};
use crate::marks;
use crate::names::Incarnation;
use crate::server::TIMEOUT;

/// Maximum rows that one statement deletes, so that it does not delay concurrent promises for long.
const DELETE_BATCH: u32 = 10_000;

/// Retry interval for writing the record of a promise.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Age at which a promise counts as orphaned, because a healthy cluster decides earlier.
pub(crate) const ORPHAN_AGE: Duration = Duration::from_secs(2);

/// How long a lookup waits for the server to end the session of a dead process.
const SESSION_END: Duration = Duration::from_millis(500);

impl<D: Driver> SharedJournal for Database<D> {
    fn attend<'a>(&'a self, address: &'a str) -> JournalFuture<'a, SharedState> {
        Box::pin(async move {
            self.start_preparing().await?;
            self.read_shared_state(address).await
        })
    }

    fn confirm(&self, generation: Generation, identity: Option<ClusterIdentity>) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let confirm = tables::confirm(&self.server.names, generation.0, identity);
            self.server.rows(&confirm).await.map(drop)
        })
    }

    fn leave(&self) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let leave = tables::leave(&self.server.names);
            self.server.rows(&leave).await.map(drop)
        })
    }

    fn promise(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> JournalFuture<'_, Promise> {
        Box::pin(self.promise_in_journal(transaction, request, record))
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        Box::pin(self.find_in_journal(transaction, ""))
    }

    fn lock(&self, transaction: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let deadline = Instant::now() + self.operation_timeout;
            let begun = self.begin(transaction, deadline).await?;
            let exhausted = || ResourceError::unavailable("all database connections are in use");
            let (session, call) = begun.ok_or_else(exhausted)?;
            call.finish(Some(Branch::Open(session)));
            Ok(())
        })
    }

    fn unlock(&self, transaction: TransactionId) -> JournalFuture<'_, bool> {
        Box::pin(async move { Ok(self.roll_back_open(transaction).await) })
    }

    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>> {
        Box::pin(async move {
            if self.journal.is_clean_up_due() {
                let delete = tables::delete_committed(&self.server.names);
                self.server.rows(&delete).await?;
            }
            let prepared = self.server.prepared().await?.into_iter();
            let old = prepared.filter(|one| one.incarnation == Incarnation::SHARED && one.age > ORPHAN_AGE);
            self.filter_recorded(old.map(|one| one.transaction).collect())
                .await
        })
    }

    fn settle(&self, transaction: TransactionId, request: RequestHash) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let settle = marks::settle(&self.server.names, transaction, request);
            self.server.rows(&settle).await.map(drop)
        })
    }

    fn sync(&self) -> JournalFuture<'_, Witness> {
        Box::pin(async move {
            let journal = &self.journal;
            let sync = tables::sync(&self.server.names, journal.generation().0);
            let rows = self.server.rows(&sync).await?;
            let position = column(rows.first(), 0).parse();
            position
                .map(|position| journal.witness(position))
                .map_err(|_| ResourceError::unavailable(UNREGISTERED))
        })
    }

    fn close_below(&self, below: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let names = &self.server.names;
            self.server.rows(&tables::close(names, below)).await?;
            for table in ["unanimo_promises", marks::TABLE] {
                let delete = tables::delete_closed(names, table, below, DELETE_BATCH);
                while self.server.rows(&delete).await?.len() as u32 == DELETE_BATCH {}
            }
            Ok(())
        })
    }
}

impl<D: Driver> Database<D> {
    /// Stores a heartbeat, and begins a new generation if the server has restarted.
    pub(crate) async fn read_shared_state(&self, address: &str) -> Result<SharedState, ResourceError> {
        let names = &self.server.names;
        loop {
            let rows = self
                .server
                .send_heartbeat(&tables::heartbeat(names, address))
                .await?;
            let journal = rows.iter().find(|row| column(Some(row), 0) == "journal");
            let value = |index| column(journal, index);
            let known: Option<u64> = value(1).parse().ok();
            if known.is_none() || value(3) != value(4) {
                let next = Generation(known.unwrap_or_default()).next(rand::random());
                self.server
                    .rows(&tables::begin_generation(names, known, next.0))
                    .await?;
                continue;
            }
            let generation = Generation(known.unwrap_or_default());
            self.journal.set_generation(generation);
            let processes = rows.iter().filter(|row| column(Some(row), 0) == "process");
            let addresses: Vec<String> = processes.map(|row| column(Some(row), 1).to_owned()).collect();
            self.check_limits(addresses.len());
            return Ok(SharedState {
                witness: Witness {
                    generation,
                    position: Position(value(2).parse().unwrap_or_default()),
                },
                is_confirmed: value(5) == "t",
                identity: value(6).parse().ok(),
                closed: value(7).parse().ok(),
                addresses,
            });
        }
    }

    /// Returns the promises that have a record.
    pub(crate) async fn filter_recorded(
        &self,
        promises: Vec<TransactionId>,
    ) -> Result<Vec<TransactionId>, ResourceError> {
        // Avoids the query if there are no promises, because this runs every second, and the table has many dead rows.
        if promises.is_empty() {
            return Ok(promises);
        }
        let recorded = tables::select_recorded(&self.server.names, &promises);
        let rows = self.server.rows(&recorded).await?;
        let read = |row: &SimpleQueryRow| column(Some(row), 0).parse().ok();
        Ok(rows.iter().filter_map(read).collect())
    }

    async fn promise_in_journal(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> Result<Promise, ResourceError> {
        let Some(mut session) = self.branches.take_open(transaction) else {
            let reason = format!("{BUSY} its SQL transaction has ended");
            return Ok(Promise::No { reason });
        };
        let call = self.branches.call(transaction, session.application.clone());
        let too_slow = |_| ResourceError::unavailable("the server did not prepare in time");
        let has_changes = match timeout(TIMEOUT, session.has_changes()).await.map_err(too_slow)? {
            Ok(has_changes) => has_changes,
            Err(refused) => return no(refused, session, call).await,
        };
        if !has_changes {
            call.finish(None);
            session.end();
            return Ok(Promise::ReadOnly);
        }
        let recorded = self.record(transaction, record).await;
        let has_replaced = matches!(recorded, RecordResult::Replaced(_));
        let witness = match recorded.position() {
            Ok(witness) => witness,
            Err(reason) => return no(Failure::Refused(reason), session, call).await,
        };
        let preparing = session.prepare(&self.server.names, Incarnation::SHARED, Some(request));
        let refused = match timeout(TIMEOUT, preparing).await.map_err(too_slow)? {
            Ok(PrepareResult::Yes) => {
                call.finish(None);
                session.end();
                return Ok(Promise::Yes(witness));
            }
            Ok(PrepareResult::Duplicate) => {
                no(Failure::Refused(String::new()), session, call).await?;
                Promise::Elsewhere
            }
            // If the connection is lost, the server may have prepared the transaction. In this case `no` returns an error, and the record
            // is kept.
            Err(refused) => no(refused, session, call).await?,
        };
        // The replaced record may belong to a Yes whose prepared transaction was rolled back by hand. Without a record, its Commit would be
        // refused as a violation, and not reported as a lost promise.
        if !has_replaced {
            self.forget_record(transaction, witness.position).await?;
        }
        Ok(refused)
    }

    /// Writes the record of a promise. After a restart of the server it waits until the cluster has confirmed the data.
    pub(crate) async fn record(&self, transaction: TransactionId, record: Bytes) -> RecordResult {
        let deadline = Instant::now() + self.operation_timeout;
        loop {
            let others = self.branches.record(transaction);
            let recorded = self
                .journal
                .record(&self.server, transaction, record.clone(), others)
                .await;
            if !matches!(recorded, RecordResult::Unconfirmed) || Instant::now() > deadline {
                return recorded;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Reads the state of a transaction. `also` is an additional query about the transaction, whose rows have the same format.
    pub(crate) async fn find_in_journal(
        &self,
        transaction: TransactionId,
        also: &str,
    ) -> Result<Lookup, ResourceError> {
        let names = &self.server.names;
        if let Some(application) = self.branches.interrupted(transaction) {
            self.server.end_connection(&application).await?;
            self.branches.remove(transaction);
        }
        let prepared = names.prepared(transaction, Incarnation::SHARED);
        let find = tables::find(names, transaction, &prepared);
        let rows = self.server.rows(&format!("{find}; {also}")).await?;
        let row = |kind| rows.iter().find(|row| column(Some(row), 0) == kind);
        let journal = row("journal");
        let generation: Option<u64> = column(journal, 1).parse().ok();
        let (Some(generation), "t") = (generation, column(journal, 2)) else {
            return Err(ResourceError::unavailable(UNREGISTERED));
        };
        let promise = row("promise").map(|promise| {
            let witness = Witness {
                generation: Generation(generation),
                position: Position(column(Some(promise), 1).parse().unwrap_or_default()),
            };
            let record = hex::decode(column(Some(promise), 2)).unwrap_or_default();
            (witness, Bytes::from(record))
        });
        if let (Some(_), Some((witness, record))) = (row("prepared"), &promise) {
            // Waits, because a synchronous standby may not have the promise yet.
            self.server.rows(tables::WAIT_FOR_DISK).await?;
            return Ok(Lookup::Promised {
                witness: *witness,
                record: record.clone(),
            });
        }
        if let Some(mark) = row("mark") {
            let request = hex::decode(column(Some(mark), 1))
                .ok()
                .and_then(|hash| hash.try_into().ok());
            return Ok(Lookup::Committed {
                request: request.map_or(RequestHash::NONE, RequestHash::from_bytes),
            });
        }
        if let Some(held) = row("held") {
            let by = self.holder(column(Some(held), 2)).await?;
            return Ok(Lookup::Held { by });
        }
        if let Some((witness, record)) = promise {
            return Ok(Lookup::Unprepared { witness, record });
        }
        let closed: Option<TransactionId> = column(journal, 3).parse().ok();
        Ok(match closed.filter(|closed| transaction < *closed) {
            Some(below) => Lookup::Closed { below },
            None => Lookup::Nothing,
        })
    }

    /// The address of the process with this connection. None if it is this process, is dead, or was replaced by a
    /// later one at its address. Kills the connection of a dead process.
    async fn holder(&self, application: &str) -> Result<Option<String>, ResourceError> {
        let names = &self.server.names;
        let Some(process) = names
            .process_of(application)
            .filter(|process| *process != names.incarnation)
        else {
            return Ok(None);
        };
        let address = tables::address_of(names, &process.to_string());
        let rows = self.server.rows(&address).await?;
        let Some(row) = rows.first() else {
            let ended = timeout(SESSION_END, self.server.end_connection(application)).await;
            ended.unwrap_or(Ok(()))?;
            return Ok(None);
        };
        // A restarted process has the same address as its predecessor, but not its branches. If it were called for this branch, it would
        // vote No, or wait for itself.
        let is_replaced = column(Some(row), 1) == "t";
        Ok((!is_replaced).then(|| column(Some(row), 0).to_owned()))
    }

    /// Rolls back this process's unpromised work for a transaction. A promise is left intact.
    pub(crate) async fn release(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        if self.roll_back_open(transaction).await {
            return Ok(());
        }
        if let Some(application) = self.branches.interrupted(transaction) {
            self.server.end_connection(&application).await?;
            self.branches.remove(transaction);
        }
        Ok(())
    }

    /// Rolls back a promise of any process, after the decision Abort.
    pub(crate) async fn roll_back_promise(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        // Read before the rollback, because the prepared transaction locks the branch until then. Afterwards another process may write a
        // record for a late Prepare.
        let position = tables::position_of(&self.server.names, transaction);
        let position = self.server.rows(&position).await?;
        if self.server.roll_back(transaction).await?
            && let Ok(position) = column(position.first(), 0).parse()
        {
            self.forget_record(transaction, Position(position)).await?;
        }
        Ok(())
    }

    /// Deletes the record of a promise that was not made, or was rolled back. Deletes only the record at this position, because the branch
    /// is unlocked, and another process may have promised it since.
    async fn forget_record(
        &self,
        transaction: TransactionId,
        position: Position,
    ) -> Result<(), ResourceError> {
        let delete = tables::delete_record(&self.server.names, transaction, position);
        self.server.rows(&delete).await.map(drop)
    }

    pub(crate) async fn forget_promises(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        let delete = tables::delete_promises(&self.server.names, transactions);
        self.server.rows(&delete).await.map(drop)
    }
}

/// Rolls back a refused promise, like [`refuse`].
pub(crate) async fn no<D: Driver>(
    refused: Failure,
    session: Session<D>,
    call: Call<'_, D>,
) -> Result<Promise, ResourceError> {
    match refuse(refused, session, call).await? {
        Preparation::No { reason } => Ok(Promise::No { reason }),
        other => unreachable!("expected a No vote for a refused branch, got {other:?}"),
    }
}
