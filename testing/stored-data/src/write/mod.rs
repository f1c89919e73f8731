//! Runs the service until it has work in every state, kills it, and saves what it has stored.

pub(crate) mod dump;
mod messages;
mod transactions;

use std::fs;
use std::path::Path;
use std::process::Command;

use tokio::runtime::Runtime;
use unanimo_harness::PortBlock;
use unanimo_messages::{MariaDbConnector, PostgresConnector};

use crate::facts::Facts;
use crate::servers::{Server, scratch};
use crate::service::participants::Cluster;

pub(crate) fn write(release: &Path) {
    let scratch = scratch();
    let cluster = Cluster {
        postgres: Server::postgres(scratch.path()),
        mariadb: Server::mariadb(scratch.path()),
        folders: scratch.path().join("folders"),
        // The addresses are stored, and later versions dial them. No test listens on this one.
        host: "127.0.0.2",
        ports: PortBlock::claim().unwrap(),
    };
    let runtime = Runtime::new().unwrap();
    let postgres = runtime.block_on(messages::write::<PostgresConnector>(&cluster.postgres));
    let mariadb = runtime.block_on(messages::write::<MariaDbConnector>(&cluster.mariadb));
    let facts = Facts {
        transactions: transactions::write(&cluster, &runtime),
        postgres,
        mariadb,
    };
    for server in [&cluster.postgres, &cluster.mariadb] {
        fs::write(release.join(server.file()), runtime.block_on(dump::dump(server))).unwrap();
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
