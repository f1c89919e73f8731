//! The state and the commands that all steps share.

use bank_transfer::cluster::faults::InjectedFaults;
use bank_transfer::cluster::{Role, STOP_TIMEOUT};
use reference_bank::BankName;
use serde_json::Value;

use super::Problem;
use super::deployment::Deployment;
use super::operator::Operator;
use super::traffic::Traffic;

/// A cluster under load, and its operator.
pub(super) struct Drill<'a> {
    pub(super) deployment: &'a mut Deployment,
    pub(super) operator: Operator,
    pub(super) traffic: Traffic,
    /// The faults so far. Each lost cluster counts as one leader kill.
    pub(super) injected: InjectedFaults,
}

impl Drill<'_> {
    pub(super) fn print_event(&self, step: &str) {
        self.traffic.progress.print_step(step);
    }

    /// The address of a member. `unanimo` finds the leader through any member.
    pub(super) fn any_node(&self) -> String {
        let newest = self.deployment.coordinators().pop();
        newest.unwrap_or_else(|| unreachable!("the cluster has a node"))
    }

    /// Runs a command that calls a node, until the command exits with `code` and prints every text in `says`.
    /// Retries are needed because the leader may change at any time under load.
    pub(super) async fn run_remote(
        &mut self,
        arguments: &[&str],
        code: i32,
        says: &[&str],
    ) -> Result<String, Problem> {
        let operator = &self.operator;
        let answered = async || operator.run_remote(arguments).await?.check(code, says);
        Ok(self.deployment.until(answered).await?)
    }

    /// Runs a command on local files, and checks its exit code and output.
    pub(super) async fn run_local(
        &self,
        arguments: &[&str],
        code: i32,
        says: &[&str],
    ) -> Result<String, Problem> {
        let answer = self.operator.run_local(arguments).await;
        let checked = answer.and_then(|answer| answer.check(code, says));
        checked.map_err(Problem::from)
    }

    /// Waits until `unanimo status` reports no problem, and then until more transfers have finished. Returns
    /// the status.
    pub(super) async fn settle(&mut self) -> Result<Value, Problem> {
        let operator = &self.operator;
        let nodes = self.deployment.coordinators();
        let healthy = async || {
            let status = operator.status(&nodes).await?;
            let members = status["nodes"].as_array().map_or(0, Vec::len);
            match status["condition"] == "healthy" && members == nodes.len() {
                true => Ok(status),
                false => Err(format!("expected {} healthy nodes: {status}", nodes.len())),
            }
        };
        let status = self.deployment.until(healthy).await?;
        self.traffic.wait_for_transfers().await?;
        Ok(status)
    }

    /// The leader, and the other members.
    pub(super) async fn leader_and_followers(&mut self) -> Result<(u64, Vec<u64>), Problem> {
        let status = self.settle().await?;
        let leader = status["leader"].as_u64().unwrap_or_default();
        let mut followers = self.deployment.nodes();
        followers.retain(|node| *node != leader);
        Ok((leader, followers))
    }

    /// Waits until all transactions have ended everywhere.
    pub(super) async fn until_quiescent(&mut self) -> Result<(), Problem> {
        let observer = self.deployment.observer()?;
        let quiescent = async || observer.check_quiescent().await;
        Ok(self.deployment.until(quiescent).await?)
    }

    /// Shuts a bank down gracefully. Its count of violations is saved first, because a restart resets it.
    pub(super) async fn stop_bank(&mut self, bank: BankName) -> Result<(), Problem> {
        let role = Role::bank(bank);
        let observer = self.deployment.observer()?;
        let connected = async || observer.statistics(role).await;
        self.deployment.until(connected).await?;
        self.injected.save_violation_count(&observer, role).await;
        Ok(self.deployment.stop(role, STOP_TIMEOUT).await?)
    }
}
