//! What the cases run against: a node, agents, the test service and the database.
//!
//! Two agents serve the participant under whose name the service joins. A third serves another participant, for one-shot
//! operations. Both names are random, so that runs can share a database server.

mod database;
mod downstream;
mod process;

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::net::TcpSocket;

pub(crate) use self::database::Database;
pub(crate) use self::downstream::{Answer, Downstream};
use self::process::Process;
use crate::{PATIENCE, Result, http, poll, random_id};

/// The folder of the node's data, within that of the run.
pub(crate) const NODE_DATA: &str = "data";
const CLUSTER: &str = "dev";
const ANY_PORT: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));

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

    /// Starts each process that does not run, and waits until it is ready.
    pub(crate) async fn start_missing(&mut self) -> Result {
        self.start(&[Role::Node]).await?;
        self.start(&[Role::FirstAgent, Role::SecondAgent, Role::OtherAgent])
            .await?;
        self.start(&[Role::Service]).await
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
                _ if output.contains("is ready") => Ok(()),
                _ => Err("it has not said that it is ready".into()),
            };
            process.wait_until(is_ready).await?;
            self.processes[role as usize] = Some(process);
        }
        Ok(())
    }

    fn spawn(&mut self, role: Role) -> Result<Process> {
        let (name, command) = match role {
            Role::Node => {
                let mut command = self.command(&sibling("unanimo"));
                command
                    .args(["dev", "--listen", &self.node.to_string(), "--data"])
                    .arg(self.folder.join(NODE_DATA));
                ("node", command)
            }
            Role::FirstAgent => ("agent-1", self.agent_command(&self.participant)?),
            Role::SecondAgent => ("agent-2", self.agent_command(&self.participant)?),
            Role::OtherAgent => ("agent-3", self.agent_command(&self.other_participant)?),
            Role::Service => {
                self.service = free_address()?;
                let mut command = self.command(Path::new(&self.command[0]));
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
        let mut command = self.command(&sibling("unanimo-agent"));
        command.args(["--participant", participant, "--database", self.database.url()]);
        command.args(["--listen", &free_address()?.to_string()]);
        Ok(command)
    }

    /// The user's settings may name a real cluster, so none of them is passed on.
    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"UNANIMO_"))
        {
            command.env_remove(name);
        }
        command
            .env("UNANIMO_CLUSTER", CLUSTER)
            .env("UNANIMO_COORDINATORS", self.node.to_string());
        command
    }

    pub(crate) async fn stop(&mut self, role: Role, signal: Signal) -> Result {
        match self.processes[role as usize].take() {
            Some(process) => process.stop(signal).await,
            None => Ok(()),
        }
    }

    /// Kills all processes, and rolls back what they have left prepared.
    pub(crate) async fn shut_down(mut self) -> Result {
        for process in std::mem::take(&mut self.processes).into_iter().flatten() {
            process.stop(Signal::SIGKILL).await?;
        }
        // MariaDB lets go of a ticket only once it has noticed that its connection has closed.
        poll(PATIENCE, async || {
            self.discard_tickets().await?;
            ensure!(
                self.stuck.is_empty(),
                "these tickets are still prepared: {:?}",
                self.stuck
            );
            Ok(())
        })
        .await
    }

    /// Returns an element of `calls` that leads back to the test service.
    pub(crate) fn work_call(&self, how: &str, id: &str) -> Value {
        json!({"url": format!("http://{}/work", self.service), "body": crate::transaction::work(how, id)})
    }

    pub(crate) async fn tickets(&self) -> Result<Vec<String>> {
        self.database.tickets(&self.participant).await
    }

    /// Rolls back the tickets of a failed case, whose transaction may never be decided.
    pub(crate) async fn discard_tickets(&mut self) -> Result {
        for ticket in self.tickets().await? {
            // An agent may have been faster. The next query shows what remains.
            let _ = self.database.roll_back(&self.participant, &ticket).await;
        }
        self.stuck = self.tickets().await?;
        Ok(())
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

/// Returns the program beside this one, or else its bare name, for a search in PATH.
fn sibling(name: &str) -> PathBuf {
    let beside = std::env::current_exe().map(|kit| kit.with_file_name(name));
    beside
        .ok()
        .filter(|path| path.is_file())
        .unwrap_or_else(|| name.into())
}

fn reserve_port() -> Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(ANY_PORT)?;
    Ok(socket)
}

fn free_address() -> Result<SocketAddr> {
    Ok(reserve_port()?.local_addr()?)
}
