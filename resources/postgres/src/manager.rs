//! The resource manager of services on PostgreSQL: one-shot operations, interactive queries, and
//! reservations.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use unanimo_core::{Reason, Vote};
use unanimo_participant::database::queries::{self, BoxedQueries, Queries, Run, VoteResult};
use unanimo_participant::database::reservations::escrow::{Escrow, EscrowError};
use unanimo_participant::database::reservations::{BatchReservation, Service};
use unanimo_participant::database::tickets::{Agent, Claims};
use unanimo_participant::database::{Handlers, Operations, is_ticket};
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{
    BindingTable, Bytes, Durable, Enlistment, JoinError, LockHolder, ParticipantOptions, Preparation,
    ResourceError, ResourceManager, TransactionId,
};
use unanimo_sql::postgres::connection_string::ConnectionString;
use unanimo_sql::postgres::connector::ConnectError;
use unanimo_sql::postgres::driver::{Driver, create_driver};
use unanimo_sql::postgres::sql::TokioPostgres;
use unanimo_sql::postgres::target::{Target, with_setup_timeout};
use unanimo_sql::{BoxError, pool_size};

use crate::checks::check::{check, check_pooler};
use crate::checks::start::StartCheck;
use crate::connections::pool::Pool;
use crate::database::{Database, PreparedJournal};
use crate::limits::ProcessDemand;
use crate::names::{Incarnation, Names};
use crate::options::PostgresOptions;
use crate::promise::PromiseKind;
use crate::reservation::{OneAtATime, Reservation, Reservations, check_tables};
use crate::server::Server;
use crate::tickets::PostgresTickets;

/// Upper bound of the operation timeout, because `Duration::MAX` overflows an instant.
const MAX_OPERATION_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// The resource manager of a service with a PostgreSQL database and the driver `D`. Clones share its
/// connections.
pub struct PostgresManager<D: Driver> {
    database: Arc<Database<D>>,
    operations: Operations<Run<D::Connection>>,
    handlers: Arc<Handlers<BoxedQueries<D::Connection>>>,
}

/// The resource manager of a service that uses `tokio-postgres`.
pub type Postgres = PostgresManager<TokioPostgres>;

impl Postgres {
    /// The resource manager of `unanimo agent`. Installs the tables and functions for tickets.
    #[doc(hidden)]
    pub async fn agent(
        self,
    ) -> Result<Agent<Reservations<Claims<PostgresTickets>>, PostgresTickets>, BoxError> {
        let tickets = PostgresTickets::install(Arc::clone(&self.database)).await?;
        Ok(Agent::new(
            self.batch_reservation(Claims(tickets.clone())),
            tickets,
        ))
    }
}

impl<D: Driver> Clone for PostgresManager<D> {
    fn clone(&self) -> Self {
        Self {
            database: Arc::clone(&self.database),
            operations: self.operations.clone(),
            handlers: Arc::clone(&self.handlers),
        }
    }
}

impl<D: Driver> PostgresManager<D> {
    /// Connects, and checks that the server can keep the promises of the participant with these options.
    ///
    /// # Errors
    ///
    /// [`ConnectError`] has the remedy for each wrong setting. `max_prepared_transactions = 0` is an error
    /// only when the participant starts, because [`reservation`](Self::reservation) does not need the
    /// setting.
    pub async fn connect(
        url: impl Into<String>,
        participant: &ParticipantOptions,
    ) -> Result<Self, ConnectError> {
        Self::connect_with(PostgresOptions::new(url, participant)).await
    }

