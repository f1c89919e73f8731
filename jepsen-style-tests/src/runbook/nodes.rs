//! Adds, replaces and removes nodes, following `docs/operations/nodes.md`, "Replacing a node".

use super::drill::Drill;
use super::release::Release;
use bank_transfer::cluster::{Role, STOP_TIMEOUT};

use super::Problem;

impl Drill<'_> {
    /// Starts a new node, and makes it a member. Returns its id.
    pub(super) async fn add_node(&mut self, address: String, release: &Release) -> Result<u64, Problem> {
        let any = self.any_node();
        let node = self.deployment.new_node(address.clone())?;
        self.print_event(&format!("node {node} joins"));
        self.certify(node).await?;
        self.deployment.configure(node, true)?;
        self.deployment.serve(node, release)?;
        let id = node.to_string();
        let add = ["add-node", "--node", &any, "--id", &id, "--address", &address];
        self.change_members(&add, node, true).await?;
        Ok(node)
    }

    /// Issues a certificate for a new node.
    pub(super) async fn certify(&self, node: u64) -> Result<(), Problem> {
        let (id, folder) = (node.to_string(), self.deployment.certificate_folder.clone());
        let make = ["cert", "node", &id, "--folder", &folder];
        self.run_local(&make, 0, &["a certificate for"]).await.map(drop)
    }

    /// Removes a member permanently.
    async fn remove_node(&mut self, node: u64) -> Result<(), Problem> {
        self.print_event(&format!("node {node} is removed"));
        let mut others = self.deployment.nodes().into_iter().filter(|other| *other != node);
        let any = others.next().map_or("", |other| self.deployment.address(other));
        let (any, id) = (any.to_owned(), node.to_string());
        self.change_members(&["remove-node", "--node", &any, "--id", &id], node, false)
            .await
    }

    /// Retries a membership change until `unanimo status` shows it.
    async fn change_members(&mut self, change: &[&str], node: u64, is_member: bool) -> Result<(), Problem> {
        let operator = &self.operator;
        let nodes = self.deployment.coordinators();
        let changed = async || {
            let answer = operator.run_remote(change).await?;
            let status = operator.status(&nodes).await?;
            let mut members = status["nodes"].as_array().into_iter().flatten();
            let votes = members.any(|member| member["node"] == node && member["voter"] == true);
            match votes == is_member {
                true => Ok(()),
                false => Err(answer.describe()),
            }
        };
        Ok(self.deployment.until(changed).await?)
    }

    /// Checks that a node without its data refuses to run, and replaces it by a new node.
    pub(super) async fn replace_lost_node(&mut self, release: &Release) -> Result<(), Problem> {
        let (_, followers) = self.leader_and_followers().await?;
        let lost = followers[0];
        self.print_event(&format!("node {lost} loses its disk"));
        self.deployment.lose(&[lost])?;
        self.deployment.serve(lost, release)?;
        let log = self.deployment.until_ended(lost).await?;
        if !log.contains("its disk was lost") {
            let problem = format!("node {lost} did not report the loss of its disk; its log:\n{log}");
            return Err(Problem::from(problem));
        }
        let address = self.deployment.reserve_address()?;
        self.add_node(address, release).await?;
        self.remove_node(lost).await?;
        self.deployment.remove_node(lost);
        self.settle().await.map(drop)
    }

    /// Removes the leader, and stops it.
    pub(super) async fn remove_leader(&mut self) -> Result<(), Problem> {
        let (leader, _) = self.leader_and_followers().await?;
        self.remove_node(leader).await?;
        self.deployment
            .stop(Role::Coordinator(leader), STOP_TIMEOUT)
            .await?;
        self.deployment.remove_node(leader);
        let client = self.deployment.client()?;
        self.traffic.restart_with(client).await;
        self.settle().await.map(drop)
    }
}
