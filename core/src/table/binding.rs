//! Bindings of idempotency keys to transactions (R12).
//!
//! Keys are scoped to clients: equal keys of two clients are separate keys. A key that was bound without TLS,
//! or below [`Level::OWNERSHIP`], has no owner and refers to the same transaction for every client. A caller
//! without TLS is anonymous, and finds the binding of its request regardless of the owner. So a client may
//! retry a request while its processes switch TLS on or off.
//!
//! The name of a client may come from a node's configuration, so it may differ between two leaders. A retry
//! must not run again for that reason. So from [`Level::KEY_HOLDERS`] on a binding also records the holder of
//! the certificate, and a holder never binds a key twice.
//!
//! Each key has a shared slot, which holds the first client's binding and lists the other clients, whose
//! bindings are in slots of their own. The shared slot stays occupied while any of these bindings is in use.
//! So a lookup finds all bindings without a scan, which could wait for the disk.

use std::collections::BTreeSet;

use super::{Change, CommandResult, Level, View, has_reached};
use crate::attempt::{Attempt, Standing};
use crate::mutants::{self, Mutant};
use crate::{ClientId, IdempotencyKey, RequestHash, TransactionId};

/// The binding of an idempotency key. It is recorded before any message is sent to a member, so that a new
/// leader finds the only transaction that may have been started under the key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyBinding {
    /// The only transaction that may run under the key.
    pub transaction: TransactionId,
    /// Hash of the request.
    pub request_hash: RequestHash,
    /// Whether another attempt may follow, and what later callers need to know of this one.
    pub attempt: Attempt,
    /// The client that the key belongs to.
    pub owner: Option<ClientId>,
    /// The holder of the certificate with which the owner bound the key.
    pub holder: Option<HolderId>,
    /// In the shared slot: the clients that have slots of their own.
    pub others: BTreeSet<ClientId>,
}

/// A hash of the names in a certificate, which renewals keep. Unlike the client's name, it does not depend on
/// a node's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct HolderId(pub [u8; 16]);

/// The place of a binding in the table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeySlot {
    /// The idempotency key that the client chose.
    pub key: IdempotencyKey,
    /// The client of the slot. None for the key's shared slot, which the first client to use the key
    /// occupies.
    pub client: Option<ClientId>,
}

impl From<IdempotencyKey> for KeySlot {
    fn from(key: IdempotencyKey) -> Self {
        let client = None;
        Self { key, client }
    }
}

impl KeySlot {
    /// A client's own slot, used if another client occupies the shared slot.
    pub(super) fn of(key: &IdempotencyKey, client: &ClientId) -> Self {
        let (key, client) = (key.clone(), Some(client.clone()));
        Self { key, client }
    }
}

/// The result of looking up a client's key.
#[derive(Debug)]
pub(crate) enum Lookup {
    /// The key is bound to this transaction.
    Bound(KeyBinding),
    /// The key is free.
    Free {
        /// The slot for a new binding.
        slot: KeySlot,
        /// The binding of a forgotten transaction, if the slot has one.
        former: Option<KeyBinding>,
    },
}

/// Looks up a key. `asked` is the binding that the caller would create; it has no owner if the caller does
/// not use TLS.
pub(crate) fn look_up<V: View>(
    view: &V,
    key: &IdempotencyKey,
    asked: &KeyBinding,
) -> Result<Lookup, V::Error> {
    let shared = KeySlot::from(key.clone());
    let Some(client) = &asked.owner else {
        return look_in_all(view, shared, asked);
    };
    // Look in the client's own slot first: after that slot was filled, the shared slot may have been released
    // and taken by another client.
    let own = match look_in(view, KeySlot::of(key, client))? {
        bound @ Lookup::Bound(_) => return Ok(bound),
        free @ Lookup::Free { .. } => free,
    };
    Ok(match look_in(view, shared)? {
        Lookup::Bound(KeyBinding {
            owner: Some(owner), ..
        }) if owner != *client => own,
        found => found,
    })
}

/// Looks up a key for a caller without TLS. The caller may be any client, so its binding is found by
/// transaction id or request hash.
fn look_in_all<V: View>(view: &V, shared: KeySlot, asked: &KeyBinding) -> Result<Lookup, V::Error> {
    let key = shared.key.clone();
    let found = look_in(view, shared)?;
    let bound = bound_by_all(view, &key, &found)?;
    if let Some(own) = bound.iter().find(|one| one.transaction == asked.transaction) {
        return Ok(Lookup::Bound(own.clone()));
    }
    let mut equal = bound.iter().filter(|one| one.request_hash == asked.request_hash);
    Ok(match (equal.next(), equal.next()) {
        (Some(own), None) => Lookup::Bound(own.clone()),
        // Two clients have bound equal requests, so the caller could get the other client's outcome.
        // `RequestHash::NONE` matches no request, so the coordinator refuses the caller.
        (Some(either), Some(_)) => Lookup::Bound(KeyBinding {
            request_hash: RequestHash::NONE,
            ..either.clone()
        }),
        (None, _) => bound.into_iter().next().map_or(found, Lookup::Bound),
    })
}

