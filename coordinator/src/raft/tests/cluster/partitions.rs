//! Clusters in which only some links between the nodes fail.

use std::collections::BTreeMap;
use std::sync::Arc;

use tonic::transport::Channel;
use unanimo_harness::{Proxy, eventually};
use unanimo_transport::{BadAddress, Connector, TcpConnector};

use super::node::{Cluster, Site};
use crate::raft::tests::fixture::decide;

/// The links that leave one node: a proxy for the address of each node.
struct Links(BTreeMap<String, Proxy>);

impl Connector for Links {
    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        TcpConnector::shared().channel(self.0[address].address())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connected_majority_replaces_a_leader_that_reaches_only_one_of_its_nodes() {
    let (mut sites, mut links) = (BTreeMap::new(), BTreeMap::new());
    for number in 1..=5 {
        sites.insert(number, Site::new(number).await);
    }
    let addresses: BTreeMap<_, _> = sites.iter().map(|(n, site)| (*n, site.address.clone())).collect();
    for (number, site) in &mut sites {
        let mut proxies = BTreeMap::new();
        for address in addresses.values() {
            proxies.insert(address.clone(), Proxy::start(address).await);
        }
        links.insert(*number, proxies.clone());
        site.connector = Arc::new(Links(proxies));
        (site.options.election_min_ms, site.options.election_max_ms) = (700, 1400);
    }
    let mut cluster = Cluster::form_at(sites).await;
    cluster.settle().await;
    let old = cluster.leader().await;
    let [bridge, second, third, down] = [0, 1, 2, 3].map(|step| 1 + (old + step) % 5);
    cluster.stop(down).await;
    for other in [second, third] {
        links[&old][&addresses[&other]].set_silent(true);
        links[&other][&addresses[&old]].set_silent(true);
    }
    eventually("a decision of the majority", async || {
        for number in [bridge, second, third] {
            let node = &cluster.nodes[&number];
            if node.replica.propose(vec![decide(1, 1, 1)]).await.is_ok() {
                return Some(());
            }
        }
        None
    })
    .await;
    cluster.stop_all().await;
}
