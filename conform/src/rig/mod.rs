//! What the cases run against: a node, agents, the test service and the database.
//!
//! Two agents serve the participant under whose name the service joins. A third serves another participant, for one-shot
//! operations. Both names are random, so that runs can share a database server.

mod database;
mod downstream;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::net::TcpSocket;

pub(crate) use self::database::Database;
pub(crate) use self::downstream::{Answer, Downstream};
use crate::process::{
    ANY_PORT, Process, command, free_address, node_command, reserve_port, says_ready, sibling,
};
use crate::runner::Subject;
use crate::{PATIENCE, Result, http, poll, random_id};

/// A process of the run.
#[derive(Clone, Copy)]
pub(crate) enum Role {
    Service,
    FirstAgent,
    SecondAgent,
    OtherAgent,
    Node,
}

pub(crate) struct Rig {
    pub(crate) database: Database,
    pub(crate) participant: String,
    pub(crate) other_participant: String,
    command: Vec<String>,
    folder: PathBuf,
    node: SocketAddr,
    service: SocketAddr,
    /// Holds a port without listening on it. The SDK is told that this is its first node.
    dead_node: TcpSocket,
    /// By role.
    processes: [Option<Process>; 5],
    /// Tickets of failed cases that could not be rolled back. Later cases are not blamed for them.
    stuck: Vec<String>,
}

impl Rig {
    pub(crate) fn new(database: Database, command: Vec<String>, folder: &Path) -> Result<Self> {
        Ok(Self {
            database,
            participant: format!("kit-{}", random_id()),
            other_participant: format!("kit-{}", random_id()),
            command,
            folder: folder.to_owned(),
            node: free_address()?,
            service: ANY_PORT,
            dead_node: reserve_port()?,
            processes: Default::default(),
            stuck: Vec::new(),
        })
    }

    pub(crate) fn node(&self) -> SocketAddr {
        self.node
    }

    pub(crate) fn service(&self) -> SocketAddr {
        self.service
    }

    async fn start(&mut self, roles: &[Role]) -> Result {
        let mut started = Vec::new();
        for &role in roles {
            if !self.processes[role as usize]
                .as_mut()
                .is_some_and(Process::is_running)
            {
                started.push((role, self.spawn(role)?));
            }
        }
        for (role, mut process) in started {
            let is_ready = async |output: &str| match role {
                Role::Service => http::get(self.service, "/health").await.and_then(|reply| {
                    ensure!(reply.status == 200, "/health answers {reply}");
                    Ok(())
                }),
                _ => says_ready(output),
            };
            process.wait_until(is_ready).await?;
            self.processes[role as usize] = Some(process);
        }
        Ok(())
    }

    fn spawn(&mut self, role: Role) -> Result<Process> {
        let (name, command) = match role {
            Role::Node => ("node", node_command(self.node, &self.folder)),
            Role::FirstAgent => ("agent-1", self.agent_command(&self.participant)?),
            Role::SecondAgent => ("agent-2", self.agent_command(&self.participant)?),
            Role::OtherAgent => ("agent-3", self.agent_command(&self.other_participant)?),
            Role::Service => {
                self.service = free_address()?;
                let mut command = command(&self.command[0], self.node);
                command
                    .args(&self.command[1..])
                    .env(
                        "UNANIMO_COORDINATORS",
                        format!("{},{}", self.dead_node.local_addr()?, self.node),
                    )
                    .env("CONFORM_PORT", self.service.port().to_string())
                    .env("CONFORM_DATABASE", self.database.url())
                    .env("CONFORM_PARTICIPANT", &self.participant);
                ("service", command)
            }
        };
        Process::spawn(name, command, &self.folder)
    }

    fn agent_command(&self, participant: &str) -> Result<Command> {
        let mut command = command(sibling("unanimo-agent"), self.node);
        command.args(["--participant", participant, "--database", self.database.url()]);
        command.args(["--listen", &free_address()?.to_string()]);
        Ok(command)
    }

    pub(crate) async fn stop(&mut self, role: Role, signal: Signal) -> Result {
        match self.processes[role as usize].take() {
            Some(process) => process.stop(signal).await,
            None => Ok(()),
        }
    }

    /// Returns an element of `calls` that leads back to the test service.
    pub(crate) fn work_call(&self, how: &str, id: &str) -> Value {
        json!({"url": format!("http://{}/work", self.service), "body": crate::transaction::work(how, id)})
    }

    pub(crate) async fn tickets(&self) -> Result<Vec<String>> {
        self.database.tickets(&self.participant).await
    }

    /// Waits until every ticket is committed or rolled back.
    pub(crate) async fn settle(&self) -> Result {
        poll(PATIENCE, async || {
            let mut tickets = self.tickets().await?;
            tickets.retain(|ticket| !self.stuck.contains(ticket));
            ensure!(
                tickets.is_empty(),
                "these tickets are still prepared: {tickets:?}"
            );
            Ok(())
        })
        .await
    }

    /// Waits until no ticket is prepared, and then checks that each of the rows has this `n`, or is missing.
    pub(crate) async fn audit(&self, ids: &[&str], n: Option<i64>) -> Result {
        self.settle().await?;
        for id in ids {
            self.expect_row(id, n).await?;
        }
        Ok(())
    }

    /// Checks a row in the database, and as the service reads it.
    pub(crate) async fn expect_row(&self, id: &str, n: Option<i64>) -> Result {
        let (expected, stored) = (json!(n), json!(self.database.row(id).await?));
        ensure!(
            stored == expected,
            "the database has n = {stored} for the row {id}, not {expected}"
        );
        let served = http::get(self.service, &format!("/rows/{id}")).await?.json()?;
        ensure!(
            served["n"] == expected,
            "/rows/{id} returns {served}, but the database has n = {expected}"
        );
        Ok(())
    }
}

impl Subject for Rig {
    async fn start_missing(&mut self) -> Result {
        self.start(&[Role::Node]).await?;
        self.start(&[Role::FirstAgent, Role::SecondAgent, Role::OtherAgent])
            .await?;
        self.start(&[Role::Service]).await
    }

    /// Rolls back the tickets of a failed case, whose transaction may never be decided.
    async fn discard_work(&mut self) -> Result {
        for ticket in self.tickets().await? {
            // An agent may have been faster. The next query shows what remains.
            let _ = self.database.roll_back(&self.participant, &ticket).await;
        }
        self.stuck = self.tickets().await?;
        Ok(())
    }

    /// Kills all processes, and rolls back what they have left prepared.
    async fn shut_down(mut self) -> Result {
        for process in std::mem::take(&mut self.processes).into_iter().flatten() {
            process.stop(Signal::SIGKILL).await?;
        }
        // MariaDB lets go of a ticket only once it has noticed that its connection has closed.
        poll(PATIENCE, async || {
            self.discard_work().await?;
            ensure!(
                self.stuck.is_empty(),
                "these tickets are still prepared: {:?}",
                self.stuck
            );
            Ok(())
        })
        .await
    }
}
