//! Hosts of the private network, and the links between them.

use std::fmt;
use std::net::Ipv4Addr;

use crate::member::Member;

/// An endpoint of the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Host {
    /// One of the processes.
    Member(Member),
    /// All clients and the rig's status calls.
    Clients,
}

impl Host {
    /// The host's address, the same in every run: each run has its own namespaces.
    pub fn address(self) -> Ipv4Addr {
        let last = |number: u64| match u8::try_from(number) {
            Ok(number @ 1..=254) => number,
            Ok(_) | Err(_) => unreachable!("invalid member number {number}"),
        };
        match self {
            Self::Member(Member::Coordinator(node)) => Ipv4Addr::new(10, 77, 1, last(node)),
            Self::Member(Member::Participant(number) | Member::Second(number) | Member::Service(number)) => {
                Ipv4Addr::new(10, 77, 2, last(number))
            }
            Self::Clients => Ipv4Addr::new(10, 77, 3, 1),
        }
    }

    /// The host with this address in our scheme, whether it exists or not.
    pub fn at(address: Ipv4Addr) -> Option<Self> {
        match address.octets() {
            [10, 77, 1, node @ 1..=254] => Some(Self::Member(Member::Coordinator(node.into()))),
            [10, 77, 2, number @ 1..=254] => Some(Self::Member(Member::Participant(number.into()))),
            [10, 77, 3, 1] => Some(Self::Clients),
            _ => None,
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(member) => member.fmt(f),
            Self::Clients => f.write_str("clients"),
        }
    }
}

/// One direction between two hosts. Rules apply to single directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Link {
    /// The host that the traffic leaves.
    pub from: Host,
    /// The host that the traffic is addressed to.
    pub to: Host,
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}→{}", self.from, self.to)
    }
}
