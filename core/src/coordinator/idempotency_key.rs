//! Requests under idempotency keys (R12).
//!
//! The leader binds a key in the table before it starts the transaction. So a new leader finds the only
//! transaction that may be active under the key, and decides it by the votes of its members (R6).

use std::collections::BTreeSet;

use super::{CommitRequest, CommitStep, Freshness, Node, Refusal, commit};
use crate::mutants::{self, Mutant};
use crate::table::{KeyBinding, Lookup, View as _, look_up};
use crate::{ClientId, Decision, IdempotencyKey, Request, TransactionId};

/// The next step of a leader for a request under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// The key is bound: continue with [`resolve_key`].
    Bound(KeyBinding),
    /// Call [`bind_key`] again after a read barrier.
    ReadBarrier,
    /// Propose this binding, then call [`resolve_key`] with the binding that the table has recorded.
    Bind {
        /// The transaction to bind the key to.
        binding: KeyBinding,
        /// Whether the request starts a new transaction. If so, admission control must precede the proposal,
        /// so that a refused request binds no key.
        starts: bool,
    },
}

/// Finds the binding of a client's key, or returns a new one to propose if the request may run. Without TLS
/// the client is unknown.
pub fn bind_key<N: Node>(
    node: &N,
    (key, client): (&IdempotencyKey, Option<&ClientId>),
    transaction: TransactionId,
    request: &Request,
    freshness: Freshness,
) -> Result<KeyStep, N::Error> {
    let request_hash = request.hash();
    let binding = KeyBinding {
        transaction,
        request_hash,
        owner: client.cloned(),
        holder: None,
        others: BTreeSet::new(),
    };
    if let Lookup::Bound(known) = look_up(node.table(), key, &binding)? {
        // For a caller without TLS, the lookup may fall back to another client's binding. That result is
        // uncertain before a read barrier, because a deposed leader's stale table may lack the caller's own
        // binding.
        let is_certain = known.request_hash == request_hash || known.owner.is_none() || client.is_some();
        return Ok(match freshness {
            Freshness::Applied if !is_certain => KeyStep::ReadBarrier,
            Freshness::Applied | Freshness::Confirmed => KeyStep::Bound(known),
        });
    }
    let starts = match commit(node, &CommitRequest::one_shot(transaction, request), freshness)? {
        CommitStep::ReadBarrier => return Ok(KeyStep::ReadBarrier),
        CommitStep::Answer(_) => false,
        CommitStep::JoinOrStart => !node.is_active(transaction),
    };
    if mutants::is_on(Mutant::M22) {
        return Ok(KeyStep::Bound(binding));
    }
    Ok(KeyStep::Bind { binding, starts })
}

/// The answer to a request whose key has this binding. None if the request matches the binding: the client
/// then gets the outcome of the bound transaction.
pub fn resolve_key<N: Node>(
    node: &N,
    binding: &KeyBinding,
    transaction: TransactionId,
    request: &Request,
) -> Result<Option<Decision>, N::Error> {
    let asked = request.hash();
    if binding.request_hash == asked {
        return Ok(None);
    }
    // Read the record before the horizon: if the cluster has forgotten the record, the horizon shows that the
    // transaction is closed.
    let record = node.table().record(transaction)?;
    let horizon = node.table().horizon()?;
    if transaction == binding.transaction || !horizon.has_closed(transaction) {
        return Err(Refusal::Mismatch {
            transaction: binding.transaction,
            stored: binding.request_hash,
            asked,
        }
        .into());
    }
    // The key may have been reused: the caller's transaction took effect, the cluster forgot it and released
    // the key, and another request bound the key.
    let record = record.filter(|record| record.is_for(asked));
    let expired = || Refusal::Expired {
        transaction,
        watermark: horizon.watermark,
    };
    Ok(Some(record.ok_or_else(expired)?.decision))
}
