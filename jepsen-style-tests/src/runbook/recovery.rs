//! Backs up, restores and recovers a cluster, following `docs/operations/recovery.md`.

use std::fs;

use bank_transfer::cluster::{Role, STOP_TIMEOUT};
use bank_transfer::workload::load::Load;
use bank_transfer::workload::progress::Progress;
use reference_bank::BankName;
use tokio::time::Instant;
use unanimo_transport::{Clock as _, SystemClock};

use super::Problem;
use super::deployment::read_log;
use super::drill::Drill;
use super::release::Release;
use super::traffic::Traffic;

/// Logged by a bank that registers with the successor of its lost cluster.
const SUCCESSOR_LOG_TEXT: &str = "this cluster replaces a lost one";
/// The seed of the transfers after the first cluster is lost.
const SEED: u64 = 2;

impl Drill<'_> {
    /// Takes a backup under load, and checks the file.
    pub(super) async fn back_up(&mut self) -> Result<(), Problem> {
        self.print_event("the cluster is backed up");
        let folder = self.deployment.folder().join("backups");
        let created = fs::create_dir(&folder);
        let folder = folder.display().to_string();
        created.map_err(|error| Problem::from(format!("cannot create {folder}: {error}")))?;
        let any = self.any_node();
        let is_complete = ", complete and undamaged\n";
        let backup = ["backup", &folder, "--node", &any];
        let report = self.run_remote(&backup, 0, &[is_complete]).await?;
        let named = report.split_once(is_complete);
        let file = named.and_then(|(line, _)| line.strip_prefix("backup "));
        let file = file.map(str::trim_start).unwrap_or_default();
        self.run_local(&["backup", "verify", file], 0, &[&report])
            .await
            .map(drop)
    }

    /// Deletes the data of all nodes, and restores the cluster from a backup. The load is stopped before the
    /// backup, so the restored cluster must have every decision. Returns the stopped load's transfers.
    pub(super) async fn restore(&mut self, release: &Release, progress: &Progress) -> Result<Load, Problem> {
        let load = self.traffic.stop().await;
        self.until_quiescent().await?;
        let any = self.any_node();
        let file = self.deployment.folder().join("last.backup");
        let file = file.display().to_string();
        self.run_remote(&["backup", &file, "--node", &any], 0, &["complete"])
            .await?;
        self.print_event("all nodes lose their disks");
        let lost_at = self.lose(&self.deployment.nodes())?;
        self.run_remote(&["status", &any], 1, &["no node answers"])
            .await?;

        let (first, spare_addresses) = self.configure_successor().await?;
        let config = self.deployment.config(first);
        self.run_local(
            &["restore", &file, "--config", &config],
            0,
            &[&cluster_created_message(first)],
        )
        .await?;
        self.deployment.serve(first, release)?;
        self.traffic = Traffic::start(self.deployment.client()?, progress, SEED);
        self.complete_successor(spare_addresses, release, lost_at).await?;
        Ok(load)
    }

    /// Kills and wipes the leader and one follower under load, then recovers the cluster from the remaining
    /// node, which may lack the latest decisions.
    pub(super) async fn recover(&mut self, release: &Release) -> Result<(), Problem> {
        let (leader, followers) = self.leader_and_followers().await?;
        let [lost, last] = followers[..] else {
            unreachable!("the cluster has three nodes")
        };
        self.print_event(&format!(
            "nodes {leader} (the leader) and {lost} lose their disks"
        ));
        let address = self.deployment.address(last).to_owned();
        let lost_at = self.lose(&[leader, lost])?;
        self.run_remote(&["status", &address], 4, &["no node leads"])
            .await?;
        self.deployment
            .stop(Role::Coordinator(last), STOP_TIMEOUT)
            .await?;

        let from = self.deployment.config(last);
        let (first, spare_addresses) = self.configure_successor().await?;
        let config = self.deployment.config(first);
        let recover: [&str; 5] = ["recover", "--from", &from, "--config", &config];
        let refused = ["Nothing was written", "repeat the command with --accept-loss"];
        self.run_local(&recover, 1, &refused).await?;
        let accepted = [recover.as_slice(), &["--accept-loss"]].concat();
        self.run_local(&accepted, 0, &[&cluster_created_message(first)])
            .await?;
        self.deployment.serve(first, release)?;
        self.complete_successor(spare_addresses, release, lost_at).await
    }

    /// Kills these nodes, deletes their data, and returns the time of the kill.
    fn lose(&mut self, nodes: &[u64]) -> Result<Instant, Problem> {
        let (lost_at, before) = (Instant::now(), SystemClock.now());
        self.deployment.lose(nodes)?;
        self.injected.leader_deaths.push((before, SystemClock.now()));
        self.injected.leader_kills += 1;
        Ok(lost_at)
    }

    /// Configures the first node of the successor cluster, at an address that the banks know. Returns the
    /// node's id, and the addresses for the other nodes.
    async fn configure_successor(&mut self) -> Result<(u64, Vec<String>), Problem> {
        let mut addresses = self.deployment.coordinators();
        for node in self.deployment.nodes() {
            self.deployment.remove_node(node);
        }
        let first = self.deployment.new_node(addresses.swap_remove(0))?;
        self.certify(first).await?;
        self.deployment.configure(first, false)?;
        Ok((first, addresses))
    }

    /// Waits until the banks have registered with the new cluster, and adds the other nodes.
    async fn complete_successor(
        &mut self,
        spare_addresses: Vec<String>,
        release: &Release,
        lost_at: Instant,
    ) -> Result<(), Problem> {
        let lost_clusters = self.injected.leader_kills;
        for bank in BankName::ALL {
            let log = self.deployment.log(Role::bank(bank));
            let followed =
                async || match read_log(&log)?.matches(SUCCESSOR_LOG_TEXT).count() as u64 >= lost_clusters {
                    true => Ok(()),
                    false => Err(format!("{bank} has not registered with the new cluster")),
                };
            self.deployment.until(followed).await?;
        }
        self.injected.without_leader.push(lost_at.elapsed());
        for address in spare_addresses {
            self.add_node(address, release).await?;
        }
        let client = self.deployment.client()?;
        self.traffic.restart_with(client).await;
        self.settle().await.map(drop)
    }
}

/// The output of the command that creates a cluster.
fn cluster_created_message(first: u64) -> String {
    format!("Node {first} is the first of a new cluster")
}
