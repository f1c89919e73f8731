//! Reservations in the journal that several processes of a participant share: implements [`SharedJournal`] on
//! the tables of [`tables`].

use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::FromValue;
use mysql_async::{Params, Row};
use tokio::time::{Instant, sleep, timeout};
use unanimo_core::participant::{JournalReading, JournalVerdict, PromiseRecord, Watermark};
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Cause, Generation, Position, Reason, RequestHash};
use unanimo_participant::database::admit_heartbeat;
use unanimo_participant::shared_journal::{
    JournalFuture, Lookup, Promise, SharedJournal, SharedState, UNREGISTERED,
};
use unanimo_participant::{Bytes, Preparation, ResourceError, TransactionId};
use unanimo_sql::loan::mariadb::RELEASE_GUARD;

use super::refuse_if_ended;
use crate::branch::branches::{Branch, Call};
use crate::branch::database::{BATCH, Database};
use crate::connections::failure::{
    Failure, TIMEOUT, statement_timed_out, try_with_timeout, unavailable, with_timeout,
};
use crate::connections::session::{BEGIN, Session, with_literals};
use crate::journal::{LivenessLock, tables};

/// Interval at which a waiting operation checks whether the cluster has confirmed the generation.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Age in seconds at which a promise counts as orphaned: a healthy cluster decides earlier, so the promise's
/// process may be dead.
const ORPHAN_AGE_SECONDS: u32 = 2;

/// The journal's data about a transaction.
struct JournalEntry {
    /// Whether this process is alive in the current generation, and the cluster has confirmed that
    /// generation.
    is_current: bool,
    watermark: Watermark,
    /// Whether a connection holds the transaction's branch lock.
    is_locked: bool,
    is_read_only: bool,
    /// None if no process has promised the transaction.
    promise: Option<PromiseState>,
}

enum PromiseState {
    Waiting { position: Position, record: Bytes },
    Committed { request: RequestHash },
    Cancelled,
}

pub(super) struct ReservationJournal {
    database: Arc<Database>,
}

impl SharedJournal for ReservationJournal {
    fn heartbeat<'a>(&'a self, address: &'a str) -> JournalFuture<'a, SharedState> {
        Box::pin(async move {
            admit_heartbeat(self.database.check_logins().await, self.has_live_peer()).await?;
            let shared_state = self.database.journal().read_shared_state(
                self.database.target(),
                self.database.names(),
                address,
            );
            let shared_state = timeout(TIMEOUT, shared_state)
                .await
                .map_err(|_| statement_timed_out())?;
            shared_state.map_err(unavailable)
        })
    }

    fn confirm(&self, generation: Generation, identity: Option<ClusterIdentity>) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let confirm = tables::confirm(self.database.names(), generation, identity);
            self.database.execute::<Row>(&confirm).await?;
            self.database.journal().confirm(generation);
            Ok(())
        })
    }

    fn leave(&self) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let left = timeout(TIMEOUT, self.database.journal().leave(self.database.names())).await;
            left.map_err(|_| statement_timed_out())?.map_err(unavailable)
        })
    }

    fn promise(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> JournalFuture<'_, Promise> {
        Box::pin(self.commit_reservation(transaction, request, record))
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        Box::pin(self.find_in_journal(transaction))
    }

    fn lock(&self, transaction: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let deadline = self.database.deadline();
            let begun = self.begin_locked(transaction, deadline).await?;
            let (session, call) = begun.ok_or_else(|| unavailable("all database connections are in use"))?;
            call.finish(Some(Branch::Held(session, Bytes::new())));
            Ok(())
        })
    }

    fn unlock(&self, transaction: TransactionId) -> JournalFuture<'_, bool> {
        Box::pin(async move {
            let Some((session, _)) = self.database.branches().take_held(transaction) else {
                return Ok(false);
            };
            let call = self
                .database
                .branches()
                .call(transaction, session.connection_id());
            let unlocked = with_timeout(session.run(&self.database.rollback_statements(transaction))).await;
            let is_unlocked = matches!(unlocked, Ok(Ok(())));
            if is_unlocked {
                session.end();
                call.finish(None);
            }
            Ok(is_unlocked)
        })
    }

    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>> {
        Box::pin(self.database.list_overdue_promises(ORPHAN_AGE_SECONDS))
    }

    fn settle(&self, transaction: TransactionId, request: RequestHash) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let settle = tables::settle(self.database.names(), transaction, request);
            self.database.execute::<Row>(&settle).await.map(drop)
        })
    }

    fn sync(&self) -> JournalFuture<'_, Witness> {
        Box::pin(
            async move { with_timeout(self.database.journal().syncs().run(self.store_position())).await? },
        )
    }

    fn close_below(&self, below: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            self.database
                .execute::<Row>(&tables::close(self.database.names(), below))
                .await?;
            // Stores a higher position first, because the rows to delete may have the highest one.
            self.sync().await?;
            let query = tables::select_closed(self.database.names(), below, BATCH);
            loop {
                let closed: Vec<String> = self.database.read(&query).await?;
                let is_last = (closed.len() as u64) < BATCH;
                if !closed.is_empty() {
                    let delete = tables::delete_closed(self.database.names(), closed);
                    self.database.change(&delete, Params::Empty).await?;
                }
                if is_last {
                    return Ok(());
                }
            }
        })
    }
}

