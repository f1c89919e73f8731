//! Requests under idempotency keys (R12).
//!
//! The leader binds a key in the table before it starts the transaction. So a new leader finds the only
//! transaction that may be active under the key, and decides it by the votes of its members (R6). After an
//! abort the key may pass to [another attempt](crate::attempt).

use std::collections::BTreeSet;

use super::{CommitRequest, CommitStep, Freshness, Node, OutcomeStep, Refusal, commit, outcome};
use crate::attempt::{Attempt, Standing};
use crate::mutants::{self, Mutant};
use crate::table::{HolderId, KeyBinding, Lookup, View as _, find_binding, look_up, may_pass_key};
use crate::{ClientId, Decision, IdempotencyKey, Members, Request, TransactionId};

/// An idempotency key, and the client that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientKey {
    /// The key that the client chose.
    pub key: IdempotencyKey,
    /// None without TLS.
    pub client: Option<ClientId>,
    /// The holder of the client's certificate.
    pub holder: Option<HolderId>,
}

/// The key of a client without TLS.
impl From<IdempotencyKey> for ClientKey {
    fn from(key: IdempotencyKey) -> Self {
        Self {
            key,
            client: None,
            holder: None,
        }
    }
}

/// A request to commit under a key.
#[derive(Clone, Copy, Debug)]
pub struct KeyedRequest<'a> {
    /// The key to commit under.
    pub key: &'a ClientKey,
    /// The transaction that is bound if the key is free, or passes.
    pub request: CommitRequest<'a>,
    /// The kind of that transaction.
    pub attempt: &'a Attempt,
    /// The aborted attempt that it follows.
    pub after: Option<TransactionId>,
}

impl<'a> KeyedRequest<'a> {
    /// A one-shot request that no other attempt may follow.
    pub fn only(key: &'a ClientKey, transaction: TransactionId, request: &'a Request) -> Self {
        Self {
            key,
            request: CommitRequest::one_shot(transaction, request),
            attempt: &Attempt::Only,
            after: None,
        }
    }
}

/// The next step of a leader for a request under a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// The key is bound: continue with [`resolve_key`].
    Bound(KeyBinding),
    /// Call [`bind_key`] again after a read barrier.
    ReadBarrier,
    /// Members may still hold the work of this aborted attempt. Deliver its abort, and call [`bind_key`] again
    /// when they have acknowledged it. To give up, first [abort](super::abort) the request's own transaction,
    /// so that no late copy of the request starts it.
    AwaitRelease(TransactionId),
    /// Propose this binding with the request's `after`, then call [`resolve_key`] with the binding that the
    /// table has recorded.
    Bind {
        /// The transaction to bind the key to.
        binding: KeyBinding,
        /// Whether the request starts a new transaction. If so, admission control must precede the proposal,
        /// so that a refused request binds no key.
        starts: bool,
    },
}

/// Finds the binding of a client's key, or returns a new one to propose if the request may run.
pub fn bind_key<N: Node>(
    node: &N,
    keyed: &KeyedRequest<'_>,
    freshness: Freshness,
) -> Result<KeyStep, N::Error> {
    let (ClientKey { key, client, holder }, request) = (keyed.key, &keyed.request);
    let binding = KeyBinding {
        transaction: request.transaction,
        request_hash: request.request_hash,
        attempt: keyed.attempt.clone(),
        owner: client.clone(),
        holder: *holder,
        others: BTreeSet::new(),
    };
    if let Lookup::Bound(known) = look_up(node.table(), key, &binding)? {
        let passes = may_pass_key(node.table(), key, &binding, keyed.after)?;
        if !passes || is_given_up(node, keyed)? {
            // For a caller without TLS, the lookup may fall back to another client's binding, although a
            // deposed leader's stale table merely lacks the caller's own.
            let is_own = !known.may_be_foreign(client.as_ref(), request.request_hash);
            return Ok(match freshness {
                Freshness::Applied if !is_own || may_be_outdated(node, &known)? => KeyStep::ReadBarrier,
                Freshness::Applied | Freshness::Confirmed => KeyStep::Bound(known),
            });
        }
        if let Some(previous) = unreleased_attempt(node, keyed)? {
            return Ok(KeyStep::AwaitRelease(previous));
        }
    } else if keyed.after.is_some() && freshness == Freshness::Applied {
        // A stale table lacks the previous attempt, which may not be released.
        return Ok(KeyStep::ReadBarrier);
    }
    let starts = match commit(node, request, freshness)? {
        CommitStep::ReadBarrier => return Ok(KeyStep::ReadBarrier),
        CommitStep::Answer(_) => false,
        CommitStep::JoinOrStart => !node.is_active(request.transaction),
    };
    if mutants::is_on(Mutant::M22) {
        return Ok(KeyStep::Bound(binding));
    }
    Ok(KeyStep::Bind { binding, starts })
}

/// The previous attempt, if a member has not acknowledged its abort. Its reservation could make that member
/// refuse the next attempt, and a refusal is final. An interactive attempt has done its work by now.
fn unreleased_attempt<N: Node>(
    node: &N,
    keyed: &KeyedRequest<'_>,
) -> Result<Option<TransactionId>, N::Error> {
    let waits = *keyed.attempt == Attempt::OneShot && !mutants::is_on(Mutant::M48);
    let Some(previous) = keyed.after.filter(|_| waits) else {
        return Ok(None);
    };
    let record = node.table().record(previous)?;
    Ok(record.filter(|record| !record.is_ended()).map(|_| previous))
}

