//! The hosts that a node's certificate names. Unanimo's own processes check only the role, but browsers, curl
//! and gRPC clients in other languages compare the host that they dial.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use unanimo_core::{Address, ClusterId};

/// Stands for the node's id in `--host`.
const NODE: &str = "{node}";

/// The value of `--host`: a DNS name or an IP address, which may contain the node's id.
#[derive(Clone, Debug)]
pub(super) struct HostPattern(String);

impl HostPattern {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let host = text.trim().trim_start_matches('[').trim_end_matches(']');
        let pattern = Self(host.to_owned());
        let example = pattern.of_node(1);
        let address = match example.parse::<Ipv6Addr>() {
            Ok(ip) => format!("[{ip}]:1"),
            Err(_) => format!("{example}:1"),
        };
        match address.parse::<Address>() {
            Ok(address) if !address.is_unspecified() && !example.contains('/') => Ok(pattern),
            Ok(_) | Err(_) => Err(format!(
                "use the name or IP address at which callers reach the node, without a port, such as node-{NODE}.internal"
            )),
        }
    }

    pub(super) fn of_node(&self, node: u64) -> String {
        self.0.replace(NODE, &node.to_string())
    }
}

/// All hosts of a node's certificate: the given ones, loopback, and the name that all nodes of the cluster
/// share.
pub(super) fn hosts_of_node(cluster: &ClusterId, given: Vec<String>) -> Vec<String> {
    let always = [
        "localhost".to_owned(),
        Ipv4Addr::LOCALHOST.to_string(),
        Ipv6Addr::LOCALHOST.to_string(),
        format!("node.{cluster}.unanimo"),
    ];
    let mut hosts = Vec::new();
    for host in given.into_iter().chain(always) {
        // A certificate has neither the interface of a link-local address nor the final dot of a name.
        let host = host.split('%').next().unwrap_or_default().trim_end_matches('.');
        let host = host
            .parse()
            .map_or_else(|_| host.to_ascii_lowercase(), |ip: IpAddr| ip.to_string());
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}
