//! Checks the diagnostic commands of `docs/operations/runbook.md`, "Stuck transactions".

use serde_json::Value;

use super::Problem;
use super::drill::Drill;

impl Drill<'_> {
    /// Checks that `unanimo status` reports every node and both banks as healthy.
    pub(super) async fn check_status(&mut self) -> Result<(), Problem> {
        self.print_event("an operator checks the cluster's status");
        let nodes = self.deployment.coordinators();
        let status: Vec<&str> = ["status"]
            .into_iter()
            .chain(nodes.iter().map(String::as_str))
            .collect();
        let healthy = format!("healthy, {0} of {0} nodes answer", nodes.len());
        let says = [
            healthy.as_str(),
            "participant  bank-north at",
            "participant  bank-south at",
        ];
        self.run_remote(&status, 0, &says).await.map(drop)
    }

    /// Queries transactions, and the audit trail of operators' commands.
    pub(super) async fn check_queries(&mut self) -> Result<(), Problem> {
        self.print_event("an operator inspects a transaction");
        let any = self.any_node();
        let operator = &self.operator;
        let explained = async || {
            let list = operator
                .run_remote(&["transactions", "--json", "--node", &any])
                .await?;
            let list = list.check(0, &[])?;
            let oldest = list.lines().next().ok_or("no transaction is in flight")?;
            let oldest: Value = serde_json::from_str(oldest).map_err(|error| format!("{error}: {oldest}"))?;
            let id = oldest["transaction"].as_str().unwrap_or_default();
            let why = operator.run_remote(&["why", id, "--node", &any]).await?;
            why.check(0, &[id, "cause        ", "remedy       "])
        };
        self.deployment.until(explained).await?;
        let stuck = ["transactions", "--stuck", "--node", &any];
        self.run_remote(&stuck, 0, &["none"]).await?;
        let done = ["operator/operator", "AddNode", "RemoveNode", "FinishUpgrade"];
        self.run_remote(&["audit", "--node", &any], 0, &done)
            .await
            .map(drop)
    }
}