/// Whether a one-shot attempt was decided before it got the key. It must not get it, because its own record
/// would hide that the previous attempt is not released.
fn is_given_up<N: Node>(node: &N, keyed: &KeyedRequest<'_>) -> Result<bool, N::Error> {
    if *keyed.attempt != Attempt::OneShot {
        return Ok(false);
    }
    Ok(node.table().record(keyed.request.transaction)?.is_some())
}

/// Whether the key may have passed to a later attempt that a stale table lacks. That attempt may have
/// committed, so the caller must not hear that nothing has.
fn may_be_outdated<N: Node>(node: &N, binding: &KeyBinding) -> Result<bool, N::Error> {
    if binding.attempt == Attempt::Only {
        return Ok(false);
    }
    let decision = decision_of(node, binding)?;
    Ok(decision.is_none_or(|decision| binding.attempt.standing(&decision) == Standing::Open))
}

fn decision_of<N: Node>(node: &N, binding: &KeyBinding) -> Result<Option<Decision>, N::Error> {
    let record = node.table().record(binding.transaction)?;
    Ok(record.map(|record| record.decision_for(binding.request_hash)))
}

/// How a leader answers a request whose key is bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyResolution {
    /// Join the bound transaction, or start it with the work of the request.
    Run,
    /// The key belongs to the interactive transaction of another call, whose initiator may have died. Join
    /// it, or request the votes of these members without receipts.
    Adopt(Members),
    /// As `Run`, but call [`resolve_key`] again instead of answering: this caller takes every abort as final,
    /// and the bound attempt may leave the key open.
    AwaitDecision,
    /// Answer with this decision of the bound transaction.
    Decided(Decision),
    /// The key has been released and bound anew. Answer with this decision of the request's own transaction.
    Outlived(Decision),
}

/// The answer to a request whose key has this binding.
pub fn resolve_key<N: Node>(
    node: &N,
    binding: &KeyBinding,
    keyed: &KeyedRequest<'_>,
) -> Result<KeyResolution, N::Error> {
    let (transaction, asked) = (keyed.request.transaction, keyed.request.request_hash);
    let is_same = binding.request_hash == asked;
    let is_own = !binding.may_be_foreign(keyed.key.client.as_ref(), asked);
    match (keyed.attempt, &binding.attempt) {
        (Attempt::Only, Attempt::Only) | (Attempt::OneShot, Attempt::Only | Attempt::OneShot) if is_same => {
            return Ok(KeyResolution::Run);
        }
        (Attempt::Only, Attempt::OneShot) if is_same && decision_of(node, binding)?.is_none() => {
            return Ok(KeyResolution::AwaitDecision);
        }
        (Attempt::Interactive { .. }, Attempt::Interactive { members, .. }) if is_own => {
            return Ok(match is_same && transaction == binding.transaction {
                true => KeyResolution::Run,
                false => KeyResolution::Adopt(members.clone()),
            });
        }
        _ => {}
    }
    if is_own && let Some(decision) = decision_of(node, binding)? {
        let answers = match (keyed.attempt, binding.attempt.standing(&decision)) {
            // This caller takes an abort as final, and goes on under a new key.
            (Attempt::Only, Standing::Open) => false,
            // Nothing has committed, so the next attempt may differ, as it does after a repair of the caller.
            (Attempt::OneShot | Attempt::Interactive { .. }, Standing::Open) => true,
            (_, Standing::Final) => is_same,
        };
        if answers {
            return Ok(KeyResolution::Decided(decision));
        }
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
    Ok(KeyResolution::Outlived(record.ok_or_else(expired)?.decision))
}

/// The next step of a node for a query by key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyQueryStep {
    /// The key's latest attempt, with its decision if it has one.
    Bound(KeyBinding, Option<Decision>),
    /// No transaction has been started under the key within the retention window.
    Unused,
    /// Call [`query_key`] again after a read barrier, which only the leader can do.
    ReadBarrier,
}

/// The outcome under a key, for a caller that does not have the request.
pub fn query_key<N: Node>(node: &N, key: &ClientKey, freshness: Freshness) -> Result<KeyQueryStep, N::Error> {
    // Unlike a decision, a binding may change: the key may pass, or be released and bound anew.
    if freshness == Freshness::Applied {
        return Ok(KeyQueryStep::ReadBarrier);
    }
    let mut found = find_binding(node.table(), &key.key, key.client.as_ref(), key.holder)?;
    let Some(binding) = found.pop() else {
        return Ok(KeyQueryStep::Unused);
    };
    if let Some(other) = found.pop() {
        return Err(Refusal::Mismatch {
            transaction: binding.transaction,
            stored: binding.request_hash,
            asked: other.request_hash,
        }
        .into());
    }
    let decision = match outcome(node, binding.transaction, freshness)? {
        OutcomeStep::Answer(decision) => decision_of(node, &binding)?.or(Some(decision)),
        OutcomeStep::ReadBarrier | OutcomeStep::Undecided => None,
    };
    Ok(KeyQueryStep::Bound(binding, decision))
}