    /// Like [`connect`](Self::connect), with all options.
    ///
    /// # Errors
    ///
    /// As [`connect`](Self::connect).
    pub async fn connect_with(mut options: PostgresOptions) -> Result<Self, ConnectError> {
        options.operation_timeout = options.operation_timeout.min(MAX_OPERATION_TIMEOUT);
        options.connections = pool_size(options.connections);
        options.finishing_connections = pool_size(options.finishing_connections);
        let settings = ConnectionString::parse(&options.url)?;
        let names = Names {
            cluster: options.cluster.clone(),
            participant: options.participant.clone(),
            incarnation: Incarnation::random(),
        };
        let mut config = settings.config.clone();
        config.application_name(names.application());
        let mut target = Target::new(config, options.role.clone(), options.password_file.clone());
        target.passfile.clone_from(&settings.passfile);
        let own_driver = create_driver::<TokioPostgres>(&settings)?;
        let first = target.connect_first(&own_driver).await?;
        if target.is_pooled {
            with_setup_timeout(check_pooler(&first.connection, options.role.as_deref())).await??;
        }
        let checked = with_setup_timeout(check(&first.connection, &mut options)).await??;
        // Creates the service's driver here, so that an unsupported connection string is reported before the
        // first operation.
        let driver = create_driver::<D>(&settings)?;
        let checks_client = target.enable_dead_client_detection(&first).await?;
        // The first connection is not reused, because it lacks dead-client detection: if this machine failed,
        // its session would stay for hours.
        drop(first);
        let for_operations = target.connect(&driver).await?;
        let operations = Pool::new(driver, target, options.connections).with_low_priority();
        operations.add(for_operations);
        let pool = operations.sibling_with(Arc::new(own_driver), options.finishing_connections);
        let server = Arc::new(Server::new(names, pool));
        if options.shares_journal {
            server.connect_for_records().await?;
        }
        let start = StartCheck::new(
            Arc::clone(&server),
            checked,
            ProcessDemand::new(&options),
            options.finishing_connections,
        );
        Ok(Self {
            database: Database::open(&options, server, start, operations, checks_client),
            operations: Operations::default(),
            handlers: Arc::default(),
        })
    }

    /// Adds the function that executes the operation of this name, which an initiator calls with
    /// `.call(participant, name, arguments)`. The arguments are JSON. If they have a field that `O` lacks, or
    /// if no function has the name, this process does not understand the operation, and the leader asks the
    /// service's other processes.
    ///
    /// The function runs in an SQL transaction. Its changes are committed if it votes Yes, and all other
    /// participants do so as well. [`Vote::yes`] gives the initiator a result, and [`Vote::refuse`] a typed
    /// refusal. An error is a No: a constraint violation is a refusal, a lock conflict is busy, and any other
    /// error is a failure, after which the transaction may run again under its key.
    ///
    /// A plain Yes that has neither changed nor locked rows counts as `ReadOnly`.
    ///
    /// The function is cloned for each operation, with its captured values. After a failure it may run
    /// again for the same transaction, also in another process: only its SQL takes effect once, and the
    /// initiator gets the result of that run.
    ///
    /// # Panics
    ///
    /// If the name already has a function.
    #[must_use]
    #[track_caller]
    pub fn on<O, F>(mut self, name: &str, run: F) -> Self
    where
        O: DeserializeOwned,
        // Lets the compiler infer the type of a closure's first parameter.
        F: AsyncFnOnce(&mut D::Connection, O) -> Result<Vote, BoxError>,
        F: for<'a> Queries<'a, D::Connection, (O,), Read = Vote> + Clone + Sync + 'static,
    {
        self.operations.add(name, queries::json(run));
        self
    }

    /// Like [`on`](Self::on), without a name: the function gets the whole JSON of each operation that has no
    /// registered name.
    #[must_use]
    pub fn operation<O, F>(mut self, run: F) -> Self
    where
        O: DeserializeOwned,
        F: for<'a> Queries<'a, D::Connection, (O,), Read = Vote> + Clone + Sync + 'static,
    {
        self.operations.set_unnamed(queries::json(run));
        self
    }

    /// Like [`operation`](Self::operation), for operations in any other format.
    #[must_use]
    pub fn operation_bytes<F>(mut self, run: F) -> Self
    where
        F: for<'a> Queries<'a, D::Connection, (Bytes,), Read = Vote> + Clone + Sync + 'static,
    {
        self.operations.set_unnamed(queries::bytes(run));
        self
    }

    /// The resource manager of a service that makes a reservation for each operation, and confirms or cancels
    /// it after the decision. It does not use prepared transactions.
    #[must_use]
    pub fn reservation<R: Reservation<D::Connection>>(self, service: R) -> Reservations<R, D> {
        Reservations::new(self.database, Service::Single(Box::new(OneAtATime(service))))
    }

    /// Like [`reservation`](Self::reservation), for a service that takes the waiting operations together.
    #[must_use]
    pub fn batch_reservation<R: BatchReservation<D::Connection>>(self, service: R) -> Reservations<R, D> {
        Reservations::new(self.database, Service::Batched(Box::new(service)))
    }

