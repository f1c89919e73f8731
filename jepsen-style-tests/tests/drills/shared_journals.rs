//! Starts and audits banks whose processes share a journal: one on PostgreSQL, and one on MariaDB or MySQL.

use std::path::Path;
use std::time::Duration;

use bank_transfer::checks::audit;
use bank_transfer::checks::collect::collect;
use bank_transfer::cluster::database::{Database, Product};
use bank_transfer::cluster::faults::InjectedFaults;
use bank_transfer::cluster::observer::Observer;
use bank_transfer::cluster::{BankCluster, CLUSTER, Programs, Tls};
use reference_bank::BankName;
use reference_bank::transfer::SubmittedTransfer;
use unanimo_client::Client;
use unanimo_harness::Flavor;

use crate::PROGRAM;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts the coordinators, and this many processes for each bank.
pub(crate) async fn start(folder: &Path, processes: u16) -> BankCluster {
    let north = Database::start(BankName::North, Product::Postgres, folder);
    let south = Database::start(BankName::South, Flavor::under_test().into(), folder);
    let (north, south) = tokio::try_join!(north, south).unwrap();
    let databases = [north, south].map(|database| (database.bank(), database)).into();
    let programs = Programs::only(PROGRAM.into());
    BankCluster::start_with(&programs, folder, Tls::Off, databases, Some(processes), false).unwrap()
}

pub(crate) fn connect(cluster: &BankCluster) -> Client {
    Client::connect(CLUSTER.parse().unwrap(), cluster.addresses().coordinators()).unwrap()
}

pub(crate) async fn assert_audit_passes(
    cluster: &mut BankCluster,
    observer: &Observer,
    submitted: Vec<SubmittedTransfer>,
) {
    until_finished(cluster, observer).await;
    let (client, faults) = (connect(cluster), InjectedFaults::default());
    let evidence = collect(
        observer,
        &client,
        cluster.databases(),
        submitted,
        Vec::new(),
        &faults,
    )
    .await;
    assert_eq!(
        audit(&evidence.unwrap()).violations,
        [],
        "{}",
        cluster.log_tails()
    );
}

/// Waits until all banks answer, and have no open promise.
async fn until_finished(cluster: &mut BankCluster, observer: &Observer) {
    for (bank, database) in cluster.databases().clone() {
        let processes = cluster.addresses().processes_of(bank);
        let finished = async || {
            if database.prepared().await.unwrap() > 0 {
                return Err(format!("{bank} has open promises"));
            }
            for process in &processes {
                observer
                    .statistics(*process)
                    .await
                    .ok_or("a bank does not answer")?;
            }
            Ok(())
        };
        cluster.wait_until_ready(TIMEOUT, finished).await.unwrap();
    }
}
