//! An agent for each database, and what a service and an initiator in another language do: the SQL of
//! `docs/reference/tickets.md`, and the nodes' HTTP API. Agent and service are users of their own, with the
//! privileges that the manual asks for.

use std::time::Duration;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;
use unanimo_harness::{retry_until_ok, within_patience};
use unanimo_participant::database::tickets::{Agent, DecisionNotices, Sweep, TicketStore};
use unanimo_participant::{Participant, ParticipantOptions, ResourceManager};

use super::participants::{CLUSTER, Cluster, GATE, connect_mariadb, connect_postgres, serve};
use crate::facts::Purchase;
use crate::servers::{Login, Server, Session};

pub(crate) const AGENT: Login<'_> = Login {
    user: "agent",
    database: "stock",
};
pub(crate) const SERVICE: Login<'_> = Login {
    user: "service",
    ..AGENT
};
pub(crate) const TOPIC: &str = "sales";

/// The longest life of an unclaimed ticket. It begins anew when a dump is loaded.
const TIMEOUT_MS: u32 = 300_000;
const BACKOFF: Duration = Duration::from_millis(100);

fn agent_of(server: &Server) -> &'static str {
    match server {
        Server::Postgres(_) => "postgres-agent",
        Server::MariaDb(_) => "mariadb-agent",
    }
}

/// The agent's name in the database.
pub(crate) fn owner(server: &Server) -> String {
    format!("{CLUSTER}/{}", agent_of(server))
}

pub(crate) async fn start_agents(cluster: &Cluster) -> [Participant; 2] {
    let on_postgres = async {
        let options = cluster.options(agent_of(&cluster.postgres), false, 11);
        let postgres = connect_postgres(&cluster.postgres.url_of(AGENT), &options).await;
        serve_agent(cluster, options, postgres.agent().await.unwrap()).await
    };
    let on_mariadb = async {
        let options = cluster.options(agent_of(&cluster.mariadb), false, 12);
        let mariadb = connect_mariadb(&cluster.mariadb.url_of(AGENT), &options).await;
        serve_agent(cluster, options, mariadb.agent().await.unwrap()).await
    };
    tokio::join!(Box::pin(on_postgres), Box::pin(on_mariadb)).into()
}

/// Puts an agent together as the program `unanimo-agent` does.
async fn serve_agent<M: ResourceManager, S: TicketStore>(
    cluster: &Cluster,
    mut options: ParticipantOptions,
    agent: Agent<M, S>,
) -> Participant {
    let decisions = DecisionNotices::default();
    options.decision_notices = Some(decisions.clone());
    let sweep = Sweep::new(agent.store(), cluster.client(), decisions);
    let participant = serve(options, agent).await;
    tokio::spawn(async move { sweep.run().await });
    participant
}

/// A call that a service has prepared.
pub(crate) struct Call {
    pub(crate) ticket: String,
    /// The name of the prepared transaction, as SQL.
    pub(crate) id: String,
    /// The statements from its beginning to its prepare.
    pub(crate) statements: String,
}

/// Sells an item and sends a message about it, on a new connection.
pub(crate) async fn sell(server: &Server, purchase: &Purchase, item: &str) -> Call {
    let (
        name,
        Purchase {
            context, transaction, ..
        },
    ) = (agent_of(server), purchase);
    let record = format!("insert into effects values ('{item}');");
    let mut session = server.connect(SERVICE).await;
    let call = if let Session::Postgres(client) = &session {
        let join = format!("select unanimo_join('{context}', '{name}');");
        // The routine refuses while a stalled disk delays the agent's heartbeat.
        let joined: String = retry_until_ok("a join", async || {
            client.batch_execute("rollback; begin").await?;
            client.query_one(&join, &[]).await.map(|row| row.get(0))
        })
        .await;
        let work = format!(
            "{record}\nselect unanimo_send('{TOPIC}', '{item}', 'Sold', '\\x00ff');\n\
             close unanimo_guard; prepare transaction '{joined}';"
        );
        session.query(&work).await;
        Call {
            ticket: joined.rsplit('/').next().unwrap().to_owned(),
            id: format!("'{joined}'"),
            statements: format!("begin;\n{join}\n{work}"),
        }
    } else {
        let ticket = format!("{transaction}.{}.{TIMEOUT_MS}", &sha256(item)[..12]);
        let id = format!("'{ticket}', '{}', 30062", owner(server));
        let statements = format!(
            "xa start {id};\ncall unanimo_join('{context}', '{name}', '{ticket}');\n{record}\n\
             call unanimo_send('{TOPIC}', '{item}', 'Sold', x'00ff');\nxa end {id}; xa prepare {id};"
        );
        session.query(&statements).await;
        if server.is_mysql() {
            session.query("call unanimo_leave(); commit").await;
        }
        Call {
            ticket,
            id,
            statements,
        }
    };
    session.close().await;
    call
}

pub(crate) fn sha256(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// Begins a transaction, and has its key sold as an item in both databases.
pub(crate) async fn buy(cluster: &Cluster, key: &str) -> (Purchase, Vec<Call>) {
    let begun = post(
        &cluster.address(0),
        "begin",
        key,
        json!({ "timeout_ms": TIMEOUT_MS }),
    )
    .await;
    let field = |name: &str| begun[name].as_str().unwrap().to_owned();
    let mut purchase = Purchase {
        key: key.to_owned(),
        transaction: field("transaction"),
        context: field("context"),
        calls: Vec::new(),
    };
    let mut calls = Vec::new();
    for (server, number) in cluster.servers().into_iter().zip(1..) {
        let call = sell(server, &purchase, key).await;
        let (transaction, name) = (&purchase.transaction, agent_of(server));
        let report = format!("4;{CLUSTER};{transaction};{name};{};joined;{number}", call.ticket);
        let tag = sha256(&format!("unanimo-branch\n{report}"));
        purchase
            .calls
            .push(json!({ "status": 200, "branch": format!("{report};{}", &tag[..16]) }));
        calls.push(call);
    }
    (purchase, calls)
}

impl Purchase {
    /// What the initiator keeps under the key.
    pub(crate) fn result(&self) -> Value {
        json!({ "receipt": self.key })
    }

    /// Commits together with the gate, which votes at this stage. Returns the node's answer.
    pub(crate) async fn commit(&self, node: &str, stage: u8) -> Value {
        let order: Value = serde_json::from_str(&GATE.order(&self.key, stage)).unwrap();
        let body = json!({ "calls": self.calls, "branches": { GATE.name: order }, "result": self.result() });
        post(node, &format!("{}/commit", self.transaction), &self.key, body).await
    }
}

/// Repeats a request until the node has answered it. Panics if the node refuses it for good.
pub(crate) async fn post(node: &str, path: &str, key: &str, body: Value) -> Value {
    let body = body.to_string();
    let request = format!(
        "POST /v1/transactions/{path} HTTP/1.0\r\nhost: {node}\r\nidempotency-key: {key}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let attempts = async {
        loop {
            let response = exchange(node, &request).await.unwrap_or_default();
            match (response.split(' ').nth(1), response.split_once("\r\n\r\n")) {
                (Some("200"), Some((_, answer))) => return serde_json::from_str(answer).unwrap(),
                (None | Some("429" | "503"), _) => sleep(BACKOFF).await,
                _ => panic!("{key}: {response}"),
            }
        }
    };
    within_patience(key, attempts).await
}

async fn exchange(node: &str, request: &str) -> std::io::Result<String> {
    let (mut stream, mut response) = (TcpStream::connect(node).await?, String::new());
    stream.write_all(request.as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    Ok(response)
}
