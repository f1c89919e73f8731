//! The list of revoked certificates: its entries, its limits, and the command that changes it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Change, CommandResult, Level, View, has_reached};
use crate::Timestamp;
use crate::access::SerialNumber;

/// Maximum number of revoked certificates that have not expired. Each node reads the list every second.
const MAX_REVOKED: usize = 1000;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The longest validity of a certificate that `unanimo cert` issues.
const MAX_VALIDITY: Duration = DAY.saturating_mul(3650);

/// An entry of the revocation list.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Revocation {
    /// The cluster time at which the table drops the entry. It is later than the certificate's expiry: see
    /// [`revoked_until`].
    pub expires: Timestamp,
    /// The certificate of the revoking operator. None without TLS, and below
    /// [`Level::OWNERSHIP`](super::Level::OWNERSHIP).
    pub by: Option<SerialNumber>,
}

/// The time at which the revocation of a certificate ends. `expires` is the certificate's expiry, if known.
/// The revocation lasts a day longer, because a node whose clock is behind cluster time would still accept
/// the certificate.
pub fn revoked_until(expires: Option<Timestamp>, now: Timestamp) -> Timestamp {
    // Without an upper limit, revocations with false expiry dates could fill the list permanently.
    let latest = now.after(MAX_VALIDITY);
    expires.unwrap_or(latest).min(latest).after(DAY)
}

/// Whether an operator's certificate may revoke another certificate. Each certificate may use only half of
/// the capacity that the others have left, so a leaked certificate cannot fill the list to prevent its own
/// revocation.
pub fn may_revoke(revoked: &BTreeMap<SerialNumber, Revocation>, by: Option<&SerialNumber>) -> bool {
    let own = revoked.values().filter(|known| known.by.as_ref() == by);
    revoked.len() + own.count() < MAX_REVOKED
}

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::{ClusterIdentity, Command, CommandResult, DecisionTable, Level, Setting};

    #[test]
    fn a_revocation_outlives_its_certificate_and_ends() {
        let day = |number: u64| Timestamp::from_unix_ms(number * 24 * 3_600_000);
        for (expires, until) in [
            (Some(day(130)), day(131)),
            (None, day(3751)),
            (Some(Timestamp::from_unix_ms(u64::MAX)), day(3751)),
        ] {
            assert_eq!(revoked_until(expires, day(100)), until);
        }
    }

    #[test]
    fn one_certificate_cannot_fill_the_revocation_list() {
        let serial = |number: usize| -> SerialNumber { format!("{number:x}").parse().unwrap() };
        let mut table = DecisionTable::new();
        table.apply(&Command::Configure(Setting::Level {
            level: Level::OWNERSHIP,
            identity: ClusterIdentity::from_u128(1),
            window: Duration::from_secs(1),
        }));
        let mut next = 0;
        let mut fill = |by: Option<usize>| {
            let first = next;
            let revoke = |number| Command::Revoke {
                serial: serial(number),
                revocation: Revocation {
                    expires: Timestamp::from_unix_ms(1),
                    by: by.map(serial),
                },
            };
            while table.apply(&revoke(next)) == CommandResult::Revoked {
                next += 1;
            }
            // A duplicate revocation does not count against the limit.
            assert_eq!(table.apply(&revoke(0)), CommandResult::Revoked);
            next - first
        };
        assert_eq!(
            [None, Some(1), Some(2), Some(1)].map(&mut fill),
            [500, 250, 125, 0]
        );
    }
}
