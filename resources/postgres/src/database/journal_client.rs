//! Reads and writes the journal that several processes of a participant share. Contains the code that is
//! common to prepared transactions and reservations.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::SimpleQueryRow;
use unanimo_core::participant::{JournalReading, JournalVerdict, PromiseRecord, Watermark};
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, Position, RequestHash};
use unanimo_participant::database::{CallBatcher, LocalHealth, log_fencing};
use unanimo_participant::shared_journal::{Lookup, SharedState, UNREGISTERED};
use unanimo_participant::{Bytes, ResourceError, TransactionId};
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;

use crate::branch::branches::Branches;
use crate::checks::start::StartCheck;
use crate::journal::tables::{self, RecordVersion};
use crate::journal::{JournalView, RecordResult, lookups};
use crate::promise::PromiseKind;
use crate::server::{BATCH, Server};

/// Retry interval for writing the record of a promise.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// How long a lookup waits for the server to end the session of a dead process.
const SESSION_END_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct JournalClient<D: Driver> {
    server: Arc<Server>,
    branches: Arc<Branches<D>>,
    start: Arc<StartCheck>,
    journal: JournalView,
    /// The kind of promises that this process has claimed.
    claimed: OnceLock<PromiseKind>,
    /// Maximum wait for the cluster's confirmation after a restart of the server.
    confirmation_timeout: Duration,
    /// Bulkhead: lookups get half of the connections, so that commits and aborts, which release locks, do not
    /// queue behind them.
    lookups: Semaphore,
    syncs: CallBatcher<Witness>,
    health: LocalHealth,
}

impl<D: Driver> JournalClient<D> {
    pub(super) fn new(
        server: &Arc<Server>,
        branches: &Arc<Branches<D>>,
        start: &Arc<StartCheck>,
        confirmation_timeout: Duration,
    ) -> Self {
        Self {
            server: Arc::clone(server),
            branches: Arc::clone(branches),
            start: Arc::clone(start),
            journal: JournalView::default(),
            claimed: OnceLock::new(),
            confirmation_timeout,
            lookups: Semaphore::new(server.connections().div_ceil(2)),
            syncs: CallBatcher::default(),
            health: LocalHealth::default(),
        }
    }

    /// Records that the cluster has confirmed the generation.
    pub(crate) async fn confirm(
        &self,
        generation: Generation,
        identity: Option<ClusterIdentity>,
    ) -> Result<(), ResourceError> {
        let confirm = tables::confirm(&self.server.names, generation.0, identity);
        self.server.rows(&confirm).await.map(drop)
    }

    /// Deletes the heartbeat of this process.
    pub(crate) async fn leave(&self) -> Result<(), ResourceError> {
        self.server
            .rows(&tables::leave(&self.server.names))
            .await
            .map(drop)
    }

    /// Makes all earlier commits durable, and returns a position after them.
    pub(crate) async fn sync(&self) -> Result<Witness, ResourceError> {
        self.syncs.run(self.store_position()).await
    }

    async fn store_position(&self) -> Result<Witness, ResourceError> {
        // Read once, because a heartbeat may find a later generation before the reply arrives.
        let generation = self.journal.generation();
        let rows = self
            .server
            .rows(&tables::sync(&self.server.names, generation.0))
            .await?;
        let position = column(rows.first(), 0).parse().map(Position);
        position
            .map(|position| Witness { generation, position })
            .map_err(|_| ResourceError::unavailable(UNREGISTERED))
    }

    /// Deletes the records that crashed processes have left behind, if that is
    /// [due](JournalView::is_clean_up_due).
    pub(crate) async fn clean_up(&self, kind: PromiseKind) -> Result<(), ResourceError> {
        if self.journal.is_clean_up_due() {
            self.server
                .rows(&tables::delete_committed(&self.server.names, kind))
                .await?;
        }
        Ok(())
    }

    /// Deletes the records of these committed transactions.
    pub(crate) async fn forget(
        &self,
        kind: PromiseKind,
        transactions: &[TransactionId],
    ) -> Result<(), ResourceError> {
        let delete = tables::forget_committed(&self.server.names, kind, transactions);
        self.server.rows(&delete).await.map(drop)
    }

