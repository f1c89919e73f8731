//! Where the processes run: in network namespaces, or behind proxies on the loopback interface.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use tokio::runtime::{Builder, Runtime};
use unanimo_harness::PortBlock;

use super::{Addresses, Layout, Member};
use crate::network::{self, Host, Network};
use crate::random::Seed;

/// The network of the processes.
pub enum Topology {
    /// The loopback interface: each process has a port of its own behind a proxy at another port. Needs no
    /// privileges; supports link faults, but not packet faults. Each proxy reserves its process's port during
    /// restarts.
    Loopback(Network),
    /// A network namespace for each process, and one for the clients. Needs root.
    Namespaces(Network),
}

/// The port of processes with their own IP addresses.
const PORT: u16 = 7000;

impl Topology {
    /// Network namespaces if this machine supports them, else the loopback interface.
    pub fn best(layout: Layout, seed: Seed) -> io::Result<(Self, Addresses)> {
        match network::unavailable() {
            None => Self::namespaces(layout, seed),
            Some(reason) => {
                tracing::warn!(
                    reason,
                    "network namespaces are unavailable: using the loopback interface, without packet faults"
                );
                Self::loopback(layout, seed)
            }
        }
    }

    /// A network namespace for each process and one for the clients.
    pub fn namespaces(layout: Layout, seed: Seed) -> io::Result<(Self, Addresses)> {
        let network = Network::new(layout.members().map(Host::Member), seed)?;
        let addresses = layout
            .members()
            .map(|member| (member, format!("{}:{PORT}", Host::Member(member).address())))
            .collect();
        Ok((Self::Namespaces(network), Addresses::new(addresses)))
    }

    /// Proxies on the loopback interface.
    pub fn loopback(layout: Layout, seed: Seed) -> io::Result<(Self, Addresses)> {
        let mut topology = Self::Loopback(Network::of_proxies(seed)?);
        let mut addresses = BTreeMap::new();
        for member in layout.members() {
            addresses.insert(member, topology.add(member)?);
        }
        Ok((topology, Addresses::new(addresses)))
    }

    /// Creates the proxy or network namespace for another process, and returns its advertised address.
    pub(super) fn add(&mut self, member: Member) -> io::Result<String> {
        match self {
            Self::Loopback(network) => {
                // The proxy's listener also reserves the port of the process.
                let proxy = PortBlock::claim().map_err(io::Error::other)?.into_listener();
                let address = proxy.local_addr()?;
                network.add_proxy(Host::Member(member), proxy, backend_address(address))?;
                Ok(address.to_string())
            }
            Self::Namespaces(network) => {
                let host = Host::Member(member);
                network.add(host)?;
                Ok(format!("{}:{PORT}", host.address()))
            }
        }
    }

    /// A runtime in the clients' namespace, from which every process is reachable.
    pub fn clients_runtime(&self) -> io::Result<Runtime> {
        let mut builder = Builder::new_multi_thread();
        builder.enable_all().thread_name("clients");
        if let Self::Namespaces(network) = self {
            let enter = network.make_namespace_hook(Host::Clients)?;
            builder.on_thread_start(move || {
                if let Err(error) = enter() {
                    // A thread outside the namespace cannot connect, so the run fails. This log line has the
                    // cause.
                    tracing::error!(%error, "a client thread cannot enter its network namespace");
                }
            });
        }
        builder.build()
    }

    /// The network that connects the processes of the run.
    pub fn network(&self) -> &Network {
        match self {
            Self::Loopback(network) | Self::Namespaces(network) => network,
        }
    }

    /// The listen address for an advertised address.
    pub(super) fn listen_address(&self, reached_at: &str) -> String {
        match self {
            Self::Namespaces(_) => reached_at.to_owned(),
            Self::Loopback(_) => match reached_at.parse::<SocketAddr>() {
                Ok(proxy) => backend_address(proxy).to_string(),
                Err(error) => unreachable!("generated address {reached_at:?} is invalid: {error}"),
            },
        }
    }

    /// Runs a function in the network namespace of a process; its child processes inherit the namespace.
    pub(super) fn at<T: Send>(
        &self,
        member: Member,
        act: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        match self {
            Self::Loopback(_) => act(),
            Self::Namespaces(network) => network.at(Host::Member(member.host()), act),
        }
    }
}

/// The address of the process behind this proxy.
fn backend_address(mut proxy: SocketAddr) -> SocketAddr {
    proxy.set_port(proxy.port() + 1);
    proxy
}
