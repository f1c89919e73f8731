//! Fences off a stale copy: a node started from the data folder that a member left behind when it moved.
//!
//! The log in that folder ends before the entry with the member's new address. So the copy acts as the member
//! at the old address, which the configurations of other nodes may still have. Therefore, a caller that uses
//! an address other than the one in the membership sends the member's [`Listing`] in the metadata of its
//! call. The receiver is a copy if its log ends before the listing's entry and it still runs at the address
//! that its own log lists. The copy refuses the call, so it neither votes nor acknowledges anything.
//!
//! A member that has just moved is not mistaken for a copy, because its log lists the old address and it runs
//! at the new one.
//!
//! Limitation: the copy is not detected if the caller's log also lacks the entry with the new address.

use tonic::Status;
use tonic::metadata::MetadataMap;
use unanimo_core::Address;
use unanimo_proto::{ErrorReason, MalformedMessage, refusal};

use crate::raft::adapter::type_config::{LogId, StoredMembership};

/// Metadata key. The value has the node, the term and index of the entry, and the address.
const LISTED: &str = "unanimo-listed";

/// The address of a node in a membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::raft) struct Listing {
    node: u64,
    pub(in crate::raft) address: String,
    /// The entry with that membership.
    pub(in crate::raft) entry: LogId,
}

impl Listing {
    pub(in crate::raft) fn of(node: u64, membership: &StoredMembership) -> Option<Self> {
        Some(Self {
            node,
            address: membership.get_node(&node)?.addr.clone(),
            entry: (*membership.log_id())?,
        })
    }

    pub(in crate::raft) fn add_to(&self, metadata: &mut MetadataMap) {
        let (term, index) = (**self.entry.committed_leader_id(), self.entry.index);
        // Parsed addresses are valid header values.
        if let Ok(value) = format!("{} {term} {index} {}", self.node, self.address).parse() {
            metadata.insert(LISTED, value);
        }
    }

    pub(super) fn from_metadata(metadata: &MetadataMap) -> Result<Option<Self>, Status> {
        let Some(value) = metadata.get(LISTED) else {
            return Ok(None);
        };
        let parse = |text: &str| {
            let parts: Vec<&str> = text.split(' ').collect();
            let [node, term, index, address] = parts[..] else {
                return None;
            };
            Some(Self {
                node: node.parse().ok()?,
                address: address.to_owned(),
                entry: LogId::new_term_index(term.parse().ok()?, index.parse().ok()?),
            })
        };
        let listing = value.to_str().ok().and_then(parse);
        listing
            .map(Some)
            .ok_or_else(|| MalformedMessage::Missing { field: LISTED }.into())
    }

    /// Refuses a call if the caller's listing `sent` shows that this node is a stale copy. `self` is the
    /// listing in this node's own log, and `address` is where this node serves.
    pub(in crate::raft) fn check(&self, address: &str, sent: &Self) -> Result<(), Status> {
        if !self.is_stale_copy(address, sent) {
            return Ok(());
        }
        let node = self.node;
        let message = format!(
            "node n{node} has moved to {}; the process at {address} runs on a copy of its data folder. Stop it, and \
             never start it again. If you moved the node's only folder back here, run: unanimo add-node --id {node} --address {address}",
            sent.address
        );
        Err(refusal(ErrorReason::Outdated, message))
    }

    fn is_stale_copy(&self, address: &str, sent: &Self) -> bool {
        // The call is for another node if two nodes have swapped addresses.
        sent.node == self.node
            && sent.entry > self.entry
            && sent.address != self.address
            && sent.address != address
            && !replaces(address, &self.address)
    }
}

/// Whether the configured address of a node should replace the listed one. A loopback address never replaces
/// a routable address.
pub(in crate::raft) fn replaces(configured: &str, listed: &str) -> bool {
    let is_local = |address: &str| {
        address
            .parse()
            .is_ok_and(|address: Address| address.is_loopback())
    };
    configured != listed && (!is_local(configured) || is_local(listed))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(address: &str, index: u64) -> Listing {
        Listing {
            node: 2,
            address: address.to_owned(),
            entry: LogId::new_term_index(3, index),
        }
    }

    #[test]
    fn only_a_stale_copy_is_refused() {
        let cases = [
            // Where the node runs, where its own log lists it, and where the caller lists it.
            ("a:1", "a:1", "b:1", true, "its log ends before the move"),
            (
                "127.0.0.1:1",
                "a:1",
                "b:1",
                true,
                "a loopback address does not matter",
            ),
            ("b:1", "a:1", "a:1", false, "it has just moved"),
            ("c:1", "a:1", "b:1", false, "it has moved twice"),
            ("b:1", "a:1", "b:1", false, "it runs where the caller lists it"),
            (
                "a:1",
                "a:1",
                "a:1",
                false,
                "it was called at an alias of its address",
            ),
        ];
        for (address, own, named, expected, case) in cases {
            let refused = |newer| listing(own, 7).is_stale_copy(address, &listing(named, newer));
            assert_eq!(refused(8), expected, "{case}");
            assert!(!refused(7) && !refused(6), "{case}: the caller lags behind");
        }
        let other = Listing {
            node: 3,
            ..listing("b:1", 8)
        };
        assert!(!listing("a:1", 7).is_stale_copy("a:1", &other));
    }

    #[test]
    fn a_listing_round_trips_through_metadata() {
        let mut metadata = MetadataMap::new();
        assert_eq!(Listing::from_metadata(&metadata).unwrap(), None);
        let named = listing("[::1]:7101", 8);
        named.add_to(&mut metadata);
        assert_eq!(Listing::from_metadata(&metadata).unwrap(), Some(named));
        for malformed in ["", "2 3 8", "3 8 a:1", "2 3 -8 a:1", "2 3 8 a:1 b:1"] {
            metadata.insert(LISTED, malformed.parse().unwrap());
            assert!(Listing::from_metadata(&metadata).is_err(), "{malformed:?}");
        }
    }

    #[test]
    fn a_loopback_address_does_not_replace_a_reachable_one() {
        let cases = [
            ("node-1:7101", "node-1:7101", false),
            ("node-1:7101", "10.0.0.7:7101", true),
            ("10.0.0.8:7101", "10.0.0.7:7101", true),
            ("10.0.0.8:7101", "127.0.0.1:7101", true),
            ("127.0.0.1:7101", "10.0.0.7:7101", false),
            ("localhost:7101", "node-1:7101", false),
            ("localhost:7101", "127.0.0.1:7101", true),
        ];
        for (configured, listed, expected) in cases {
            assert_eq!(
                replaces(configured, listed),
                expected,
                "{configured} for {listed}"
            );
        }
    }
}
