//! Requests under idempotency keys (R12).

use unanimo_core::coordinator::{CommitRequest, Freshness, KeyStep, bind_key, resolve_key};
use unanimo_core::table::{Command, CommandResult, HolderId, KeyBinding, Level};
use unanimo_core::{ClientId, Decision, IdempotencyKey, Request, TransactionId};

use crate::driver::transaction_usage::InFlightSlot;
use crate::driver::{Driver, DriverError, Timing};

impl Driver {
    /// Runs a one-shot request under an idempotency key of this client. The first request binds the key to
    /// its transaction, and later ones get the decision of that transaction. Returns the transaction and its
    /// decision. Without TLS, client and holder are None.
    pub(crate) async fn submit_with_key(
        &self,
        key: (IdempotencyKey, Option<ClientId>, Option<HolderId>),
        transaction: TransactionId,
        request: &Request,
        timing: Timing,
    ) -> Result<(TransactionId, Decision), DriverError> {
        let (binding, slot) = self.bind(key, transaction, request).await?;
        if let Some(decision) = resolve_key(&*self.shared, &binding, transaction, request)? {
            return Ok((transaction, decision));
        }
        let bound = CommitRequest::one_shot(binding.transaction, request);
        let decision = self.join_or_start(bound, timing, slot).await?;
        Ok((binding.transaction, decision))
    }

    /// Binds a key to this transaction, unless the key is already bound. Returns the binding, and the
    /// in-flight slot if the caller has to start this transaction.
    async fn bind(
        &self,
        (key, client, holder): (IdempotencyKey, Option<ClientId>, Option<HolderId>),
        transaction: TransactionId,
        request: &Request,
    ) -> Result<(KeyBinding, Option<InFlightSlot>), DriverError> {
        let shared = &self.shared;
        let holder = holder.filter(|_| shared.level() >= Level::KEY_HOLDERS);
        let mut freshness = Freshness::Applied;
        let (binding, starts) = loop {
            shared.leader.term()?;
            match bind_key(
                &**shared,
                (&key, client.as_ref()),
                transaction,
                request,
                freshness,
            )? {
                KeyStep::Bound(binding) => return Ok((binding, None)),
                KeyStep::ReadBarrier => freshness = shared.confirm_leadership().await?,
                KeyStep::Bind { binding, starts } => break (KeyBinding { holder, ..binding }, starts),
            }
        };
        let slot = starts
            .then(|| shared.admit(request.members(), request.operation_bytes()))
            .transpose()?;
        match shared.table.propose(Command::Bind { key, binding }).await? {
            CommandResult::Bound(bound) => {
                let is_ours = bound.transaction == transaction;
                Ok((bound, slot.filter(|_| is_ours)))
            }
            CommandResult::Expired { watermark } => Err(DriverError::Expired {
                transaction,
                watermark,
            }),
            other => unreachable!("unexpected result of a key binding: {other:?}"),
        }
    }
}
