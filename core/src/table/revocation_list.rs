//! Applies revocations of certificates, and their reversals, to the revocation list.

use super::{Change, CommandResult, Level, Revocation, View, has_reached, may_revoke};
use crate::Timestamp;
use crate::access::SerialNumber;

pub(super) fn revoke<V: View>(
    view: &V,
    serial: &SerialNumber,
    revocation: &Revocation,
) -> Result<(Vec<Change>, CommandResult), V::Error> {
    let revoked = view.revoked()?;
    let (known, expires) = (revoked.get(serial), revocation.expires);
    // An expiry at the epoch undoes the revocation.
    if expires == Timestamp::default() {
        let undone = known.map(|_| Change::RevocationEnded(serial.clone()));
        return Ok((undone.into_iter().collect(), CommandResult::Revoked));
    }
    // Nodes refuse an expired certificate anyway, and a replayed log entry must not restore its revocation.
    let has_expired = expires <= view.horizon()?.time;
    if has_expired || known.is_some_and(|known| known.expires >= expires) {
        return Ok((Vec::new(), CommandResult::Revoked));
    }
    let mut by = None;
    if has_reached(view, Level::OWNERSHIP)? {
        by.clone_from(&revocation.by);
        // Repeats the leader's quota check, because several revocations may be in flight.
        if known.is_none() && !may_revoke(&revoked, by.as_ref()) {
            let revoked = revoked.len();
            return Ok((Vec::new(), CommandResult::TooManyRevoked { revoked }));
        }
    }
    let change = Change::Revoked(serial.clone(), Revocation { expires, by });
    Ok((vec![change], CommandResult::Revoked))
}
