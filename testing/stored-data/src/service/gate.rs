//! Lets the other members of a transaction promise while the gate withholds its vote.

use std::sync::Arc;

use unanimo_participant::{
    BindingTable, Bytes, Durable, Preparation, ResourceError, ResourceManager, TransactionId,
};

/// A resource manager with a data folder, which the leader asks at once, and not in turn.
pub(super) struct AskedAtOnce<M>(pub(super) M);

impl<M: ResourceManager> ResourceManager for AskedAtOnce<M> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        self.0.prepare(transaction, operation).await
    }

    async fn vote(&self, transaction: TransactionId, redo: Bytes) -> Result<Preparation, ResourceError> {
        self.0.vote(transaction, redo).await
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.0.commit(transaction, redo).await
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.0.abort(transaction, redo).await
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.0.restore(transaction, redo).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        self.0.prepared().await
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.0.forget(transactions).await
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.0.binding_table()
    }

    fn waits_for_locks(&self) -> bool {
        false
    }
}
