//! Reservations in the journal that several processes of a participant share.
//!
//! The record of a promise is committed asynchronously, just before the reservation, whose forced write makes
//! it durable, too.

use std::sync::Arc;

use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, RequestHash};
use unanimo_participant::shared_journal::{JournalFuture, Lookup, Promise, SharedJournal, SharedState};
use unanimo_participant::{Bytes, ResourceError, TransactionId};
use unanimo_sql::postgres::driver::Driver;

use super::decision::commit;
use crate::branch::refusal::{not_open, refuse_promise, refuse_unrecorded};
use crate::database::Database;
use crate::promise::{ORPHAN_AGE, PromiseKind};
use crate::reservation_table as table;

pub(super) struct ReservationJournal<D: Driver>(pub(super) Arc<Database<D>>);

impl<D: Driver> SharedJournal for ReservationJournal<D> {
    fn heartbeat<'a>(&'a self, address: &'a str) -> JournalFuture<'a, SharedState> {
        Box::pin(async move {
            self.0.start_reserving().await?;
            self.0.send_heartbeat(address, PromiseKind::Reserved).await
        })
    }

    fn confirm(&self, generation: Generation, identity: Option<ClusterIdentity>) -> JournalFuture<'_, ()> {
        Box::pin(self.0.journal().confirm(generation, identity))
    }

    fn leave(&self) -> JournalFuture<'_, ()> {
        Box::pin(self.0.journal().leave())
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
        Box::pin(async move {
            let reservation = table::find(&self.0.server().names, transaction);
            self.0.journal().find(transaction, &reservation).await
        })
    }

    fn lock(&self, transaction: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(self.0.lock(transaction))
    }

    fn unlock(&self, transaction: TransactionId) -> JournalFuture<'_, bool> {
        Box::pin(async move { Ok(self.0.roll_back_open(transaction).await) })
    }

    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>> {
        Box::pin(async move {
            let database = &self.0;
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
            let server = self.0.server();
            let settle = table::settle(&server.names, transaction, request);
            server.rows(&settle).await.map(drop)
        })
    }

    fn sync(&self) -> JournalFuture<'_, Witness> {
        Box::pin(self.0.journal().sync())
    }

    fn close_below(&self, below: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(self.0.journal().close_below(PromiseKind::Reserved, below))
    }
}

impl<D: Driver> ReservationJournal<D> {
    async fn commit_reservation(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> Result<Promise, ResourceError> {
        let database = &self.0;
        let Some(mut session) = database.branches().take_open(transaction) else {
            return Ok(Promise::No { reason: not_open() });
        };
        let call = database.branches().call(transaction, session.application.clone());
        let recorded = database
            .journal()
            .record(transaction, record, &session.application)
            .await;
        let witness = match recorded.position() {
            Ok(witness) => witness,
            Err(reason) => return refuse_unrecorded(reason, session, call).await,
        };
        let promise = table::promise(&database.server().names, request);
        match commit(database.server(), &mut session, &promise).await {
            Ok(()) => {
                call.finish(None);
                session.end();
                Ok(Promise::Yes(witness))
            }
            // Keeps the record. Without a reservation it has no effect, and it is deleted once the watermark
            // passes the transaction.
            Err(refused) => refuse_promise(database.server(), refused, session, call).await,
        }
    }
}
