//! The table that binds this database to a participant's data folder.

use std::sync::Arc;

use futures::future::BoxFuture;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Row, from_row_opt};
use unanimo_participant::{Binding, BindingTable, ResourceError, TransactionId};
use unanimo_sql::mariadb::server_error::ServerError;
use unanimo_sql::schema::BINDINGS;

use crate::branch::sweep::PromiseSource;
use crate::checks::prepare_tables;
use crate::connections::failure::{NO_TABLE, try_with_timeout, unavailable, with_timeout};
use crate::connections::session::BEGIN;

pub(crate) struct Bindings<S>(pub(crate) Arc<S>);

impl<S: PromiseSource> BindingTable for Bindings<S> {
    fn is_promise_lost(&self, transaction: TransactionId) -> BoxFuture<'_, Result<bool, ResourceError>> {
        Box::pin(async move {
            // The mark is read second, because a commit in between replaces the promise by it.
            Ok(!self.0.list().await?.contains(&transaction)
                && !self.0.database().has_mark(transaction).await?)
        })
    }

    fn open(&self) -> BoxFuture<'_, Result<Option<Binding>, ResourceError>> {
        Box::pin(async {
            // Avoids the pools, because their first use kills the connections of earlier runs.
            let mut connection = self.0.database().target().connect().await.map_err(unavailable)?;
            let created = prepare_tables(&mut connection, &BINDINGS).await;
            created.map_err(|error| match error {
                ServerError::Query(_) => unavailable(error),
                refused => ResourceError::failed(refused),
            })?;
            let select = Binding::select_sql(&self.0.database().names().owner());
            let row = with_timeout(connection.query_first(select)).await?;
            // Ignores a failed disconnect, because the socket closes either way.
            let _ = with_timeout(connection.disconnect()).await;
            row.map_err(unavailable)?.map(parse).transpose()
        })
    }

    fn advance(&self, binding: Binding) -> BoxFuture<'_, Result<Option<Binding>, ResourceError>> {
        let advance = binding.advance_sql(
            &self.0.database().names().owner(),
            "on duplicate key update version = version",
        );
        Box::pin(async move {
            let session = self.0.database().begin_finishing(BEGIN).await?;
            let mut rows = match with_timeout(session.rows(&advance)).await? {
                Err(failure) if failure.has_code(NO_TABLE) => Vec::new(),
                rows => rows?,
            };
            try_with_timeout(session.run("commit")).await?;
            session.end();
            rows.pop().map(parse).transpose()
        })
    }
}

fn parse(row: Row) -> Result<Binding, ResourceError> {
    let (folder, version) = from_row_opt(row).map_err(unavailable)?;
    Ok(Binding { folder, version })
}
