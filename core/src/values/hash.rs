//! Request hashes, which distinguish requests with the same id (R12).

use std::fmt;

use sha2::{Digest, Sha256};

use crate::Members;
use crate::{Operation, Operations, ParticipantId};

const HALF: usize = 16;

/// SHA-256 over a request's members and their operations.
///
/// Every `Prepare`, Prepared record and decision record carries it, so a new leader cannot confuse two
/// requests under the same id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestHash([u8; 32]);

impl RequestHash {
    /// Placeholder for an unknown request. An abort has this hash if it was requested while no leader was
    /// running the transaction. See [`DecisionRecord::is_for`](crate::table::DecisionRecord::is_for).
    pub const NONE: Self = Self([0; 32]);

    /// Hash of a one-shot request: the members and their operations, sorted by name.
    pub fn of_branches<'a>(branches: impl IntoIterator<Item = (&'a ParticipantId, &'a Operation)>) -> Self {
        let mut hasher = Sha256::new_with_prefix(b"unanimo one-shot v1");
        for (participant, operation) in branches {
            update_with_length(&mut hasher, participant.as_str().as_bytes());
            update_with_length(&mut hasher, operation.as_bytes());
        }
        Self(hasher.finalize().into())
    }

    /// Hash of an interactive transaction: its members only, because the coordinator does not know their
    /// operations.
    pub fn of_members(members: &Members) -> Self {
        let mut hasher = Sha256::new_with_prefix(b"unanimo interactive v1");
        for participant in members {
            update_with_length(&mut hasher, participant.as_str().as_bytes());
        }
        Self(hasher.finalize().into())
    }

    /// Hash of an interactive transaction in which some members get an operation, such as a claim of tickets.
    /// Its first half is that of the members, so a reader that lacks the operations can still recognise it.
    pub fn of_members_with(members: &Members, operations: &Operations) -> Self {
        if operations.is_empty() {
            return Self::of_members(members);
        }
        let mut hash = Self::of_members(members);
        hash.0[HALF..].copy_from_slice(&Self::of_branches(operations).0[HALF..]);
        hash
    }

    /// Whether this is the hash of an interactive transaction of these members, with or without operations.
    pub fn is_of_members(&self, members: &Members) -> bool {
        self.0[..HALF] == Self::of_members(members).0[..HALF]
    }

    /// A hash from the wire or the disk.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The raw digest.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

/// Adds a length-prefixed field, so that different lists of fields never give the same bytes.
fn update_with_length(hasher: &mut Sha256, field: &[u8]) {
    hasher.update((field.len() as u64).to_be_bytes());
    hasher.update(field);
}

impl fmt::Display for RequestHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0[..8].iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for RequestHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::{Limits, Request};

    /// Members and their operations.
    type Branches = BTreeMap<String, Vec<u8>>;

    fn one_shot(branches: impl IntoIterator<Item = (String, Vec<u8>)>) -> RequestHash {
        let branch = |(name, operation): (String, Vec<u8>)| {
            (ParticipantId::new(&name).unwrap(), Operation::new(operation))
        };
        Request::new(branches.into_iter().map(branch), Limits::default())
            .unwrap()
            .hash()
    }

    fn interactive(branches: &Branches) -> RequestHash {
        let names = branches.keys();
        RequestHash::of_members(&names.map(|name| ParticipantId::new(name).unwrap()).collect())
    }

    /// Requests that differ from this request by a single edit, for each part and each byte position.
    fn neighbours(branches: &Branches) -> impl Iterator<Item = Branches> {
        let mut neighbours = Vec::new();
        let mut add_neighbour = |change: &dyn Fn(&mut Branches)| {
            let mut neighbour = branches.clone();
            change(&mut neighbour);
            neighbours.push(neighbour);
        };
        for (name, operation) in branches {
            let renamed = format!("{name}z");
            add_neighbour(&|all| _ = all.remove(name));
            add_neighbour(&|all| _ = all.insert(renamed.clone(), Vec::new()));
            add_neighbour(&|all| {
                let operation = all.remove(name).unwrap();
                all.insert(renamed.clone(), operation);
            });
            add_neighbour(&|all| all.get_mut(name).unwrap().push(0));
            for at in 0..operation.len() {
                add_neighbour(&|all| all.get_mut(name).unwrap()[at] ^= 1);
                add_neighbour(&|all| _ = all.get_mut(name).unwrap().remove(at));
            }
            for other in branches.keys() {
                // Swaps two operations, or moves the last byte of one to the start of the other.
                add_neighbour(&|all| {
                    let theirs = all.insert(other.clone(), operation.clone()).unwrap();
                    all.insert(name.clone(), theirs);
                });
                add_neighbour(&|all| {
                    let moved = all.get_mut(name).unwrap().pop();
                    all.get_mut(other).unwrap().splice(..0, moved);
                });
            }
        }
        neighbours.into_iter().filter(|neighbour| !neighbour.is_empty())
    }

    proptest! {
        /// R12: requests that differ in any part have different hashes.
        #[test]
        fn every_part_of_a_request_changes_its_hash(
            branches in btree_map("[ab]{1,3}", vec(any::<u8>(), 0..4), 1..6),
        ) {
            let mut requests: BTreeSet<Branches> = neighbours(&branches).collect();
            requests.insert(branches.clone());
            let lists: BTreeSet<Vec<&String>> = requests.iter().map(|one| one.keys().collect()).collect();
            let mut hashes: BTreeMap<RequestHash, String> = BTreeMap::new();
            for request in &requests {
                let before = hashes.insert(one_shot(request.clone()), format!("{request:?}"));
                prop_assert!(before.is_none(), "{request:?} has the hash of {before:?}");
            }
            // The operations are not part of an interactive request.
            hashes.extend(requests.iter().map(|request| (interactive(request), String::new())));
            prop_assert_eq!(hashes.len(), requests.len() + lists.len());
            prop_assert!(!hashes.contains_key(&RequestHash::NONE));
        }

        #[test]
        fn the_order_of_members_does_not_matter(
            branches in btree_map("[ab]{1,3}", vec(any::<u8>(), 0..4), 1..6),
            turn in 0..6_usize,
        ) {
            let mut named: Vec<_> = branches.clone().into_iter().collect();
            named.rotate_left(turn % branches.len());
            prop_assert_eq!(one_shot(named.clone()), one_shot(branches));
            named.reverse();
            prop_assert_eq!(one_shot(named.clone()), one_shot(named.into_iter().rev()));
        }
    }

    /// Hashes are stored in journals and tables, and compared between versions.
    #[test]
    fn hashes_are_stable_across_versions() {
        let branches: Branches = [("shop", "sell"), ("bank", "take 5")]
            .map(|(name, operation)| (name.to_owned(), operation.into()))
            .into();
        let hex = |hash: RequestHash| hash.as_bytes().map(|byte| format!("{byte:02x}")).concat();
        assert_eq!(
            hex(one_shot(branches.clone())),
            "9bd7b7bc3e07ebca08d9ef524f66d4f1d0ad879493f70cbcaead7b4ca0610847"
        );
        assert_eq!(
            hex(interactive(&branches)),
            "6febde33b42f836610c297bac98955f8f73e32003fc15b6154a960daf552e89b"
        );
    }
}