/// The bindings of a key for all clients. `shared` is the content of the key's shared slot.
fn bound_by_all<V: View>(
    view: &V,
    key: &IdempotencyKey,
    shared: &Lookup,
) -> Result<Vec<KeyBinding>, V::Error> {
    let (mut bound, others) = match shared {
        Lookup::Bound(first) => (vec![first.clone()], &first.others),
        Lookup::Free {
            former: Some(former), ..
        } => (Vec::new(), &former.others),
        Lookup::Free { former: None, .. } => return Ok(Vec::new()),
    };
    for client in others {
        if let Lookup::Bound(other) = look_in(view, KeySlot::of(key, client))? {
            bound.push(other);
        }
    }
    Ok(bound)
}

/// The binding that the holder of a certificate has made of a key, under any name.
fn bound_by<V: View>(
    view: &V,
    key: &IdempotencyKey,
    holder: HolderId,
) -> Result<Option<KeyBinding>, V::Error> {
    let bound = bound_by_all(view, key, &look_in(view, key.clone().into())?)?;
    Ok(bound.into_iter().find(|one| one.holder == Some(holder)))
}

fn look_in<V: View>(view: &V, slot: KeySlot) -> Result<Lookup, V::Error> {
    let former = match view.binding(&slot)? {
        Some(binding) if !is_free(view, &binding)? => return Ok(Lookup::Bound(binding)),
        former => former,
    };
    Ok(Lookup::Free { slot, former })
}

/// A key is free once its transaction is closed and has no record: it was forgotten, or never decided and
/// never will be.
fn is_free<V: View>(view: &V, binding: &KeyBinding) -> Result<bool, V::Error> {
    let closed = view.horizon()?.has_closed(binding.transaction);
    Ok(closed && view.record(binding.transaction)?.is_none())
}

/// The bindings that a caller without a request may mean by a key. Only a caller without TLS can have several.
pub fn find_binding<V: View>(
    view: &V,
    key: &IdempotencyKey,
    client: Option<&ClientId>,
    holder: Option<HolderId>,
) -> Result<Vec<KeyBinding>, V::Error> {
    let bound = bound_by_all(view, key, &look_in(view, key.clone().into())?)?;
    let Some(client) = client else {
        return Ok(bound);
    };
    if let Lookup::Bound(own) = look_in(view, KeySlot::of(key, client))? {
        return Ok(vec![own]);
    }
    let own = bound
        .into_iter()
        .find(|one| one.is_usable_by(Some(client), holder));
    Ok(own.into_iter().collect())
}

impl KeyBinding {
    fn is_usable_by(&self, client: Option<&ClientId>, holder: Option<HolderId>) -> bool {
        let is_same_holder = holder.is_some() && holder == self.holder;
        client.is_none() || self.owner.is_none() || self.owner.as_ref() == client || is_same_holder
    }

    /// Whether the binding may be that of another client. A caller without TLS is known only by its request,
    /// so it must neither get the outcome of such a binding nor take it over: its retry with a certificate
    /// would not find that attempt, and commit a second time.
    pub(crate) fn may_be_foreign(&self, client: Option<&ClientId>, asked: RequestHash) -> bool {
        client.is_none() && self.owner.is_some() && self.request_hash != asked
    }
}

/// Whether the key passes from the attempt `after` to `next`.
pub(crate) fn may_pass_key<V: View>(
    view: &V,
    key: &IdempotencyKey,
    next: &KeyBinding,
    after: Option<TransactionId>,
) -> Result<bool, V::Error> {
    Ok(open_attempt(view, key, next, after)?.is_some())
}

/// The binding of the attempt `after` with its slot, if it is the caller's, and leaves the key open.
fn open_attempt<V: View>(
    view: &V,
    key: &IdempotencyKey,
    next: &KeyBinding,
    after: Option<TransactionId>,
) -> Result<Option<(KeySlot, KeyBinding)>, V::Error> {
    let ignores_after = mutants::is_on(Mutant::M45);
    if (after.is_none() && !ignores_after) || next.attempt == Attempt::Only {
        return Ok(None);
    }
    let shared = KeySlot::from(key.clone());
    let others = view
        .binding(&shared)?
        .map(|first| first.others)
        .unwrap_or_default();
    let slots = others
        .iter()
        .chain(&next.owner)
        .map(|client| KeySlot::of(key, client));
    for slot in std::iter::once(shared).chain(slots) {
        let Some(previous) = view.binding(&slot)? else {
            continue;
        };
        let is_meant = (Some(previous.transaction) == after || ignores_after)
            && previous.transaction != next.transaction
            && previous.is_usable_by(next.owner.as_ref(), next.holder)
            && !previous.may_be_foreign(next.owner.as_ref(), next.request_hash);
        if !is_meant {
            continue;
        }
        let is_open = match view.record(previous.transaction)? {
            Some(record) => {
                let decision = record.decision_for(previous.request_hash);
                previous.attempt.standing(&decision) == Standing::Open
            }
            None => mutants::is_on(Mutant::M43),
        };
        return Ok(is_open.then_some((slot, previous)));
    }
    Ok(None)
}

