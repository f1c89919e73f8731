//! One option gives clients and participants their certificates.

use unanimo::client::Decision;
use unanimo::{Cluster, Participant};
use unanimo_coordinator::{Config, run};
use unanimo_harness::{Authority, PortBlock};

use crate::counter::{Counter, options, submit};

#[tokio::test(flavor = "multi_thread")]
async fn a_client_and_a_participant_use_the_certificates_of_their_cluster() {
    let (ports, folder) = (PortBlock::claim().unwrap(), tempfile::tempdir().unwrap());
    let (authority, address) = (Authority::new("authority"), ports.address(0));
    let text = format!(
        "cluster = 'test'\nnode = 1\nlisten = '{address}'\ndata = {:?}\ncertificates = {:?}\n\
         peers = [{{ node = 1, address = '{address}' }}]",
        folder.path().join("node"),
        authority.folder("node/1")
    );
    let config = Config::parse(&text, &folder.path().join("node.toml")).unwrap();
    tokio::spawn(run(config, std::future::pending()));

    let cluster = Cluster::new("test", [address]).unwrap();
    let of = |role| cluster.clone().with_certificates(authority.folder(role)).unwrap();
    let counter = Participant::spawn(options(&of("participant/counter"), folder.path()), Counter);
    let counter = counter.await.unwrap();
    assert_eq!(submit(&of("client/shop"), "count").await, Decision::Commit);
    counter.shutdown().await.unwrap();
}
