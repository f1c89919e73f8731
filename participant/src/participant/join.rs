//! Operations of interactive transactions, and the context that their calls carry.

use std::time::Duration;

use tokio::sync::oneshot;
use unanimo_core::{
    BranchInput, ClusterId, JoinAnswer, JoinRequest, Operation, OperationId, ParticipantId, TransactionId,
};
use unanimo_proto::{BadContext, BranchReport, BranchState, CallWork, Context};

use super::Participant;
use crate::branch::Requester;
use crate::error::Refusal;
use crate::{Bytes, JoinError};

impl Participant {
    /// Runs one operation of an interactive transaction, and holds its effects until the coordinator requests
    /// the vote, or until the deadline. Services use it through [`JoinLayer`](crate::JoinLayer).
    ///
    /// # Errors
    ///
    /// [`JoinError`], which shows whether the transaction is unchanged.
    pub async fn join(&self, context: &Context, operation: Bytes) -> Result<(), JoinError> {
        self.join_call(context, None, operation).await
    }

    /// As [`join`](Self::join). `earlier` is what the operation's call has joined so far. Without it
    /// the branch cannot recognise a repeated operation.
    pub(crate) async fn join_call(
        &self,
        context: &Context,
        earlier: Option<CallWork>,
        operation: Bytes,
    ) -> Result<(), JoinError> {
        let id = earlier.map(|earlier| OperationId {
            generation: self.inner.generation,
            call: earlier.call,
            index: earlier.operations,
        });
        let joined = self.try_join(context, id, operation).await;
        self.count_join(&joined);
        joined
    }

    /// Counts an operation by its result.
    pub(crate) fn count_join(&self, joined: &Result<(), JoinError>) {
        self.inner.counters.metrics.count_join(joined);
        if let Err(JoinError::BadContext(error)) = joined {
            self.count_bad_context(error);
        }
    }

    async fn try_join(
        &self,
        context: &Context,
        id: Option<OperationId>,
        operation: Bytes,
    ) -> Result<(), JoinError> {
        let inner = &self.inner;
        if let Err(refused) = inner.lifecycle.admit() {
            return Err(JoinError::NotStarted(refused.into()));
        }
        let (bytes, limit) = (operation.len(), inner.options.request.operation_bytes);
        if bytes > limit {
            return Err(JoinError::TooLarge { bytes, limit });
        }
        if context.cluster != inner.options.cluster {
            return Err(JoinError::BadContext(BadContext::OtherCluster {
                ours: inner.options.cluster.clone(),
                found: context.cluster.clone(),
            }));
        }
        inner
            .branches
            .check_id(context.transaction)
            .map_err(JoinError::BadContext)?;
        let remaining = context.remaining.min(inner.options.joined_for_at_most);
        let request = JoinRequest {
            cluster: context.cluster.clone(),
            operation: Operation::new(operation),
            id,
            deadline: inner.clock.now().after(remaining),
        };
        let (sender, answer) = oneshot::channel();
        let input = BranchInput::Join(request);
        {
            // The step may poll the resource manager, whose timers and sockets must outlive the caller's
            // runtime.
            let _runtime = inner.lifecycle.runtime().enter();
            inner
                .branches
                .step(context.transaction, input, Requester::Join(sender));
        }
        // The branch's deadline timer guarantees an answer.
        match answer.await {
            Ok(Ok(JoinAnswer::Joined)) => Ok(()),
            Ok(Ok(JoinAnswer::Refused { reason })) => Err(JoinError::Refused { reason }),
            Ok(Ok(JoinAnswer::Busy)) => Err(JoinError::Busy),
            Ok(Ok(JoinAnswer::Repeated)) => Err(JoinError::Repeated),
            Ok(Err(refused @ Refusal::Stopped(_))) => Err(JoinError::Unknown(refused.into())),
            Ok(Err(refused)) => Err(JoinError::NotStarted(refused.into())),
            // The sender is dropped only when the participant stops.
            Err(_) => {
                let refused = Refusal::Stopped(inner.lifecycle.stopped().await);
                Err(JoinError::Unknown(refused.into()))
            }
        }
    }

    /// The participant's name in transactions.
    pub(crate) fn name(&self) -> &ParticipantId {
        &self.inner.options.name
    }

    /// Maximum time for which the work of an interactive transaction is held.
    pub(crate) fn max_join_time(&self) -> Duration {
        self.inner.options.joined_for_at_most
    }

    pub(crate) fn cluster_id(&self) -> &ClusterId {
        &self.inner.options.cluster
    }

    pub(crate) fn count_bad_context(&self, error: &BadContext) {
        self.inner.counters.bad_contexts.increment();
        self.inner.counters.metrics.bad_context(error);
        if let Some(omitted) = self.inner.bad_context_log.admit() {
            tracing::warn!(participant = %self.inner.options.name, %error, omitted, "call refused: invalid transaction context");
        }
    }

    /// The report about a branch for a reply's metadata.
    pub(crate) fn report(
        &self,
        transaction: TransactionId,
        state: BranchState,
        work: CallWork,
    ) -> BranchReport {
        BranchReport {
            cluster: self.inner.options.cluster.clone(),
            transaction,
            participant: self.inner.options.name.clone(),
            generation: self.inner.generation,
            state,
            work,
        }
    }
}
