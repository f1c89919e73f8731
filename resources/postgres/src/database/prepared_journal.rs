//! Prepared transactions in the journal that several processes of a participant share.

use std::sync::Arc;

use tokio::time::timeout;
use unanimo_core::table::{ClusterIdentity, Witness};
use unanimo_core::{Generation, RequestHash};
use unanimo_participant::shared_journal::{JournalFuture, Lookup, Promise, SharedJournal, SharedState};
use unanimo_participant::{Bytes, ResourceError, TransactionId};
use unanimo_sql::postgres::driver::Driver;

use super::instance::Database;
use crate::branch::refusal::{not_open, refuse_promise, refuse_unrecorded};
use crate::branch::session::PrepareResult;
use crate::connections::failure::Failure;
use crate::journal::RecordResult;
use crate::marks;
use crate::names::Incarnation;
use crate::promise::{ORPHAN_AGE, PromiseKind};
use crate::server::TIMEOUT;

/// The [`SharedJournal`] of a service with prepared transactions.
pub(crate) struct PreparedJournal<D: Driver>(pub(crate) Arc<Database<D>>);

impl<D: Driver> SharedJournal for PreparedJournal<D> {
    fn heartbeat<'a>(&'a self, address: &'a str) -> JournalFuture<'a, SharedState> {
        Box::pin(async move {
            self.0.start_preparing().await?;
            self.0.send_heartbeat(address, PromiseKind::Prepared).await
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
        Box::pin(self.prepare(transaction, request, record))
    }

    fn find(&self, transaction: TransactionId) -> JournalFuture<'_, Lookup> {
        Box::pin(self.0.journal().find_prepared(transaction))
    }

    fn lock(&self, transaction: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(self.0.lock(transaction))
    }

    fn unlock(&self, transaction: TransactionId) -> JournalFuture<'_, bool> {
        Box::pin(async move { Ok(self.0.roll_back_open(transaction).await) })
    }

    fn open_promises(&self) -> JournalFuture<'_, Vec<TransactionId>> {
        Box::pin(async move {
            self.0.journal().clean_up(PromiseKind::Prepared).await?;
            let prepared = self.0.server().prepared().await?.into_iter();
            let old = prepared.filter(|one| one.incarnation == Incarnation::SHARED && one.age > ORPHAN_AGE);
            self.0
                .journal()
                .filter_recorded(old.map(|one| one.transaction).collect())
                .await
        })
    }

    fn settle(&self, transaction: TransactionId, request: RequestHash) -> JournalFuture<'_, ()> {
        Box::pin(async move {
            let settle = marks::settle(&self.0.server().names, transaction, request);
            self.0.server().rows(&settle).await.map(drop)
        })
    }

    fn sync(&self) -> JournalFuture<'_, Witness> {
        Box::pin(self.0.journal().sync())
    }

    fn close_below(&self, below: TransactionId) -> JournalFuture<'_, ()> {
        Box::pin(self.0.journal().close_below(PromiseKind::Prepared, below))
    }
}

impl<D: Driver> PreparedJournal<D> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        request: RequestHash,
        record: Bytes,
    ) -> Result<Promise, ResourceError> {
        let Some(mut session) = self.0.branches().take_open(transaction) else {
            return Ok(Promise::No { reason: not_open() });
        };
        let call = self.0.branches().call(transaction, session.application.clone());
        let timeout_error = |_| ResourceError::unavailable("timed out preparing the transaction");
        let needs_promise = match timeout(TIMEOUT, session.needs_promise())
            .await
            .map_err(timeout_error)?
        {
            Ok(needs_promise) => needs_promise,
            Err(refused) => return refuse_promise(self.0.server(), refused, session, call).await,
        };
        if !needs_promise {
            call.finish(None);
            session.end();
            return Ok(Promise::ReadOnly);
        }
        let recorded = self
            .0
            .journal()
            .record(transaction, record, &session.application)
            .await;
        let has_replaced = matches!(recorded, RecordResult::Replaced(_));
        let witness = match recorded.position() {
            Ok(witness) => witness,
            Err(reason) => return refuse_unrecorded(reason, session, call).await,
        };
        let preparing = session.prepare(self.0.server(), Incarnation::SHARED, Some(request));
        let (refused, is_duplicate) = match timeout(TIMEOUT, preparing).await.map_err(timeout_error)? {
            Ok(PrepareResult::Yes) => {
                call.finish(None);
                session.end();
                return Ok(Promise::Yes(witness));
            }
            Ok(PrepareResult::Duplicate) => (Failure::defect(""), true),
            Err(refused) => (refused, false),
        };
        // If the connection is lost, the server may have prepared the transaction. In this case
        // `refuse_promise` returns an error, and the record is kept.
        let refused = refuse_promise(self.0.server(), refused, session, call).await?;
        // The replaced record may belong to a Yes whose prepared transaction was rolled back by hand. If the
        // record were deleted, the Commit for that Yes would be refused as a violation instead of being
        // reported as a lost promise.
        if !has_replaced {
            self.0
                .journal()
                .forget_record(transaction, witness.into())
                .await?;
        }
        Ok(if is_duplicate { Promise::Elsewhere } else { refused })
    }
}
