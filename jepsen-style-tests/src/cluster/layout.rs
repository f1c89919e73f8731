//! The processes of a run, and their addresses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::member::Member;

/// The name of the cluster.
pub const CLUSTER: &str = "jepsen";

/// The number of nodes and participants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// Number of coordinator nodes. Their ids are consecutive, starting at 1 until nodes are replaced.
    pub coordinators: u64,
    /// Participants, named p1 and so on.
    pub participants: u64,
    /// Number of replaced nodes. Each replacement removes the oldest node and adds one with the next unused
    /// id; ids are never reused.
    #[serde(default)]
    pub replaced: u64,
}

impl Layout {
    /// The nodes, and then the participants.
    pub fn members(self) -> impl Iterator<Item = Member> {
        self.nodes()
            .map(Member::Coordinator)
            .chain((1..=self.participants).map(Member::Participant))
    }

    /// The ids of the coordinator nodes.
    pub fn nodes(self) -> impl Iterator<Item = u64> {
        // Saturates, because a damaged file may contain any number.
        let before = self.replaced;
        (1..=self.coordinators).map(move |index| before.saturating_add(index))
    }

    /// The names of the participants.
    pub fn names(self) -> Vec<String> {
        (1..=self.participants)
            .map(|number| Member::Participant(number).to_string())
            .collect()
    }
}

/// The addresses of all processes, as `host:port`.
#[derive(Clone, Debug)]
pub struct Addresses {
    addresses: BTreeMap<Member, String>,
}

impl Addresses {
    pub(super) fn new(addresses: BTreeMap<Member, String>) -> Self {
        Self { addresses }
    }

    /// The advertised address of this process.
    pub fn of(&self, member: Member) -> &str {
        &self.addresses[&member]
    }

    pub(super) fn add(&mut self, member: Member, address: String) {
        self.addresses.insert(member, address);
    }

    pub(super) fn remove(&mut self, member: Member) {
        self.addresses.remove(&member);
    }

    /// The addresses of the coordinator nodes.
    pub fn coordinators(&self) -> Vec<String> {
        self.nodes().map(|(_, address)| address.to_owned()).collect()
    }

    /// The ids and addresses of the coordinator nodes.
    pub fn nodes(&self) -> impl Iterator<Item = (u64, &str)> {
        self.addresses
            .iter()
            .filter_map(|(member, address)| match member {
                Member::Coordinator(node) => Some((*node, address.as_str())),
                Member::Participant(_) | Member::Second(_) | Member::Service(_) => None,
            })
    }
}