    /// Raises the watermark, and deletes the marks and records below it.
    ///
    /// A branch that wrote its record under the earlier watermark may still promise, and then needs that
    /// record and the mark of an earlier commit. Such a branch holds its lock, so its rows are left to the
    /// next call.
    pub(crate) async fn close_below(
        &self,
        kind: PromiseKind,
        below: TransactionId,
    ) -> Result<(), ResourceError> {
        let names = &self.server.names;
        self.server.rows(&tables::close(names, below)).await?;
        // Reads the locks in a separate statement, so that each deletion takes a later snapshot, which
        // includes the promise of any branch that this query finds unlocked.
        let locks = self.server.rows(tables::SELECT_LOCK_KEYS).await?;
        let keys = locks.iter().filter_map(|row| column(Some(row), 0).parse().ok());
        let keys: Vec<u64> = keys.map(i64::cast_unsigned).collect();
        for delete in tables::delete_closed(names, kind, below, &keys, BATCH) {
            while self.server.rows(&delete).await?.len() == BATCH {}
        }
        Ok(())
    }

    /// Claims one kind of promises for the participant's name, and fails if the name already has the
    /// other kind.
    ///
    /// Each kind has its own table of marks, so a process of the other kind would run a repeated Prepare
    /// again. The claim is permanent, because a suspended process looks like a dead one, and a Prepare may
    /// be repeated for a whole retention window.
    async fn claim_kind(&self, kind: PromiseKind) -> Result<(), ResourceError> {
        let (names, own) = (&self.server.names, kind.name());
        let rows = self.server.rows(&tables::claim_kind(names, own)).await?;
        let stored = column(rows.first(), 0);
        if stored != own {
            return Err(ResourceError::failed(format!(
                "the participant {} has run with {stored} in this database, and cannot use {own}, because an operation could take \
                 effect twice: to switch, stop all its processes when nothing is in doubt, and start the service under a new \
                 participant name",
                names.participant
            )));
        }
        self.claimed.get_or_init(|| kind);
        Ok(())
    }

    /// Stores a heartbeat, fences silent processes, and begins a new generation if the server has restarted
    /// or the tables are a copy.
    pub(super) async fn read_shared_state(
        &self,
        address: &str,
        kind: PromiseKind,
    ) -> Result<SharedState, ResourceError> {
        let names = &self.server.names;
        // Claims the kind before the first heartbeat, so that coordinators never get the address of a process
        // whose claim is refused.
        if self.claimed.get() != Some(&kind) {
            self.claim_kind(kind).await?;
        }
        loop {
            let rows = self
                .server
                .send_heartbeat(&tables::heartbeat(names, address))
                .await?;
            if self.health.note_heartbeat() {
                for row in &rows {
                    if let ["silent", process, address] = [0, 1, 2].map(|index| column(Some(row), index)) {
                        self.fence(process, address).await?;
                    }
                }
            }
            let journal = rows.iter().find(|row| column(Some(row), 0) == "journal");
            let value = |index| column(journal, index);
            let known: Option<u64> = value(1).parse().ok();
            if value(3) != "t" {
                self.server.rows(&tables::begin_generation(names, known)).await?;
                continue;
            }
            let generation = Generation(known.unwrap_or_default());
            // Claims the kind again in a new generation, because a promoted standby or a restored copy may
            // lack the claim. This process cannot record promises in that generation until `set_generation`
            // below has run.
            if generation != self.journal.generation() {
                self.claim_kind(kind).await?;
            }
            self.journal.set_generation(generation);
            let processes = rows.iter().filter(|row| column(Some(row), 0) == "process");
            let addresses: Vec<String> = processes.map(|row| column(Some(row), 1).to_owned()).collect();
            // A restarted process and its dead predecessor count once.
            self.start.check_limits(addresses.chunk_by(PartialEq::eq).count());
            return Ok(SharedState {
                witness: Witness {
                    generation,
                    position: Position(value(2).parse().unwrap_or_default()),
                },
                is_confirmed: value(4) == "t",
                identity: value(5).parse().ok(),
                closed: value(6).parse().ok(),
                addresses,
            });
        }
    }

    /// Whether another process has sent a heartbeat recently.
    pub(super) async fn has_live_peer(&self) -> Result<bool, ResourceError> {
        let peers = self
            .server
            .rows(&tables::select_live_peers(&self.server.names))
            .await?;
        Ok(!peers.is_empty())
    }