impl ReservationJournal {
    pub(super) fn new(database: &Arc<Database>) -> Self {
        Self {
            database: Arc::clone(database),
        }
    }

    /// Whether another process has sent a heartbeat recently.
    async fn has_live_peer(&self) -> Result<bool, ResourceError> {
        let peers = tables::live_peers(self.database.names());
        Ok(!self.database.execute::<Row>(&peers).await?.is_empty())
    }

    /// Records that this process has lost its liveness lock. Also closes idle connections, because after a
    /// failover the address may lead to another server. The next heartbeat opens a new connection.
    fn record_lock_loss(&self, liveness: &LivenessLock) -> ResourceError {
        self.database.journal().record_lock_loss(liveness);
        self.database.close_idle_connections();
        unregistered()
    }

    /// Allocates a position, and commits it with a forced write.
    async fn store_position(&self) -> Result<Witness, ResourceError> {
        let liveness = self.database.journal().confirmed().ok_or_else(unregistered)?;
        let before = self.database.journal().position();
        let session = self.database.begin_finishing("do 0").await?;
        let sync = tables::sync(self.database.names(), &liveness);
        let allocated: Vec<u64> = match with_timeout(session.rows(&sync)).await? {
            Err(Failure::Fenced) => return Err(self.record_lock_loss(&liveness)),
            allocated => allocated?,
        };
        session.end();
        match allocated.first() {
            Some(&position) => self.database.journal().record_sync(&liveness, position, before),
            None => Err(self.record_lock_loss(&liveness)),
        }
    }

