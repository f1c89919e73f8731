//! Runs the service until it has work in every state, kills it, and saves what it has stored.

mod answers;
pub(crate) mod dump;
mod messages;
mod tickets;
mod transactions;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use tokio::runtime::Runtime;
use unanimo_harness::{Flavor, PortBlock};
use unanimo_messages::{MariaDbConnector, PostgresConnector};

use crate::facts::Facts;
use crate::servers::{Server, scratch};
use crate::service::participants::{Cluster, STAGE};

pub(crate) fn write(release: &Path, flavor: Flavor) {
    fs::create_dir(release).unwrap();
    STAGE.send_replace(0);
    let scratch = scratch();
    let cluster = Cluster {
        postgres: Server::postgres(scratch.path()),
        mariadb: Server::mariadb(scratch.path(), flavor),
        folders: scratch.path().join("folders"),
        // The addresses are stored, and later versions dial them. No test listens on this one.
        host: "127.0.0.2",
        ports: PortBlock::claim().unwrap(),
    };
    let runtime = Runtime::new().unwrap();
    let postgres = runtime.block_on(messages::write::<PostgresConnector>(&cluster.postgres));
    let mariadb = runtime.block_on(messages::write::<MariaDbConnector>(&cluster.mariadb));
    let mut facts = Facts {
        transactions: BTreeMap::new(),
        first_attempt: String::new(),
        purchases: BTreeMap::new(),
        postgres,
        mariadb,
    };
    let tickets = transactions::write(&cluster, &runtime, &mut facts);
    for (server, tickets) in cluster.servers().into_iter().zip(tickets) {
        let dump = runtime.block_on(dump::dump(server, &tickets));
        fs::write(release.join(server.file()), dump).unwrap();
    }
    let facts = serde_json::to_string_pretty(&facts).unwrap();
    fs::write(release.join("facts.json"), facts + "\n").unwrap();
    let mut tar = Command::new("tar");
    tar.arg("czf").arg(release.join("folders.tar.gz"));
    assert!(
        tar.arg("-C")
            .arg(scratch.path())
            .arg("folders")
            .status()
            .unwrap()
            .success()
    );
}
