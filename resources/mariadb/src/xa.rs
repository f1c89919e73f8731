//! XA: the service's SQL runs in a transaction, which the server prepares before the vote.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use unanimo_core::{Reason, Vote};
use unanimo_participant::database::queries::{self, Queries};
use unanimo_participant::database::{Handlers, Operations, is_ticket};
use unanimo_participant::{
    BindingTable, Bytes, Durable, Enlistment, JoinError, LockHolder, Preparation, ResourceError,
    ResourceManager, TransactionId, parse_operation, refusal_reason,
};
use unanimo_sql::BoxError;
use unanimo_sql::mariadb::sql::Sql;

use crate::bindings::Bindings;
use crate::branch::xa::XaBranches;
use crate::names::Redo;

/// The service's function that executes an operation, with the operation's type erased.
type Run = Arc<dyn Fn(Sql, Bytes) -> BoxFuture<'static, Result<Vote, BoxError>> + Send + Sync>;

/// The queries of one call in an interactive transaction.
type BoxedQueries = Box<dyn FnOnce(Sql) -> BoxFuture<'static, Result<Vote, BoxError>> + Send>;

/// The resource manager of a service whose SQL runs in XA transactions. Clones share its connections.
#[derive(Clone)]
pub struct Xa {
    branches: Arc<XaBranches>,
    operations: Operations<Run>,
    handlers: Arc<Handlers<BoxedQueries>>,
}

