//! The further processes on the host of a participant without a data folder: the second one, which shares its
//! journal in their common database, and beside agents the service.

use std::net::SocketAddr;

use tonic::transport::Channel;
use unanimo_transport::BadAddress;

use super::{Caller, Cluster, Member};

/// Port offsets from the participant's address. On the loopback interface, the proxy of the first process has
/// reserved these ports. An agent also has those of `agents`.
const SECOND_PORT: u16 = 2;
const SERVICE_PORT: u16 = 7;

impl Cluster {
    /// Whether a participant keeps its journal in its database, and has two processes.
    pub fn has_shared_journal(&self, member: Member) -> bool {
        (self.settings.without_folders || self.has_agents()) && self.databases.contains_key(&member)
    }

    /// The processes that vote under the name of a participant.
    pub fn replicas(&self, member: Member) -> Vec<Member> {
        match member {
            Member::Participant(number) if self.has_shared_journal(member) => {
                vec![member, Member::Second(number)]
            }
            _ => vec![member],
        }
    }

    /// All processes on the host of a node or participant.
    pub fn processes_at(&self, host: Member) -> Vec<Member> {
        let mut processes = self.replicas(host);
        if let (Member::Participant(number), true) = (host, self.has_agents()) {
            processes.push(Member::Service(number));
        }
        processes
    }

    /// Those of them that process faults affect. The second process of a store is spared.
    pub fn targets_at(&self, host: Member) -> Vec<Member> {
        match self.has_agents() {
            true => self.processes_at(host),
            false => vec![host],
        }
    }

    /// Every process, coordinators first.
    pub fn members(&self) -> Vec<Member> {
        let hosts = self.layout.members();
        hosts.flat_map(|host| self.processes_at(host)).collect()
    }

    pub(super) fn add_companion_addresses(&mut self) {
        for member in self.members() {
            let offset = match member {
                Member::Second(_) => SECOND_PORT,
                Member::Service(_) => SERVICE_PORT,
                Member::Coordinator(_) | Member::Participant(_) => continue,
            };
            let address = with_port_offset(self.addresses.of(member.host()), offset);
            self.addresses.add(member, address);
        }
    }

    /// New connections to all replicas of a participant, in this role.
    pub fn channels(&self, caller: &Caller, member: Member) -> Result<Vec<Channel>, BadAddress> {
        let replicas = self.replicas(member).into_iter();
        replicas.map(|replica| self.channel(caller, replica)).collect()
    }
}

pub(super) fn with_port_offset(address: &str, offset: u16) -> String {
    match address.parse::<SocketAddr>() {
        Ok(mut address) => {
            address.set_port(address.port() + offset);
            address.to_string()
        }
        Err(error) => unreachable!("generated address {address:?} is invalid: {error}"),
    }
}
