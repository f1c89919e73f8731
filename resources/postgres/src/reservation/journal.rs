//! Reservations in the journal that several processes of a participant share.
//!
//! The record of a promise is committed asynchronously, just before the reservation, whose forced write makes
//! it durable, too.

use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, RequestHash};
use unanimo_participant::database::reservations;
use unanimo_participant::shared_journal::{JournalFuture, Lookup, Promise, SharedJournal, SharedState};
use unanimo_participant::{Bytes, TransactionId};
use unanimo_sql::postgres::driver::Driver;

use super::Reservations;
use crate::promise::{ORPHAN_AGE, PromiseKind};
use crate::reservation_table as table;

pub(super) struct ReservationJournal<R, D: Driver>(pub(super) Reservations<R, D>);

impl<R: 'static, D: Driver> SharedJournal for ReservationJournal<R, D> {
    fn heartbeat<'a>(&'a self, address: &'a str) -> JournalFuture<'a, SharedState> {
        Box::pin(async move {
            self.0.database.start_reserving().await?;
            self.0
                .database
                .send_heartbeat(address, PromiseKind::Reserved)
                .await
        })
    }

    fn confirm(&self, generation: Generation, identity: Option<ClusterIdentity>) -> JournalFuture<'_, ()> {
        Box::pin(self.0.database.journal().confirm(generation, identity))
    }

    fn leave(&self) -> JournalFuture<'_, ()> {
        Box::pin(self.0.database.journal().leave())
    }

    fn promise(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> JournalFuture<'_, Promise> {
        Box::pin(reservations::promise(&self.0, transaction, request, record))
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        Box::pin(async move {
            let reservation = table::find(&self.0.database.server().names, transaction);
            self.0.database.journal().find(transaction, &reservation).await
        })
    }

    fn lock(&self, transaction: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(self.0.database.lock(transaction))
    }

    fn unlock(&self, transaction: TransactionId) -> JournalFuture<'_, bool> {
        Box::pin(async move { Ok(self.0.database.roll_back_open(transaction).await) })
    }

    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>> {
        Box::pin(async move {
            let database = &self.0.database;
            database.journal().clean_up(PromiseKind::Reserved).await?;
            let waiting = table::list_open(database.server()).await?.into_iter();
            let old = waiting.filter(|one| one.age > ORPHAN_AGE);
            database
                .journal()
                .filter_recorded(old.map(|one| one.transaction).collect())
                .await
        })
    }

    fn settle(&self, transaction: TransactionId, request: RequestHash) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let server = self.0.database.server();
            let settle = table::settle(&server.names, transaction, request);
            server.rows(&settle).await.map(drop)
        })
    }

    fn sync(&self) -> JournalFuture<'_, Witness> {
        Box::pin(self.0.database.journal().sync())
    }

    fn close_below(&self, below: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(
            self.0
                .database
                .journal()
                .close_below(PromiseKind::Reserved, below),
        )
    }
}
