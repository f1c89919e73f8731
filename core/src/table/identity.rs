//! Cluster identities, which distinguish clusters of the same name.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// Identity of a cluster: 128 random bits, drawn when it forms. A cluster whose nodes all lost their data
/// forms anew under its old name, with a new identity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterIdentity(u128);

impl ClusterIdentity {
    /// An identity from its bits.
    pub const fn from_u128(bits: u128) -> Self {
        Self(bits)
    }

    /// The identity as one integer.
    pub const fn as_u128(self) -> u128 {
        self.0
    }
}

impl fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for ClusterIdentity {
    type Err = IdentityError;

    fn from_str(text: &str) -> Result<Self, IdentityError> {
        let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let bits = u128::from_str_radix(text, 16).ok().filter(|_| is_hex);
        bits.map(Self).ok_or_else(|| IdentityError {
            text: text.chars().take(64).collect(),
        })
    }
}

/// A malformed identity. The message points to the participants' errors, because operators enter only the
/// identity of a lost cluster, which `unanimo status` does not show.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "{text:?} is not a cluster identity: use the 32 hexadecimal digits from the errors of its participants"
)]
pub struct IdentityError {
    text: String,
}

/// The identities of the lost clusters that a cluster replaces, latest first. A full list drops its oldest
/// entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Predecessors([Option<ClusterIdentity>; 4]);

impl Predecessors {
    /// Adds a lost cluster, as the latest one.
    pub fn with(self, lost: ClusterIdentity) -> Self {
        let others = self.iter().filter(|known| *known != lost);
        std::iter::once(lost).chain(others).collect()
    }

    /// The identities, the latest first.
    pub fn iter(self) -> impl Iterator<Item = ClusterIdentity> {
        self.0.into_iter().flatten()
    }

    /// Whether the cluster has no lost predecessor.
    pub fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }
}

impl FromIterator<ClusterIdentity> for Predecessors {
    fn from_iter<I: IntoIterator<Item = ClusterIdentity>>(identities: I) -> Self {
        let mut slots = [None; 4];
        for (slot, identity) in slots.iter_mut().zip(identities) {
            *slot = Some(identity);
        }
        Self(slots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identities_round_trip_as_text() {
        for bits in [0, 1, u128::MAX, 0x0123_4567_89ab_cdef_0000_0000_0000_0001] {
            let identity = ClusterIdentity::from_u128(bits);
            assert_eq!(identity.to_string().parse(), Ok(identity));
        }
        for text in [
            "",
            "1",
            "+1234567890abcdef1234567890abcde",
            &"g".repeat(32),
            &"0".repeat(33),
        ] {
            let error = text.parse::<ClusterIdentity>().unwrap_err().to_string();
            assert!(
                error.contains("32 hexadecimal digits from the errors of its participants"),
                "{error}"
            );
        }
    }

    #[test]
    fn the_latest_predecessors_are_kept() {
        let identity = ClusterIdentity::from_u128;
        let all = (1..=7).chain([2]).map(identity);
        let kept = all.fold(Predecessors::default(), Predecessors::with);
        assert!(kept.iter().eq([2, 7, 6, 5].map(identity)));
    }
}