    /// The resource manager of a service that debits and credits the balances in one of its tables. It makes
    /// reservations in batches, with the library's own SQL.
    ///
    /// # Errors
    ///
    /// The table is unsuitable, or cannot be read.
    pub async fn escrow(self, escrow: Escrow) -> Result<Reservations<Escrow, D>, EscrowError> {
        let table = check_tables(self.database.server(), escrow).await?;
        self.database.sessions().use_read_committed();
        Ok(Reservations::new(self.database, Service::Escrow(Box::new(table))))
    }

    /// Runs the queries of a method that is called within an interactive transaction, and returns their
    /// result. Later methods of the transaction see the changes of these queries; other transactions see them
    /// after the commit.
    ///
    /// An error aborts the whole transaction. To refuse, return a [`Reason`] as the error, such as
    /// [`Reason::refuse`]. [`JoinLayer`](unanimo_participant::JoinLayer) adds the enlistment to the request.
    /// `docs/guides/interactive.md` has an example.
    ///
    /// # Errors
    ///
    /// [`JoinError`] describes the effect on the transaction. It can be converted into a status for the
    /// caller.
    pub async fn join<T, F>(&self, enlistment: &Enlistment, queries: F) -> Result<T, JoinError>
    where
        T: Send + 'static,
        F: for<'a> Queries<'a, D::Connection, (), Read = T> + 'static,
    {
        let (sender, mut read) = oneshot::channel();
        let ticket = self.handlers.insert(Box::new(|sql| {
            D::watch_writes(sql);
            Box::pin(async move {
                // The send fails only if the caller was cancelled and needs no result.
                let _ = sender.send(queries.run(sql, ()).await?);
                Ok(Vote::Yes)
            })
        }));
        enlistment.join(ticket.operation.clone()).await?;
        // The channel is empty if the join went to another resource manager, which cannot run these queries.
        read.try_recv().map_err(|_| JoinError::Refused {
            reason: Reason::failed("the enlistment belongs to a participant with another resource manager"),
        })
    }

    async fn run(&self, transaction: TransactionId, operation: Bytes) -> Result<Preparation, ResourceError> {
        if is_ticket(&operation) {
            return match self.handlers.take(&operation) {
                Ok(queries) => self.database.run(transaction, queries).await,
                Err(ended) => Ok(ended.into()),
            };
        }
        // An operation that is not understood needs the branch's lock, too, because another process may
        // understand it, and may have promised the branch.
        match self.database.branches().is_known(transaction) {
            true => {
                self.database
                    .run(transaction, |sql| self.start(sql, &operation))
                    .await
            }
            false => {
                self.database
                    .run_first(transaction, |sql| self.start(sql, &operation))
                    .await
            }
        }
    }

    fn start<'a>(&self, sql: &'a mut D::Connection, operation: &Bytes) -> BoxFuture<'a, VoteResult> {
        D::watch_writes(sql);
        match self.operations.route(operation.clone()) {
            Ok((run, argument)) => run(sql, argument),
            Err(reason) => Box::pin(std::future::ready(Ok(reason.into()))),
        }
    }
}

impl<D: Driver> ResourceManager for PostgresManager<D> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let is_one_shot = !is_ticket(&operation);
        let vote = self.run(transaction, operation).await?;
        match is_one_shot {
            true => {
                self.database
                    .check_repetition(PromiseKind::Prepared, transaction, vote)
                    .await
            }
            false => Ok(vote),
        }
    }

    async fn extend(
        &self,
        transaction: TransactionId,
        _: Bytes,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.run(transaction, operation).await
    }

    async fn vote(&self, transaction: TransactionId, _: Bytes) -> Result<Preparation, ResourceError> {
        self.database.promise(transaction).await
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.database.commit(transaction, &redo).await
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        if self.database.shares_journal() && redo.is_some_and(|redo| redo.is_empty()) {
            return self.database.journal().roll_back_promise(transaction).await;
        }
        self.database.abort(transaction).await
    }

    async fn restore(&self, transaction: TransactionId, _: Bytes) -> Result<(), ResourceError> {
        self.database.restore(transaction).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.database.start_preparing().await?;
        self.database.prepared().await
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.database.forget(transactions).await
    }

    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        self.database.lock_holders(transaction).await
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.database.binding_table()
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        let shares_journal = self.database.shares_journal();
        shares_journal.then(|| Arc::new(PreparedJournal(Arc::clone(&self.database))) as _)
    }
}