    /// Kills the sessions of a process whose heartbeat is overdue. Deletes its row last, so that another
    /// process can retry an interrupted call. Deletes the row even if the server refuses the kill, because
    /// otherwise every heartbeat would retry the kill.
    async fn fence(&self, process: &str, address: &str) -> Result<(), ResourceError> {
        let names = &self.server.names;
        log_fencing(&names.participant, address, self.server.fence(process).await);
        self.server
            .send_heartbeat(&tables::evict(names, process))
            .await
            .map(drop)
    }

    /// Returns the promises that have a record.
    pub(crate) async fn filter_recorded(
        &self,
        promises: Vec<TransactionId>,
    ) -> Result<Vec<TransactionId>, ResourceError> {
        // Avoids the query if there are no promises, because this runs every second, and the table has many
        // dead rows.
        if promises.is_empty() {
            return Ok(promises);
        }
        let recorded = tables::select_recorded(&self.server.names, &promises);
        let rows = self.server.rows(&recorded).await?;
        let read = |row: &SimpleQueryRow| column(Some(row), 0).parse().ok();
        Ok(rows.iter().filter_map(read).collect())
    }

    /// Writes the record of a promise. After a restart of the server it waits until the cluster has confirmed
    /// the data.
    pub(crate) async fn record(
        &self,
        transaction: TransactionId,
        record: Bytes,
        application: &str,
    ) -> RecordResult {
        let deadline = Instant::now() + self.confirmation_timeout;
        loop {
            let others = self.branches.record(transaction);
            let recorded = self
                .journal
                .record(&self.server, transaction, record.clone(), application, others)
                .await;
            if !matches!(recorded, RecordResult::Unconfirmed) || Instant::now() > deadline {
                return recorded;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Reads the state of a transaction. `also` is an additional query about the transaction, whose rows have
    /// the same format.
    pub(crate) async fn find(&self, transaction: TransactionId, also: &str) -> Result<Lookup, ResourceError> {
        let _permit = self.lookups.acquire().await;
        self.end_interrupted(transaction).await?;
        self.read_state(transaction, also).await
    }

    /// Like [`find`](Self::find), but does not read the table of marks if the transaction is prepared.
    /// Maintenance such as `VACUUM FULL` may be queued for a lock on that table, blocked by this very
    /// transaction.
    pub(super) async fn find_prepared(&self, transaction: TransactionId) -> Result<Lookup, ResourceError> {
        let _permit = self.lookups.acquire().await;
        self.end_interrupted(transaction).await?;
        let probe = lookups::probe(&self.server.names, transaction);
        if self.server.rows(&probe).await?.is_empty() {
            return self.read_state(transaction, "").await;
        }
        let find = lookups::find_promise(&self.server.names, transaction);
        let rows = self.server.rows(&find).await?;
        match self.interpret(transaction, &rows).await? {
            promised @ Lookup::Promised { .. } => Ok(promised),
            // Repeats all reads, because the transaction may have been prepared or ended since the first one.
            _ => self.read_full_state(transaction, "").await,
        }
    }

    /// See [`lookups::find_effects`].
    pub(super) async fn may_have_effects(
        &self,
        kind: PromiseKind,
        transaction: TransactionId,
    ) -> Result<bool, ResourceError> {
        let _permit = self.lookups.acquire().await;
        let find = lookups::find_effects(&self.server.names, kind, transaction);
        Ok(!self.server.rows(&find).await?.is_empty())
    }

    /// Kills the connection of an interrupted call, because the server may still execute its promise.
    pub(super) async fn end_interrupted(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        if let Some(application) = self.branches.interrupted(transaction) {
            self.server.end_connection(&application).await?;
            self.branches.remove(transaction);
        }
        Ok(())
    }

    /// Tries the cheap queries for an unlocked branch first.
    async fn read_state(&self, transaction: TransactionId, also: &str) -> Result<Lookup, ResourceError> {
        let find = lookups::find_unlocked(&self.server.names, transaction, also);
        let rows = self.server.rows(&find).await?;
        if column(rows.first(), 0) == "locked" {
            return self.read_full_state(transaction, also).await;
        }
        match self.interpret(transaction, &rows).await? {
            // Rare, and checked against the server's list, because a transaction that was prepared by hand
            // has no lock.
            Lookup::Unprepared { .. } => self.read_full_state(transaction, also).await,
            found => Ok(found),
        }
    }

    async fn read_full_state(&self, transaction: TransactionId, also: &str) -> Result<Lookup, ResourceError> {
        let find = lookups::find(&self.server.names, transaction, also);
        let rows = self.server.rows(&find).await?;
        self.interpret(transaction, &rows).await
    }

    /// Interprets the rows of [`lookups`].
    async fn interpret(
        &self,
        transaction: TransactionId,
        rows: &[SimpleQueryRow],
    ) -> Result<Lookup, ResourceError> {
        // The last row of a kind is the most recent.
        let row = |kind| rows.iter().rfind(|row| column(Some(row), 0) == kind);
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
        let committed = row("mark").map(|mark| {
            let request = hex::decode(column(Some(mark), 1))
                .ok()
                .and_then(|hash| hash.try_into().ok());
            request.map_or(RequestHash::NONE, RequestHash::from_bytes)
        });
        let held = row("held");
        let reading = JournalReading {
            record: match (promise, row("prepared")) {
                (Some(promise), Some(_)) => PromiseRecord::Prepared(promise),
                (Some(promise), None) => PromiseRecord::Unprepared(promise),
                (None, _) => PromiseRecord::Absent,
            },
            committed,
            watermark: Watermark::new(column(journal, 3).parse().ok()),
            is_locked: held.is_some(),
        };
        Ok(match reading.verdict(transaction) {
            JournalVerdict::Promised((witness, record)) => {
                // Waits until the promise is durable, because a synchronous standby may not have it yet.
                self.server.rows(&tables::WAIT_FOR_DISK).await?;
                Lookup::Promised { witness, record }
            }
            JournalVerdict::Committed { request } => Lookup::Committed { request },
            JournalVerdict::Closed { below } => Lookup::Closed { below },
            JournalVerdict::Held => Lookup::Held {
                by: self.resolve_holder(column(held, 2)).await?,
            },
            JournalVerdict::Unprepared((witness, record)) => Lookup::Unprepared { witness, record },
            JournalVerdict::Nothing => Lookup::Nothing,
        })
    }

    /// The address of the process that owns this connection. None if the owner is this process, is dead, or
    /// was replaced by a later process at the same address. Kills the connection of a dead process.
    async fn resolve_holder(&self, application: &str) -> Result<Option<String>, ResourceError> {
        let names = &self.server.names;
        let Some(process) = names
            .process_of(application)
            .filter(|process| *process != names.incarnation)
        else {
            return Ok(None);
        };
        let address = lookups::address_of(names, &process.to_string());
        let rows = self.server.rows(&address).await?;
        let Some(row) = rows.first() else {
            let ended = timeout(SESSION_END_TIMEOUT, self.server.end_connection(application)).await;
            ended.unwrap_or(Ok(()))?;
            return Ok(None);
        };
        // A restarted process has the same address as its predecessor, but not its branches. If it were
        // called for this branch, it would vote No, or wait for itself.
        let is_replaced = column(Some(row), 1) == "t";
        Ok((!is_replaced).then(|| column(Some(row), 0).to_owned()))
    }

    /// Rolls back a promise of any process, after the decision Abort.
    pub(crate) async fn roll_back_promise(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        // Read before the rollback, because the prepared transaction locks the branch until then. Afterwards
        // another process may write a record for a late Prepare.
        let version = tables::version_of(&self.server.names, transaction);
        let rows = self.server.rows(&version).await?;
        if self.server.roll_back(transaction).await?
            && let Ok(position) = column(rows.first(), 0).parse().map(Position)
            && let Ok(tag) = column(rows.first(), 1).parse()
        {
            self.forget_record(transaction, RecordVersion { position, tag })
                .await?;
        }
        Ok(())
    }

    /// Deletes the record of a promise that was not made, or was rolled back. Deletes only this version,
    /// because the branch is unlocked, and another process may have promised it since.
    pub(super) async fn forget_record(
        &self,
        transaction: TransactionId,
        version: RecordVersion,
    ) -> Result<(), ResourceError> {
        let delete = tables::delete_record(&self.server.names, transaction, version);
        self.server.rows(&delete).await.map(drop)
    }
}
