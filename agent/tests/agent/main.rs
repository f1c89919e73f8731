//! The agent, with the test as the service: what the conformance kit cannot see from outside.

#![allow(clippy::unwrap_used)]

mod inputs;
mod mariadb;
mod postgres;
mod procedures;
mod routines;

use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use unanimo::Cluster;
use unanimo_core::ticket::{Claim, Ticket};
use unanimo_core::{Decision, Timestamp, TransactionId};
use unanimo_harness::within_patience;
use unanimo_proto::Context;

const TIMEOUT: Duration = Duration::from_secs(120);

/// With this time left, a ticket is due as soon as it is prepared.
const EXPIRING: Duration = Duration::from_millis(1);

/// The command for an agent of the participant `stock`.
fn agent(cluster: &Cluster, database: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_unanimo-agent"));
    command
        .args(["--participant", "stock", "--database", database])
        .env("UNANIMO_CLUSTER", cluster.name().as_str())
        .env("UNANIMO_COORDINATORS", cluster.coordinators().join(","))
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    command
}

/// Starts an agent, and waits until it is ready.
async fn start(command: &mut Command) -> Child {
    let mut agent = command.spawn().unwrap();
    let mut lines = BufReader::new(agent.stdout.take().unwrap()).lines();
    let line = within_patience("the agent's start", lines.next_line()).await;
    assert_eq!(line.unwrap().as_deref(), Some("The agent for stock is ready."));
    agent
}

/// A new transaction, and the context of its calls.
async fn begin(cluster: &Cluster, remaining: Duration) -> (TransactionId, String) {
    let transaction = cluster
        .client()
        .unwrap()
        .begin(TIMEOUT)
        .await
        .unwrap()
        .transaction();
    let context = Context {
        cluster: cluster.name().clone(),
        transaction,
        deadline: Timestamp::default(),
        remaining,
    };
    (transaction, context.to_wire())
}

/// Reads the log of an agent whose `stderr` is piped, up to the first line with this text.
async fn find_in_log(agent: &mut Child, text: &str) -> String {
    let mut lines = BufReader::with_capacity(1, agent.stderr.as_mut().unwrap()).lines();
    loop {
        let line = within_patience(text, lines.next_line()).await.unwrap();
        match line.unwrap_or_else(|| panic!("the log ends without {text:?}")) {
            line if line.contains(text) => return line,
            _ => {}
        }
    }
}

async fn claim(cluster: &Cluster, ticket: Ticket) -> Decision {
    let (transaction, tickets) = (ticket.transaction(), [ticket].into());
    let branches = vec![("stock".parse().unwrap(), Claim { tickets }.to_operation())];
    cluster
        .client()
        .unwrap()
        .submit(transaction, branches, TIMEOUT)
        .await
        .unwrap()
}
