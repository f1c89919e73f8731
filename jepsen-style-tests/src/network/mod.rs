//! A private network in which each process has its own network namespace, and all clients share another. The
//! namespaces are connected only through a router in this program. The router applies the [`Rule`] of each
//! link to its packets and counts the effects, which are the evidence of network faults.
//!
//! Needs root, /dev/net/tun and iproute2, but neither bridges nor packet filters.
//!
//! Where namespaces are unavailable, a proxy runs in front of each process instead. The proxy identifies the
//! connecting process, so links can be cut, delayed and made to flap; packet-level faults are not supported.

mod dialler;
mod host;
mod namespace;
mod proxies;
mod router;
mod rule;
mod socket_inode;
mod traffic;

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use self::namespace::Namespace;
use self::proxies::Proxies;
use self::router::Router;
use self::traffic::Traffic;
use crate::random::Seed;

pub use host::{Host, Link};
pub use rule::{Counts, Flapping, Reordering, Rule};

/// The hosts and their links. Dropping the value removes the network; processes in it lose their connections.
pub struct Network {
    backend: NetworkBackend,
}

enum NetworkBackend {
    Router {
        router: Router,
        namespaces: BTreeMap<Host, Arc<Namespace>>,
    },
    Proxies(Proxies),
}

/// The reason why this machine does not support namespaces, found by trying once. None if it does.
pub fn unavailable() -> Option<String> {
    static TRIED: OnceLock<Option<String>> = OnceLock::new();
    let tried = TRIED.get_or_init(|| {
        let network = Network::new([Host::Clients], Seed(0));
        network.err().map(|error| {
            format!("cannot create a network namespace (needs root, /dev/net/tun and iproute2): {error}")
        })
    });
    tried.clone()
}

/// The reason why this machine does not support packet-level faults. None if it does.
pub fn packets_unavailable() -> Option<String> {
    unavailable().map(|reason| format!("the TCP proxies cannot inject packet faults; {reason}"))
}

impl Network {
    /// A network of these hosts and the clients. Random effects of rules come from the seed.
    pub fn new(hosts: impl IntoIterator<Item = Host>, seed: Seed) -> io::Result<Self> {
        let backend = NetworkBackend::Router {
            router: Router::start(Traffic::new(seed))?,
            namespaces: BTreeMap::new(),
        };
        let mut network = Self { backend };
        network.add(Host::Clients)?;
        for host in hosts {
            network.add(host)?;
        }
        Ok(network)
    }

    /// A network of proxies, without hosts. The clients are in this process.
    pub fn of_proxies(seed: Seed) -> io::Result<Self> {
        let backend = NetworkBackend::Proxies(Proxies::start(seed)?);
        Ok(Self { backend })
    }

    /// Adds a host. Idempotent.
    pub fn add(&mut self, host: Host) -> io::Result<()> {
        let NetworkBackend::Router { router, namespaces } = &mut self.backend else {
            return Err(io::Error::other(format!("{host} needs a proxy")));
        };
        if namespaces.contains_key(&host) {
            return Ok(());
        }
        let namespace = Namespace::create()?;
        let device = namespace.connect(host.address())?;
        router.attach(host, device)?;
        namespaces.insert(host, Arc::new(namespace));
        Ok(())
    }

    /// Adds a host that listens at `behind` and is reached through this listener.
    pub fn add_proxy(&self, host: Host, listener: TcpListener, behind: SocketAddr) -> io::Result<()> {
        match &self.backend {
            NetworkBackend::Router { .. } => Err(io::Error::other(format!("{host} needs a namespace"))),
            NetworkBackend::Proxies(proxies) => proxies.add(host, listener, behind),
        }
    }

    /// All hosts.
    pub fn hosts(&self) -> impl Iterator<Item = Host> {
        let hosts: Vec<Host> = match &self.backend {
            NetworkBackend::Router { namespaces, .. } => namespaces.keys().copied().collect(),
            NetworkBackend::Proxies(proxies) => proxies.hosts().into_iter().chain([Host::Clients]).collect(),
        };
        hosts.into_iter()
    }

    /// Whether each host has its own network namespace.
    pub fn has_namespaces(&self) -> bool {
        matches!(self.backend, NetworkBackend::Router { .. })
    }

    /// Runs a function in a host's namespace, on a new thread. The function's connections and child processes
    /// belong to the host. With proxies, the function runs on the calling thread.
    pub fn at<T: Send>(&self, host: Host, act: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        match &self.backend {
            NetworkBackend::Router { .. } => self.namespace(host)?.inside(act),
            NetworkBackend::Proxies(_) => act(),
        }
    }

    /// A function that moves the calling thread into a host's namespace permanently. With proxies, it does
    /// nothing.
    pub fn make_namespace_hook(
        &self,
        host: Host,
    ) -> io::Result<impl Fn() -> io::Result<()> + Send + Sync + use<>> {
        let namespace = match &self.backend {
            NetworkBackend::Router { .. } => Some(Arc::clone(self.namespace(host)?)),
            NetworkBackend::Proxies(_) => None,
        };
        Ok(move || namespace.as_ref().map_or(Ok(()), |namespace| namespace.enter()))
    }

    /// Replaces the rule of these links.
    pub fn set(&self, links: &[Link], rule: Rule) {
        match &self.backend {
            NetworkBackend::Router { router, .. } => {
                let now = Instant::now();
                let mut traffic = router.traffic();
                for link in links {
                    traffic.set(*link, rule, now);
                }
            }
            NetworkBackend::Proxies(proxies) => {
                assert!(
                    !rule.affects_packets(),
                    "proxies cannot inject packet faults: {rule:?}"
                );
                proxies.set(links, rule);
            }
        }
    }

    /// Replaces the rule of all links of a host.
    pub fn set_all(&self, host: Host, rule: Rule) {
        let others = self.hosts().filter(|other| *other != host);
        let links: Vec<Link> = others
            .flat_map(|other| {
                [
                    Link {
                        from: host,
                        to: other,
                    },
                    Link {
                        from: other,
                        to: host,
                    },
                ]
            })
            .collect();
        self.set(&links, rule);
    }

    /// The sum of these links' counters.
    pub fn counts(&self, links: &[Link]) -> Counts {
        let mut sum = Counts::default();
        for link in links {
            sum += match &self.backend {
                NetworkBackend::Router { router, .. } => router.traffic().counts(*link),
                NetworkBackend::Proxies(proxies) => proxies.counts(*link),
            };
        }
        sum
    }

    fn namespace(&self, host: Host) -> io::Result<&Arc<Namespace>> {
        let namespace = match &self.backend {
            NetworkBackend::Router { namespaces, .. } => namespaces.get(&host),
            NetworkBackend::Proxies(_) => None,
        };
        namespace.ok_or_else(|| io::Error::other(format!("{host} is not in the network")))
    }
}
