//! Checks at the start of the participant that the server supports its kind of promises, and has none of the other kind.

use unanimo_participant::ResourceError;

use super::check::{ServerError, create_unpartitioned};
use crate::branch::database::{Database, Promises};
use crate::connections::connection::column;
use crate::connections::driver::Driver;
use crate::reservation::table;

impl<D: Driver> Database<D> {
    /// Makes the participant store its promises as prepared transactions. Idempotent.
    pub(crate) async fn start_preparing(&self) -> Result<(), ResourceError> {
        let started = self.promises.get_or_try_init(|| async {
            if let Some(setting) = &self.too_few_slots {
                return Err(ResourceError::failed(ServerError::Settings(vec![setting.clone()])));
            }
            let exists = self.server.rows(table::IS_READABLE).await?;
            if column(exists.first(), 0) == "t" && !self.reservations().await?.is_empty() {
                return Err(ResourceError::unavailable(
                    "an earlier run has left reservations, which only a Reservation can confirm or cancel: start the service \
                     with Postgres::reservation, until all its transactions have ended",
                ));
            }
            Ok(Promises::Prepared)
        });
        started.await.map(drop)
    }

    /// Makes the participant store its promises as reservations. Idempotent.
    pub(crate) async fn start_reserving(&self) -> Result<(), ResourceError> {
        let started = self.promises.get_or_try_init(|| async {
            let demand = self.demand.reserving(self.decisions.size);
            let too_low = self.limits.too_low(demand, 1);
            if !too_low.is_empty() {
                return Err(ResourceError::failed(ServerError::Settings(too_low)));
            }
            self.create_table(table::TABLE, table::CREATE).await?;
            if !self.server.prepared().await?.is_empty() {
                return Err(ResourceError::unavailable(
                    "an earlier run has left prepared transactions, which keep their locks: start the service with \
                     Postgres::operation, until all its transactions have ended",
                ));
            }
            // Otherwise this process could promise at a server that takes no more connections, and be unable to confirm.
            let opened = self.decisions.open().await;
            opened.map_err(ResourceError::unavailable)?;
            Ok(Promises::Reserved)
        });
        started.await.map(drop)
    }

    /// Creates a table if it is missing, and checks that the role may use it.
    pub(crate) async fn create_table(
        &self,
        table: &'static str,
        statement: &str,
    ) -> Result<(), ResourceError> {
        let lease = self.server.connection().await?;
        let created = create_unpartitioned(&lease.connection.connection, table, statement).await;
        created.map_err(|error| match error {
            ServerError::Query(_) => ResourceError::unavailable(error),
            refused => ResourceError::failed(refused),
        })?;
        lease.give_back();
        Ok(())
    }
}
