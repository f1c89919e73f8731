//! Checks at the participant's start that the server supports the chosen kind of promises (prepared
//! transactions or reservations), and holds no promises of the other kind. Checks the server's limits again
//! when more processes serve the participant.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::OnceCell;
use unanimo_participant::ResourceError;
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::server_error::ServerError;
use unanimo_sql::postgres::target::with_setup_timeout;
use unanimo_sql::schema::{RESERVATIONS, Schema, prepare};

use super::check::CheckedServer;
use super::other_schemas::list_own_prepared;
use crate::connections::pool::Pool;
use crate::limits::ProcessDemand;
use crate::promise::PromiseKind;
use crate::reservation_table as table;
use crate::server::Server;

pub(crate) struct StartCheck {
    server: Arc<Server>,
    checked: CheckedServer,
    demand: ProcessDemand,
    /// The size of the pool that confirms and cancels reservations.
    decision_connections: usize,
    /// The size of the pool for holds. Zero until holds are enabled.
    hold_connections: AtomicUsize,
    /// The highest number of concurrent processes so far.
    max_processes: AtomicUsize,
    promises: OnceCell<PromiseKind>,
}

impl StartCheck {
    pub(crate) fn new(
        server: Arc<Server>,
        checked: CheckedServer,
        demand: ProcessDemand,
        decision_connections: usize,
    ) -> Self {
        Self {
            server,
            checked,
            demand,
            decision_connections,
            hold_connections: AtomicUsize::new(0),
            max_processes: AtomicUsize::new(0),
            promises: OnceCell::new(),
        }
    }

    /// The kind of promises with which the participant has started. Defaults to prepared transactions before
    /// the start.
    pub(crate) fn kind(&self) -> PromiseKind {
        self.promises.get().copied().unwrap_or(PromiseKind::Prepared)
    }

    /// Whether the participant has started with reservations.
    pub(crate) fn reserves(&self) -> bool {
        self.kind() == PromiseKind::Reserved
    }

    /// Makes the participant store its promises as prepared transactions. Idempotent.
    pub(crate) async fn start_preparing(&self) -> Result<(), ResourceError> {
        let started = self.promises.get_or_try_init(|| async {
            if let Some(setting) = &self.checked.no_slots {
                return Err(ResourceError::failed(ServerError::Settings(vec![setting.clone()])));
            }
            let exists = self.server.rows(table::IS_READABLE).await?;
            if column(exists.first(), 0) == "t" && !table::list_open(&self.server).await?.is_empty() {
                return Err(ResourceError::unavailable(
                    "an earlier run has left reservations, which only a Reservation can confirm or cancel: run the service \
                     with Postgres::reservation until all its transactions have ended. Without a data folder \
                     a switch also needs a new participant name",
                ));
            }
            self.check_limits(1);
            Ok(PromiseKind::Prepared)
        });
        started.await.map(drop)
    }

    /// Makes the participant store its promises as reservations. Idempotent.
    pub(crate) async fn start_reserving<D: Driver>(&self, decisions: &Pool<D>) -> Result<(), ResourceError> {
        let started = self.promises.get_or_try_init(|| async {
            let demand = self.demand.reserving(self.decision_connections);
            let too_low = self.checked.limits.too_low(demand, 1);
            if !too_low.is_empty() {
                return Err(ResourceError::failed(ServerError::Settings(too_low)));
            }
            self.prepare_tables(&RESERVATIONS).await?;
            if !list_own_prepared(&self.server).await?.is_empty() {
                return Err(ResourceError::unavailable(
                    "an earlier run has left prepared transactions, which keep their locks: run the service with \
                     Postgres::operation until all its transactions have ended. Without a data folder \
                     a switch also needs a new participant name",
                ));
            }
            // Opens a connection for decisions in advance. Otherwise this process could vote Yes, and then be
            // unable to confirm because the server has reached its connection limit.
            let opened = decisions.open().await;
            opened.map_err(ResourceError::unavailable)?;
            Ok(PromiseKind::Reserved)
        });
        started.await.map(drop)
    }

    /// Counts the pool for holds towards the connections that this process may need, and warns if the
    /// server's limits are too low for it.
    pub(crate) fn count_hold_connections(&self, connections: usize) {
        self.hold_connections.store(connections, Ordering::Relaxed);
        self.warn_of_limits(self.max_processes.fetch_max(1, Ordering::Relaxed).max(1));
    }

    /// Warns if the server's limits are too low for this number of processes, once for each new maximum.
    pub(crate) fn check_limits(&self, processes: usize) {
        if self.max_processes.fetch_max(processes, Ordering::Relaxed) < processes {
            self.warn_of_limits(processes);
        }
    }

    fn warn_of_limits(&self, processes: usize) {
        let holds = self.hold_connections.load(Ordering::Relaxed);
        // Holds need reservations, and may be enabled before the participant starts.
        let demand = match self.reserves() || holds > 0 {
            true => self.demand.reserving(self.decision_connections + holds),
            false => self.demand,
        };
        for setting in self.checked.limits.too_low(demand, processes) {
            let participant = &self.server.names.participant;
            tracing::warn!(%participant, processes, "the server's limits are too low for all processes under load: {setting}");
        }
    }

    /// Migrates and checks a group of tables that is created on first use.
    pub(crate) async fn prepare_tables(&self, group: &'static Schema) -> Result<(), ResourceError> {
        let lease = self.server.connection().await?;
        let prepared = with_setup_timeout(prepare(&mut &lease.connection.connection.client, &[group], &[]))
            .await
            .map_err(ResourceError::unavailable)?;
        prepared.map_err(|error| match error.is_transient() {
            true => ResourceError::unavailable(ServerError::from(error)),
            false => ResourceError::failed(ServerError::from(error)),
        })?;
        lease.release();
        Ok(())
    }
}
