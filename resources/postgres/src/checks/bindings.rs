//! The table that binds this database to a participant's data folder.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio_postgres::error::SqlState;
use unanimo_participant::{Binding, BindingTable, ResourceError, TransactionId};
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::error_codes::has_code;
use unanimo_sql::schema::BINDINGS;

use super::failover::FailoverCheck;
use super::start::StartCheck;
use crate::marks::FORCE_SYNCHRONOUS_COMMIT;
use crate::promise::PromiseKind;
use crate::reservation_table::has_reserved;
use crate::server::Server;

pub(crate) struct Bindings<D: Driver> {
    server: Arc<Server>,
    start: Arc<StartCheck>,
    failover: Arc<FailoverCheck<D>>,
}

impl<D: Driver> Bindings<D> {
    pub(crate) fn new(
        server: &Arc<Server>,
        start: &Arc<StartCheck>,
        failover: &Arc<FailoverCheck<D>>,
    ) -> Self {
        Self {
            server: Arc::clone(server),
            start: Arc::clone(start),
            failover: Arc::clone(failover),
        }
    }

    async fn query(&self, statements: &str) -> Result<Option<Binding>, ResourceError> {
        let mut rows = match self.server.execute(statements).await? {
            Err(error) if has_code(&error, &SqlState::UNDEFINED_TABLE) => return Ok(None),
            rows => rows.map_err(ResourceError::unavailable)?,
        };
        let Some(row) = rows.pop() else {
            return Ok(None);
        };
        let number = |index| {
            column(Some(&row), index)
                .parse()
                .map_err(ResourceError::unavailable)
        };
        Ok(Some(Binding {
            folder: number(0)?,
            version: number(1)?,
        }))
    }
}

impl<D: Driver> BindingTable for Bindings<D> {
    fn open(&self) -> BoxFuture<'_, Result<Option<Binding>, ResourceError>> {
        Box::pin(async {
            self.start.prepare_tables(&BINDINGS).await?;
            self.query(&Binding::select_sql(&self.server.names.owner())).await
        })
    }

    fn advance(&self, binding: Binding) -> BoxFuture<'_, Result<Option<Binding>, ResourceError>> {
        let advance = binding.advance_sql(&self.server.names.owner(), "on conflict do nothing");
        let durably = format!("select where {FORCE_SYNCHRONOUS_COMMIT} is null; {advance}");
        Box::pin(async move {
            // A higher version on a server that lacks commits would make the complete data look like an old
            // copy.
            self.failover.check_server().await?;
            self.query(&durably).await
        })
    }

    fn is_promise_lost(&self, transaction: TransactionId) -> BoxFuture<'_, Result<bool, ResourceError>> {
        Box::pin(async move {
            Ok(!match self.start.kind() {
                PromiseKind::Reserved => has_reserved(&self.server, transaction).await?,
                // The mark is read second, because a commit in between replaces the prepared transaction by
                // it.
                PromiseKind::Prepared => {
                    let prepared = self.server.prepared().await?;
                    prepared.iter().any(|one| one.transaction == transaction)
                        || self.server.has_mark(transaction).await?
                }
            })
        })
    }
}
