//! Starts and audits banks whose processes share a journal: one on PostgreSQL, and one on MariaDB or MySQL.

use std::path::Path;
use std::time::Duration;

use bank_transfer::banks::database::Database;
use bank_transfer::checks::audit;
use bank_transfer::checks::collect::collect;
use bank_transfer::cluster::faults::InjectedFaults;
use bank_transfer::cluster::{BankCluster, Setup};
use reference_bank::BankName;
use reference_bank::transfer::SubmittedTransfer;
use unanimo_harness::{DatabaseProduct, Flavor};

use crate::PROGRAM;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts the coordinators with these settings, and this many processes for each bank.
pub(crate) async fn start(folder: &Path, processes: u16, node_settings: toml::Table) -> BankCluster {
    let north = Database::of_bank(BankName::North, DatabaseProduct::Postgres, folder);
    let south = Database::of_bank(BankName::South, Flavor::under_test().into(), folder);
    let (north, south) = tokio::try_join!(north, south).unwrap();
    let setup = Setup {
        databases: [(BankName::North, north), (BankName::South, south)].into(),
        processes: Some(processes),
        node_settings,
        ..Setup::new(PROGRAM)
    };
    BankCluster::start(folder, setup).unwrap()
}

/// Waits until all banks answer and have no open promise, and then audits the transfers.
pub(crate) async fn assert_audit_passes(cluster: &mut BankCluster, submitted: Vec<SubmittedTransfer>) {
    let (observer, databases) = (cluster.observer().unwrap(), cluster.databases().clone());
    let finished = async || {
        for (bank, database) in &databases {
            if database.prepared().await.unwrap() > 0 {
                return Err(format!("{bank} has open promises"));
            }
        }
        observer.check_banks_answer().await
    };
    cluster.wait_until_ready(TIMEOUT, finished).await.unwrap();
    let (client, faults) = (cluster.client().unwrap(), InjectedFaults::default());
    let evidence = collect(&observer, &client, &databases, submitted, Vec::new(), &faults).await;
    assert_eq!(
        audit(&evidence.unwrap()).violations,
        [],
        "{}",
        cluster.log_tails()
    );
}