    /// Opens the SQL transaction of an operation, and locks the branch for this process. None if all
    /// connections are in use. After a restart of the server it waits until the cluster has confirmed the new
    /// generation.
    pub(super) async fn begin_locked(
        &self,
        transaction: TransactionId,
        deadline: Instant,
    ) -> Result<Option<(Session, Call)>, ResourceError> {
        loop {
            if let Some(liveness) = self.database.journal().confirmed() {
                let locks = tables::locks(self.database.names(), transaction, &liveness);
                let start = with_literals(&format!("{BEGIN}; {}", tables::LOCK_BRANCH), locks);
                let begun = self
                    .database
                    .begin_reading::<(bool, bool)>(transaction, &start, deadline);
                let Some((session, call, found)) = begun.await? else {
                    return Ok(None);
                };
                let (is_locked, is_alive) = found.first().copied().unwrap_or_default();
                if is_locked && is_alive {
                    return Ok(Some((session, call)));
                }
                self.database
                    .roll_back(session, &self.database.rollback_statements(transaction))
                    .await?;
                call.finish(None);
                if is_alive {
                    return Err(ResourceError::elsewhere());
                }
                self.record_lock_loss(&liveness);
            }
            if Instant::now() > deadline {
                return Err(unregistered());
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn commit_reservation(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> Result<Promise, ResourceError> {
        let no = |reason| Ok(Promise::No { reason });
        let Some((session, operation)) = self.database.branches().take_held(transaction) else {
            return no(Reason::busy("the branch has no open SQL transaction"));
        };
        let call = self
            .database
            .branches()
            .call(transaction, session.connection_id());
        let rollback = self.database.rollback_statements(transaction);
        let Some(liveness) = self.database.journal().confirmed() else {
            self.database.roll_back(session, &rollback).await?;
            call.finish(None);
            return no(Reason::busy(UNREGISTERED));
        };
        let promise = tables::promise(self.database.names(), &liveness, session.latest_rows());
        let values =
            tables::promise_values(self.database.names(), transaction, request, [&record, &operation]);
        let commit = format!("{RELEASE_GUARD}; {promise}; commit; {}", tables::AFTER_PROMISE);
        let promised = with_timeout(session.run_to_commit(&with_literals(&commit, values))).await?;
        let reason = match promised {
            Ok(rows) => {
                let position = rows.first().and_then(|row| row.get(0));
                let position =
                    position.ok_or_else(|| unavailable("the reply to the promise has no position"))?;
                call.finish(None);
                session.end();
                return Ok(Promise::Yes(
                    self.database.journal().record_promise(&liveness, position),
                ));
            }
            Err(failure) => refuse_if_ended(self.database.names(), transaction, failure).into_reason()?,
        };
        self.database.roll_back(session, &rollback).await?;
        call.finish(None);
        let entry = self.read_entry(transaction, &liveness).await?;
        if !entry.is_current {
            self.record_lock_loss(&liveness);
        }
        match entry.promise {
            Some(PromiseState::Waiting { .. } | PromiseState::Committed { .. }) => Ok(Promise::Elsewhere),
            Some(PromiseState::Cancelled) => no(Reason::new(Cause::Ended, "the transaction is aborted")),
            None if entry.watermark.closes(transaction) => no(Reason::closed()),
            None => no(reason),
        }
    }

    /// Rolls back an operation that votes No or ReadOnly. If another process has promised the same
    /// transaction, its reservation may be the reason for the vote. Then the result is an error that refers
    /// to the other process.
    pub(super) async fn end_unpromised(
        &self,
        vote: Preparation,
        session: Session,
        call: Call,
        transaction: TransactionId,
    ) -> Result<Preparation, ResourceError> {
        let is_promised = self.roll_back_and_find_promise(session, transaction).await?;
        call.finish(None);
        match is_promised {
            true => Err(ResourceError::elsewhere()),
            false => Ok(vote),
        }
    }

    /// Returns whether another process may have promised the transaction.
    async fn roll_back_and_find_promise(
        &self,
        session: Session,
        transaction: TransactionId,
    ) -> Result<bool, ResourceError> {
        let refuse = tables::refuse(self.database.names(), transaction);
        // Prefers the operation's own connection, because the connections for decisions may be busy for
        // seconds.
        let is_promised = match self.database.roll_back_reading(session, &refuse).await? {
            Some(rows) => rows,
            None => self.database.execute(&refuse).await?,
        };
        Ok(is_promised.contains(&true))
    }

    async fn find_in_journal(&self, transaction: TransactionId) -> Result<Lookup, ResourceError> {
        self.end_call(transaction).await?;
        let liveness = self.database.journal().confirmed().ok_or_else(unregistered)?;
        let entry = self.read_entry(transaction, &liveness).await?;
        if !entry.is_current {
            return Err(self.record_lock_loss(&liveness));
        }
        let witness = |position| Witness {
            generation: liveness.generation,
            position,
        };
        Ok(match entry.into_reading().verdict(transaction) {
            JournalVerdict::Promised((position, record)) => {
                // Waits until the promise is durable, because the server makes a commit visible before it is
                // durable.
                self.sync().await?;
                Lookup::Promised {
                    witness: witness(position),
                    record,
                }
            }
            JournalVerdict::Committed { request } => Lookup::Committed { request },
            JournalVerdict::Closed { below } => Lookup::Closed { below },
            JournalVerdict::Held => Lookup::Held {
                by: self.resolve_holder(transaction).await?,
            },
            JournalVerdict::Unprepared((position, record)) => Lookup::Unprepared {
                witness: witness(position),
                record,
            },
            JournalVerdict::Nothing => Lookup::Nothing,
        })
    }

    async fn read_entry(
        &self,
        transaction: TransactionId,
        liveness: &LivenessLock,
    ) -> Result<JournalEntry, ResourceError> {
        let find = tables::find(self.database.names(), transaction, liveness);
        let rows: Vec<Row> = self.database.execute(&find).await?;
        let entry = JournalEntry::parse(rows.first().ok_or_else(unregistered)?)?;
        // A demoted primary keeps the liveness lock, but may lack the promises of its successor, which only a
        // new connection can reach.
        if entry.is_read_only {
            self.database.close_idle_connections();
            return Err(unavailable(
                "the server is read-only: it may be a replica or a demoted primary",
            ));
        }
        Ok(entry)
    }

    /// The address of the other process that holds the branch lock. None if the holder is this process or a
    /// dead process. Kills the connection of a dead process.
    async fn resolve_holder(&self, transaction: TransactionId) -> Result<Option<String>, ResourceError> {
        // Both queries use the same connection, so that a server restart between them causes an error. After
        // an unnoticed restart, the holder's connection id could belong to an unrelated connection.
        let session = self.database.begin_finishing("do 0").await?;
        let holder = tables::branch_holder(self.database.names(), transaction);
        let holder: Vec<Option<u32>> = try_with_timeout(session.rows(&holder)).await?;
        let Some(connection) = holder.into_iter().flatten().next() else {
            session.end();
            return Ok(None);
        };
        let process = format!(
            "{}; commit",
            tables::process_of(self.database.names(), connection)
        );
        let process: Vec<(String, String)> = try_with_timeout(session.rows(&process)).await?;
        let own = self.database.names().incarnation.to_string();
        let by = match process.into_iter().next() {
            Some((process, _)) if process.starts_with(&own) => None,
            Some((_, address)) => Some(address),
            None => {
                // Fails if the connection has ended already.
                let _ = with_timeout(session.run(&format!("kill {connection}"))).await?;
                None
            }
        };
        session.end();
        Ok(by)
    }

    /// Rolls back this process's unpromised work for a transaction. A promise is left intact.
    pub(super) async fn release(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        if let Some((session, _)) = self.database.branches().take_held(transaction) {
            let call = self
                .database
                .branches()
                .call(transaction, session.connection_id());
            self.database
                .roll_back(session, &self.database.rollback_statements(transaction))
                .await?;
            call.finish(None);
        }
        self.end_call(transaction).await
    }

    /// Kills the connection of a call that ended without a result. This does not undo a commit that the call
    /// has made.
    async fn end_call(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        if let Some(connection) = self.database.branches().interrupted(transaction) {
            self.database.end_connection(connection).await?;
            self.database.branches().remove(transaction);
        }
        Ok(())
    }
}

impl JournalEntry {
    /// Parses the row of [`tables::find`].
    fn parse(row: &Row) -> Result<Self, ResourceError> {
        let bytes = |name: &str| column::<Option<Vec<u8>>>(row, name).map(Option::unwrap_or_default);
        let promise = match column::<Option<u64>>(row, "position")? {
            None => None,
            Some(position) if column::<bool>(row, "is_waiting")? => Some(PromiseState::Waiting {
                position: Position(position),
                record: bytes("record")?.into(),
            }),
            Some(_) if column::<bool>(row, "is_committed")? => Some(PromiseState::Committed {
                request: bytes("request")?
                    .try_into()
                    .map_or(RequestHash::NONE, RequestHash::from_bytes),
            }),
            Some(_) => Some(PromiseState::Cancelled),
        };
        let closed: Option<String> = column(row, "closed_below")?;
        Ok(Self {
            is_current: column(row, "is_current")?,
            watermark: Watermark::new(closed.and_then(|closed| closed.parse().ok())),
            is_locked: column(row, "is_locked")?,
            is_read_only: column(row, "is_read_only")?,
            promise,
        })
    }

    /// Never reports an unprepared record, because a reservation and its record commit together. A cancelled
    /// reservation counts as absent.
    fn into_reading(self) -> JournalReading<(Position, Bytes)> {
        let (record, committed) = match self.promise {
            Some(PromiseState::Waiting { position, record }) => {
                (PromiseRecord::Prepared((position, record)), None)
            }
            Some(PromiseState::Committed { request }) => (PromiseRecord::Absent, Some(request)),
            Some(PromiseState::Cancelled) | None => (PromiseRecord::Absent, None),
        };
        JournalReading {
            record,
            committed,
            watermark: self.watermark,
            is_locked: self.is_locked,
        }
    }
}

fn column<T: FromValue>(row: &Row, name: &str) -> Result<T, ResourceError> {
    let value = row.get_opt(name).and_then(Result::ok);
    value.ok_or_else(|| ResourceError::unavailable(format!("cannot read the journal's column {name}")))
}

fn unregistered() -> ResourceError {
    unavailable(UNREGISTERED)
}
