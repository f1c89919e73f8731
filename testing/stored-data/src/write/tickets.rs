//! Writes tickets in every state, with their claims, marks and messages.
//!
//! | Item, after `ticket-` | Ticket | Transaction |
//! |---|---|---|
//! | `applied` | committed, without claim or mark | committed |
//! | `voided` | rolled back, with the row of a void | aborted |
//! | `marked` | committed, with its claim and its mark | committed |
//! | `decided` | claimed | committed |
//! | `repeated` | unclaimed | that of `decided` |
//! | `prepared` | claimed | has all promises, and no decision |
//! | `unvoted` | claimed | lacks the gate's vote |
//! | `unclaimed` | unclaimed | its initiator has not committed yet |

use serde_json::json;
use tokio::task::JoinHandle;
use unanimo_harness::wait_until;

use crate::facts::{Facts, Purchase};
use crate::servers::{Login, Server};
use crate::service::participants::Cluster;
use crate::service::tickets::{AGENT, Call, buy, post, sell};

/// The items that are claimed, each with the stage at which the gate votes.
pub(super) const CLAIMED: [(&str, u8); 4] = [
    ("ticket-marked", 1),
    ("ticket-decided", 1),
    ("ticket-prepared", 2),
    ("ticket-unvoted", 3),
];

/// The statements that create the agent's database and the users, each for a session of its own.
pub(super) fn database_and_users(server: &Server) -> [&'static str; 2] {
    match server {
        Server::Postgres(_) => [
            "create role service login; create role agent login in role service;",
            "create database stock owner agent;",
        ],
        Server::MariaDb(_) => ["create user agent, service;", "create database stock;"],
    }
}

/// The administrator, in the agent's database.
pub(super) fn admin(server: &Server) -> Login<'static> {
    Login {
        user: server.admin().user,
        ..AGENT
    }
}

pub(super) async fn create_databases(cluster: &Cluster) {
    for server in cluster.servers() {
        for statements in database_and_users(server) {
            server.query(statements).await;
        }
        let grants = match server {
            Server::Postgres(_) => {
                "alter default privileges for role agent grant select, insert, update on tables to service"
            }
            Server::MariaDb(_) => {
                "grant create, alter, select, insert, update, delete, create routine, execute \
                 on stock.* to agent; grant select, insert, update, execute on stock.* to service"
            }
        };
        server.query_as(admin(server), grants).await;
        if server.is_mysql() {
            server.query("grant xa_recover_admin on *.* to agent").await;
        }
        server
            .query_as(AGENT, "create table effects (effect varchar(200) not null)")
            .await;
    }
}

/// The tickets that stay prepared.
#[derive(Default)]
pub(super) struct Tickets {
    /// For each server, in the order of their calls. Those of `marked` are the first.
    prepared: [Vec<Call>; 2],
    /// The commits of the [`CLAIMED`] items.
    commits: Vec<JoinHandle<()>>,
}

impl Tickets {
    /// Voids a ticket, prepares the others, and asks for the commits that wait for the gate. Nothing
    /// else may be prepared yet.
    pub(super) async fn start(cluster: &Cluster, facts: &mut Facts) -> Self {
        let node = cluster.address(0);
        let (voided, _) = buy(cluster, "ticket-voided").await;
        let abort = format!("{}/abort", voided.transaction);
        post(&node, &abort, "ticket-voided", json!({ "calls": voided.calls })).await;
        for server in cluster.servers() {
            wait_until("the void", async || server.prepared().await.is_empty()).await;
        }

        let mut tickets = Self::default();
        for (item, stage) in CLAIMED {
            let (purchase, node) = (tickets.buy(cluster, item, facts).await, node.clone());
            tickets
                .commits
                .push(tokio::spawn(async move { commit(&purchase, &node, stage).await }));
        }
        tickets.buy(cluster, "ticket-unclaimed", facts).await;
        for (server, prepared) in cluster.servers().into_iter().zip(&mut tickets.prepared) {
            prepared.push(sell(server, &facts.purchases["ticket-decided"], "ticket-repeated").await);
        }
        tickets
    }

    async fn buy(&mut self, cluster: &Cluster, item: &str, facts: &mut Facts) -> Purchase {
        let (purchase, calls) = buy(cluster, item).await;
        // The dump needs a free transaction id before that of each ticket.
        cluster.postgres.query("select pg_current_xact_id()").await;
        for (prepared, call) in self.prepared.iter_mut().zip(calls) {
            prepared.push(call);
        }
        facts.purchases.insert(item.to_owned(), purchase.clone());
        purchase
    }

    /// After the agents' death, waits for the decisions of stage 1, and gives up the other commits. Then
    /// takes the step of an agent that dies between the commit of a ticket and the end of its claim. Returns
    /// the tickets that each server still has.
    pub(super) async fn finish(mut self, cluster: &Cluster) -> [Vec<Call>; 2] {
        for (commit, (_, stage)) in self.commits.into_iter().zip(CLAIMED) {
            match stage {
                1 => commit.await.unwrap(),
                _ => commit.abort(),
            }
        }
        for (server, prepared) in cluster.servers().into_iter().zip(&mut self.prepared) {
            let Call { id, .. } = prepared.remove(0);
            let commit = match server {
                Server::Postgres(_) => format!("commit prepared {id}"),
                Server::MariaDb(_) => format!("xa commit {id}"),
            };
            server.query_as(admin(server), &commit).await;
        }
        self.prepared
    }
}

pub(super) async fn apply_one(cluster: &Cluster, facts: &mut Facts) {
    let (purchase, _) = buy(cluster, "ticket-applied").await;
    commit(&purchase, &cluster.address(0), 0).await;
    facts.purchases.insert("ticket-applied".to_owned(), purchase);
}

async fn commit(purchase: &Purchase, node: &str, stage: u8) {
    let answer = purchase.commit(node, stage).await;
    assert_eq!(answer["outcome"], "committed", "{answer}");
}
