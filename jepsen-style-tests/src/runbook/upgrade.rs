//! Runs a rolling upgrade and downgrade, following `docs/operations/upgrade.md`.

use super::drill::Drill;
use super::release::Release;
use bank_transfer::cluster::{Role, STOP_TIMEOUT};
use reference_bank::BankName;

use super::Problem;

impl Drill<'_> {
    /// Upgrades all processes, downgrades them, upgrades them again, and finishes the upgrade. If both
    /// releases are the same folder, all processes are restarted once.
    pub(super) async fn upgrade(&mut self, earlier: &Release, this: &Release) -> Result<(), Problem> {
        for node in self.deployment.nodes() {
            let file = self.deployment.config(node);
            let valid = format!("valid for node {node} of cluster");
            self.run_local(&["config", "check", &file], 0, &[&valid]).await?;
        }
        self.run_version(this).await?;
        if earlier != this {
            self.run_version(earlier).await?;
            self.run_version(this).await?;
        }
        let any = self.any_node();
        self.run_remote(&["upgrade", "finish", "--node", &any], 0, &["level "])
            .await?;
        let finished = "next step    none: the upgrade is finished";
        self.run_remote(&["upgrade", "status", "--node", &any], 0, &[finished])
            .await?;
        self.settle().await.map(drop)
    }

    /// Runs a rolling restart with the executables of `release`. The banks get the addresses of the current
    /// nodes.
    async fn run_version(&mut self, release: &Release) -> Result<(), Problem> {
        let version = release.version().await.map_err(Problem::from)?;
        self.print_event(&format!("rolling restart with {version}"));
        for bank in BankName::ALL {
            self.stop_bank(bank).await?;
            self.deployment.start_bank(bank, 1, release.bank())?;
            self.settle().await?;
        }
        let nodes = self.deployment.nodes();
        for &node in &nodes {
            self.deployment
                .stop(Role::Coordinator(node), STOP_TIMEOUT)
                .await?;
            self.deployment.serve(node, release)?;
            self.settle().await?;
        }
        let line = |node: &u64| {
            let address = self.deployment.address(*node);
            format!("node         {node} at {address}: {version}, supports level ")
        };
        let lines: Vec<String> = nodes.iter().map(line).collect();
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        let any = self.any_node();
        self.run_remote(&["upgrade", "status", "--node", &any], 0, &lines)
            .await
            .map(drop)
    }
}
