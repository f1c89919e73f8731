//! Type erasure of the service's resource manager.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use unanimo_core::TransactionId;

use super::api::{Durable, LockHolder, Preparation, ResourceManager, Settlement, list_prepared};
use super::binding::BindingTable;
use crate::ResourceError;
use crate::shared_journal::SharedJournal;

/// Object-safe form of [`ResourceManager`], so that nothing else in this crate is generic over it.
pub(crate) trait AnyResourceManager: Send + Sync + 'static {
    fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> BoxFuture<'_, Result<Preparation, ResourceError>>;
    fn extend(
        &self,
        transaction: TransactionId,
        redo: Bytes,
        operation: Bytes,
    ) -> BoxFuture<'_, Result<Preparation, ResourceError>>;
    fn vote(
        &self,
        transaction: TransactionId,
        redo: Bytes,
    ) -> BoxFuture<'_, Result<Preparation, ResourceError>>;
    fn commit(
        &self,
        transaction: TransactionId,
        redo: Bytes,
    ) -> BoxFuture<'_, Result<Durable, ResourceError>>;
    fn sync(&self) -> BoxFuture<'_, Result<(), ResourceError>>;
    fn abort(
        &self,
        transaction: TransactionId,
        redo: Option<Bytes>,
    ) -> BoxFuture<'_, Result<(), ResourceError>>;
    fn restore(&self, transaction: TransactionId, redo: Bytes) -> BoxFuture<'_, Result<(), ResourceError>>;
    /// None if the resource manager does not implement `prepared`.
    fn prepared(&self) -> BoxFuture<'_, Result<Option<Vec<TransactionId>>, ResourceError>>;
    fn forget<'a>(&'a self, transactions: &'a [TransactionId]) -> BoxFuture<'a, Result<(), ResourceError>>;
    fn settle(
        &self,
        transaction: TransactionId,
        settlement: Settlement,
    ) -> BoxFuture<'_, Result<(), ResourceError>>;
    fn lock_holders(
        &self,
        transaction: TransactionId,
    ) -> BoxFuture<'_, Result<Vec<LockHolder>, ResourceError>>;
    fn is_unsynced(&self, transaction: TransactionId) -> bool;
    fn waits_for_locks(&self) -> bool;
    fn binding_table(&self) -> Option<Arc<dyn BindingTable>>;
    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>>;
}

impl<R: ResourceManager> AnyResourceManager for R {
    fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> BoxFuture<'_, Result<Preparation, ResourceError>> {
        ResourceManager::prepare(self, transaction, operation).boxed()
    }

    fn extend(
        &self,
        transaction: TransactionId,
        redo: Bytes,
        operation: Bytes,
    ) -> BoxFuture<'_, Result<Preparation, ResourceError>> {
        ResourceManager::extend(self, transaction, redo, operation).boxed()
    }

    fn vote(
        &self,
        transaction: TransactionId,
        redo: Bytes,
    ) -> BoxFuture<'_, Result<Preparation, ResourceError>> {
        ResourceManager::vote(self, transaction, redo).boxed()
    }

    fn commit(
        &self,
        transaction: TransactionId,
        redo: Bytes,
    ) -> BoxFuture<'_, Result<Durable, ResourceError>> {
        ResourceManager::commit(self, transaction, redo).boxed()
    }

    fn sync(&self) -> BoxFuture<'_, Result<(), ResourceError>> {
        ResourceManager::sync(self).boxed()
    }

    fn abort(
        &self,
        transaction: TransactionId,
        redo: Option<Bytes>,
    ) -> BoxFuture<'_, Result<(), ResourceError>> {
        ResourceManager::abort(self, transaction, redo).boxed()
    }

    fn restore(&self, transaction: TransactionId, redo: Bytes) -> BoxFuture<'_, Result<(), ResourceError>> {
        ResourceManager::restore(self, transaction, redo).boxed()
    }

    fn prepared(&self) -> BoxFuture<'_, Result<Option<Vec<TransactionId>>, ResourceError>> {
        list_prepared(self).boxed()
    }

    fn forget<'a>(&'a self, transactions: &'a [TransactionId]) -> BoxFuture<'a, Result<(), ResourceError>> {
        ResourceManager::forget(self, transactions).boxed()
    }

    fn settle(
        &self,
        transaction: TransactionId,
        settlement: Settlement,
    ) -> BoxFuture<'_, Result<(), ResourceError>> {
        ResourceManager::settle(self, transaction, settlement).boxed()
    }

    fn lock_holders(
        &self,
        transaction: TransactionId,
    ) -> BoxFuture<'_, Result<Vec<LockHolder>, ResourceError>> {
        ResourceManager::lock_holders(self, transaction).boxed()
    }

    fn is_unsynced(&self, transaction: TransactionId) -> bool {
        ResourceManager::is_unsynced(self, transaction)
    }

    fn waits_for_locks(&self) -> bool {
        ResourceManager::waits_for_locks(self)
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        ResourceManager::binding_table(self)
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        ResourceManager::shared_journal(self)
    }
}
