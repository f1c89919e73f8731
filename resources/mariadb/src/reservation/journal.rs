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
use unanimo_participant::database::reservations::{self, NewPromise, Setback};
use unanimo_participant::shared_journal::{
    JournalFuture, Lookup, Promise, SharedJournal, SharedState, UNREGISTERED,
};
use unanimo_participant::{Bytes, ResourceError, TransactionId};
use unanimo_sql::loan::mariadb::RELEASE_GUARD;

use super::Reservations;
use super::reserve::{Attempt, finish_all};
use crate::branch::branches::{Branch, Call};
use crate::branch::database::{BATCH, Database};
use crate::connections::failure::{
    Failure, TIMEOUT, statement_timed_out, try_with_timeout, unavailable, with_timeout,
};
use crate::connections::session::{BEGIN, Session};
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

pub(super) struct ReservationJournal<R> {
    reservations: Reservations<R>,
    database: Arc<Database>,
}

impl<R: 'static> SharedJournal for ReservationJournal<R> {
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
        Box::pin(reservations::promise(
            &self.reservations,
            transaction,
            request,
            record,
        ))
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        Box::pin(self.find_in_journal(transaction))
    }

    fn lock(&self, transaction: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let deadline = self.database.deadline();
            let begun = self.begin_locked(&[transaction], BEGIN, deadline).await?;
            let begun = begun.ok_or_else(|| unavailable("all database connections are in use"))?;
            let (session, call) = begun.map_err(|_| ResourceError::elsewhere())?;
            call.finish(Some(Branch::Held(session, vec![transaction])));
            Ok(())
        })
    }

    fn unlock(&self, transaction: TransactionId) -> JournalFuture<'_, bool> {
        Box::pin(async move {
            let Some((session, locked)) = self.database.branches().take_held(transaction) else {
                return Ok(false);
            };
            let call = self
                .database
                .branches()
                .call(transaction, session.connection_id());
            let unlocked = with_timeout(session.run(&self.database.rollback_statements(&locked))).await;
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

impl<R: 'static> ReservationJournal<R> {
    pub(super) fn new(reservations: &Reservations<R>) -> Self {
        Self {
            reservations: reservations.clone(),
            database: Arc::clone(&reservations.database),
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

    /// Opens the SQL transaction of a batch with `begin`, and locks its branches for this process. None if all
    /// connections are in use. After a restart of the server it waits until the cluster has confirmed the new
    /// generation.
    pub(super) async fn begin_locked(
        &self,
        batch: &[TransactionId],
        begin: &str,
        deadline: Instant,
    ) -> Result<Option<Result<(Session, Call), Setback>>, ResourceError> {
        let names = self.database.names();
        // Several branches also check for repetitions, so that none of their refusals has to. The check
        // precedes the SQL transaction, which would otherwise keep its snapshot.
        let check = match batch {
            [_] => String::new(),
            _ => format!(
                "select not {}, true; rollback; ",
                tables::is_promised(names, batch)
            ),
        };
        loop {
            if let Some(liveness) = self.database.journal().confirmed() {
                let start = format!(
                    "{}; {check}{begin}",
                    tables::lock_branches(names, batch, &liveness)
                );
                let begun = self
                    .database
                    .begin_reading::<(bool, bool)>(batch[0], &start, deadline);
                let Some((session, call, found)) = begun.await? else {
                    return Ok(None);
                };
                let is_alive = found.first().is_some_and(|(_, is_alive)| *is_alive);
                if is_alive && found.iter().all(|(is_free, _)| *is_free) {
                    return Ok(Some(Ok((session, call))));
                }
                let rollback = self.database.rollback_statements(batch);
                self.database.roll_back(session, &rollback).await?;
                call.finish(None);
                if is_alive {
                    return Ok(Some(Err(Setback::Elsewhere)));
                }
                self.record_lock_loss(&liveness);
            }
            if Instant::now() > deadline {
                return Err(unregistered());
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Inserts the promises with their reservations, and commits the SQL transaction of the first one.
    pub(super) async fn commit_promises(&self, batch: &[NewPromise]) -> Attempt<Witness> {
        let (database, names) = (&self.database, self.database.names());
        let no = |reason| Ok(Err(Setback::RolledBack(reason)));
        let transactions: Vec<TransactionId> = batch.iter().map(|one| one.member.transaction).collect();
        let Some((session, locked)) = database.branches().take_held(transactions[0]) else {
            return no(Reason::busy("the branch has no open SQL transaction"));
        };
        let calls = database.calls(transactions.iter().copied(), &session);
        let Some(liveness) = database.journal().confirmed() else {
            database
                .roll_back(session, &database.rollback_statements(&locked))
                .await?;
            finish_all(calls);
            return no(Reason::busy(UNREGISTERED));
        };
        let promise = tables::promise(names, &liveness, session.latest_rows(), batch);
        let commit = format!(
            "{RELEASE_GUARD}; {promise}; commit; {}",
            tables::after_promise(names, &locked)
        );
        let setback = match with_timeout(session.run_to_commit(&commit)).await? {
            Ok(rows) => {
                let position = rows.first().and_then(|row| row.get(0));
                let position =
                    position.ok_or_else(|| unavailable("the reply to the promise has no position"))?;
                finish_all(calls);
                session.end();
                let witness = database.journal().record_promise(&liveness, position);
                return Ok(Ok(vec![witness; batch.len()]));
            }
            Err(failure) => self.reservations.setback(failure, &transactions)?,
        };
        database
            .roll_back(session, &database.rollback_statements(&locked))
            .await?;
        finish_all(calls);
        let [transaction] = transactions[..] else {
            return Ok(Err(setback));
        };
        let entry = self.read_entry(transaction, &liveness).await?;
        if !entry.is_current {
            self.record_lock_loss(&liveness);
        }
        match entry.promise {
            Some(PromiseState::Waiting { .. } | PromiseState::Committed { .. }) => {
                Ok(Err(Setback::Elsewhere))
            }
            Some(PromiseState::Cancelled) => no(Reason::new(Cause::Ended, "the transaction is aborted")),
            None if entry.watermark.closes(transaction) => no(Reason::closed()),
            None => Ok(Err(setback)),
        }
    }

    /// Rolls back an operation that votes No or ReadOnly. Returns whether another process may have promised the
    /// transaction.
    pub(super) async fn roll_back_and_find_promise(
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
        if let Some((session, locked)) = self.database.branches().take_held(transaction) {
            let call = self
                .database
                .branches()
                .call(transaction, session.connection_id());
            self.database
                .roll_back(session, &self.database.rollback_statements(&locked))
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