impl Xa {
    pub(crate) fn new(branches: Arc<XaBranches>) -> Self {
        Self {
            branches,
            operations: Operations::default(),
            handlers: Arc::default(),
        }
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
    /// **An operation must change each row that its Yes depends on.** A crash of the server releases the
    /// locks on rows that were locked (`FOR UPDATE`) but not changed. MariaDB releases shared locks even
    /// when it prepares the branch, except at the serializable level.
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
        F: AsyncFnOnce(&mut Sql, O) -> Result<Vote, BoxError>,
        F: for<'a> Queries<'a, Sql, (O,), Read = Vote> + Clone + Sync + 'static,
    {
        let run = queries::json(run);
        let lend: Run = Arc::new(move |mut sql, arguments| {
            let run = Arc::clone(&run);
            async move { run(&mut sql, arguments).await }.boxed()
        });
        self.operations.add(name, lend);
        self
    }

    /// Like [`on`](Self::on), without a name: the function gets the whole JSON of each operation that has no
    /// registered name.
    #[must_use]
    pub fn operation<O, F, R>(self, run: F) -> Self
    where
        O: DeserializeOwned,
        F: Fn(Sql, O) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Vote, BoxError>> + Send + 'static,
    {
        self.with(Arc::new(move |sql, operation| {
            match parse_operation(&operation) {
                Ok(operation) => run(sql, operation).boxed(),
                Err(error) => ready(Ok(refusal_reason(&error).into())).boxed(),
            }
        }))
    }

    /// Like [`operation`](Self::operation), for operations in any other format.
    #[must_use]
    pub fn operation_bytes<F, R>(self, run: F) -> Self
    where
        F: Fn(Sql, Bytes) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Vote, BoxError>> + Send + 'static,
    {
        self.with(Arc::new(move |sql, operation| run(sql, operation).boxed()))
    }

    fn with(mut self, run: Run) -> Self {
        self.operations.set_unnamed(run);
        self
    }

    /// Runs the queries of a method that is called within an interactive transaction, and returns their
    /// result. Later methods of the transaction see the changes of these queries; other transactions see them
    /// after the commit.
    ///
    /// An error aborts the whole transaction. To refuse, return a [`Reason`] as the error, such as
    /// [`Reason::refuse`]. [`JoinLayer`](unanimo_participant::JoinLayer) adds the enlistment to the request.
    ///
    /// ```no_run
    /// # use tonic::{Request, Response, Status};
    /// # use unanimo_mariadb::{Reason, Sql, Xa, mysql_async::prelude::*};
    /// # use unanimo_participant::Enlistment;
    /// async fn take_seat(xa: &Xa, request: Request<String>) -> Result<Response<u32>, Status> {
    ///     let enlistment = Enlistment::of(&request)?.clone();
    ///     let traveller = request.into_inner();
    ///     let seat = xa.join(&enlistment, async move |mut sql: Sql| {
    ///         let free = "select seat from seats where traveller is null limit 1 for update";
    ///         let seat: u32 = sql.query_first(free).await?.ok_or(Reason::from("the train is full"))?;
    ///         sql.exec_drop("update seats set traveller = ? where seat = ?", (traveller, seat)).await?;
    ///         Ok(seat)
    ///     });
    ///     Ok(Response::new(seat.await?))
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// [`JoinError`] describes the effect on the transaction. It can be converted into a status for the
    /// caller.
    pub async fn join<T, F, R>(&self, enlistment: &Enlistment, queries: F) -> Result<T, JoinError>
    where
        T: Send + 'static,
        F: FnOnce(Sql) -> R + Send + 'static,
        R: Future<Output = Result<T, BoxError>> + Send + 'static,
    {
        let (sender, mut read) = oneshot::channel();
        let ticket = self.handlers.insert(Box::new(|sql| {
            Box::pin(async move {
                // The send fails only if the caller was cancelled and needs no result.
                let _ = sender.send(queries(sql).await?);
                Ok(Vote::Yes)
            })
        }));
        enlistment.join(ticket.operation.clone()).await?;
        // There is no result if another resource manager received the ticket, because the queries then never
        // ran.
        read.try_recv().map_err(|_| JoinError::Refused {
            reason: Reason::failed("the enlistment belongs to a participant with another resource manager"),
        })
    }

    async fn run(&self, transaction: TransactionId, operation: Bytes) -> Result<Preparation, ResourceError> {
        if is_ticket(&operation) {
            return match self.handlers.take(&operation) {
                Ok(queries) => self.branches.run(transaction, queries).await,
                Err(ended) => Ok(ended.into()),
            };
        }
        match self.operations.route(operation) {
            Ok((run, argument)) => self.branches.run(transaction, |sql| run(sql, argument)).await,
            Err(reason) => Ok(reason.into()),
        }
    }
}

impl ResourceManager for Xa {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.run(transaction, operation).await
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
        self.branches.promise(transaction).await
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        let Some(Redo::Prepared(incarnation)) = Redo::parse(&redo) else {
            let error = "unknown redo format: written by another resource manager or a later version";
            return Err(ResourceError::promise_lost(error));
        };
        self.branches.commit(transaction, incarnation).await
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        let prepared_by = match redo.as_deref().and_then(Redo::parse) {
            Some(Redo::Prepared(incarnation)) => incarnation,
            Some(Redo::Reserved) | None => self.branches.database().names().incarnation,
        };
        self.branches.abort(transaction, prepared_by).await
    }

    async fn restore(&self, transaction: TransactionId, _: Bytes) -> Result<(), ResourceError> {
        self.branches.database().restore(transaction).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        let database = self.branches.database();
        database.take_over().await?;
        database.end_interrupted().await?;
        if !database.reservations().await?.is_empty() {
            return Err(ResourceError::unavailable(
                "an earlier run has left reservations, which XA cannot confirm or cancel: run the service with \
                 MariaDb::reservation until all its transactions have ended",
            ));
        }
        let prepared = database.recover().await?;
        // An earlier run may have died between an `XA ROLLBACK` and its flush. This run acknowledges that
        // abort without a statement.
        database.flush().await?;
        for (transaction, _) in &prepared {
            database.branches().insert_earlier(*transaction);
        }
        Ok(prepared.into_iter().map(|(transaction, _)| transaction).collect())
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.branches.database().forget(transactions).await
    }

    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        self.branches.lock_holders(transaction).await
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        Some(Arc::new(Bindings(Arc::clone(&self.branches))))
    }
}