/// Binds a key to its next attempt. The key keeps its owner.
fn pass<V: View>(
    view: &V,
    slot: KeySlot,
    previous: KeyBinding,
    next: &KeyBinding,
) -> Result<(Vec<Change>, CommandResult), V::Error> {
    let horizon = view.horizon()?;
    if horizon.has_closed(next.transaction) {
        let watermark = horizon.watermark;
        return Ok((Vec::new(), CommandResult::Expired { watermark }));
    }
    let released = Change::Released(slot.clone(), previous.transaction);
    let bound = KeyBinding {
        transaction: next.transaction,
        request_hash: next.request_hash,
        attempt: next.attempt.clone(),
        ..previous
    };
    let changes = vec![released, Change::KeyBinding(slot, bound.clone())];
    Ok((changes, CommandResult::Bound(bound)))
}

pub(super) fn bind<V: View>(
    view: &V,
    key: &IdempotencyKey,
    binding: &KeyBinding,
    after: Option<TransactionId>,
) -> Result<(Vec<Change>, CommandResult), V::Error> {
    if let Some((slot, previous)) = open_attempt(view, key, binding, after)? {
        return pass(view, slot, previous, binding);
    }
    let has_attempts = binding.attempt != Attempt::Only && has_reached(view, Level::ANSWERS)?;
    let has_owner = binding.owner.is_some() && has_reached(view, Level::OWNERSHIP)?;
    let has_holder = has_owner && binding.holder.is_some() && has_reached(view, Level::KEY_HOLDERS)?;
    let binding = KeyBinding {
        owner: binding.owner.clone().filter(|_| has_owner),
        holder: binding.holder.filter(|_| has_holder),
        attempt: if has_attempts {
            binding.attempt.clone()
        } else {
            Attempt::Only
        },
        ..binding.clone()
    };
    let (slot, former) = match look_up(view, key, &binding)? {
        Lookup::Bound(known) => return Ok((Vec::new(), CommandResult::Bound(known))),
        Lookup::Free { slot, former } => (slot, former),
    };
    if let Some(holder) = binding.holder
        && let Some(known) = bound_by(view, key, holder)?
    {
        return Ok((Vec::new(), CommandResult::Bound(known)));
    }
    // A closed transaction cannot take a key. This also keeps a replayed log entry from binding a released
    // key again.
    let horizon = view.horizon()?;
    if horizon.has_closed(binding.transaction) {
        let watermark = horizon.watermark;
        return Ok((Vec::new(), CommandResult::Expired { watermark }));
    }
    let mut changes = Vec::new();
    let mut others = BTreeSet::new();
    if let Some(former) = former {
        changes.push(Change::Released(slot.clone(), former.transaction));
        others = former.others;
    }
    if let Some(client) = &slot.client {
        let shared = KeySlot::from(key.clone());
        if let Some(mut first) = view.binding(&shared)?
            && first.others.insert(client.clone())
        {
            changes.push(Change::KeyBinding(shared, first));
        }
    }
    let bound = KeyBinding {
        others,
        ..binding.clone()
    };
    changes.push(Change::KeyBinding(slot, bound));
    Ok((changes, CommandResult::Bound(binding)))
}

pub(super) fn release<V: View>(
    view: &V,
    keys: &[(KeySlot, TransactionId)],
) -> Result<(Vec<Change>, CommandResult), V::Error> {
    let mut changes = Vec::new();
    for (slot, transaction) in keys {
        // A replayed entry must not release a later binding of the key.
        if let Some(binding) = view.binding(slot)?
            && binding.transaction == *transaction
            && is_free(view, &binding)?
        {
            changes.push(Change::Released(slot.clone(), binding.transaction));
            changes.extend(refill(view, slot, binding.others)?);
        }
    }
    Ok((changes, CommandResult::Released))
}

/// Refills a released shared slot with another client's binding, so that the slot still lists the remaining
/// clients.
fn refill<V: View>(
    view: &V,
    shared: &KeySlot,
    mut others: BTreeSet<ClientId>,
) -> Result<Vec<Change>, V::Error> {
    while let Some(client) = others.pop_first() {
        let own = KeySlot::of(&shared.key, &client);
        if let Lookup::Bound(binding) = look_in(view, own.clone())? {
            let released = Change::Released(own, binding.transaction);
            let moved = Change::KeyBinding(shared.clone(), KeyBinding { others, ..binding });
            return Ok(vec![released, moved]);
        }
    }
    Ok(Vec::new())
}
