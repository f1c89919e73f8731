//! The agent on MariaDB, or on MySQL if that comes first in `PATH`.

use std::time::Duration;

use unanimo::{Cluster, TestCluster};
use unanimo_core::Decision;
use unanimo_core::ticket::Ticket;
use unanimo_harness::{MariaDbServer, wait_until};
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{Conn, Row};

use crate::{EXPIRING, TIMEOUT, agent, begin, claim, start};

/// A call that has joined, and has sold a lamp.
pub(crate) struct Call {
    pub(crate) connection: Conn,
    ticket: Ticket,
    branch: String,
}

impl Call {
    pub(crate) async fn join(cluster: &Cluster, database: &str, remaining: Duration) -> Self {
        let (transaction, context) = begin(cluster, remaining).await;
        let ticket = format!("{transaction}.1.{}", remaining.as_millis());
        let branch = format!("'{ticket}', '{}/stock', 30062", cluster.name());
        let mut connection = Conn::from_url(database).await.unwrap();
        let work = format!(
            "xa start {branch}; call unanimo_join('{context}', 'stock', '{ticket}'); insert into sold values ('lamp')"
        );
        connection.query_drop(work).await.unwrap();
        let ticket = ticket.parse().unwrap();
        Self {
            connection,
            ticket,
            branch,
        }
    }

    pub(crate) async fn prepare(mut self) -> Ticket {
        let prepare = format!("xa end {0}; xa prepare {0}", self.branch);
        self.connection.query_drop(prepare).await.unwrap();
        self.connection.disconnect().await.unwrap();
        self.ticket
    }
}

pub(crate) async fn count(admin: &mut Conn, query: &str) -> usize {
    admin.query::<Row, _>(query).await.unwrap().len()
}

async fn is_prepared(admin: &mut Conn, ticket: &Ticket) -> bool {
    let listed: Vec<(i64, u8, u8, String)> = admin.query("xa recover").await.unwrap();
    listed.iter().any(|(.., id)| id.starts_with(&ticket.to_string()))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_leaves_the_tickets_of_another_database_with_the_same_names() {
    let folder = tempfile::tempdir().unwrap();
    let server = MariaDbServer::start(&folder.path().join("server"), &[]).unwrap();
    let mut admin = Conn::from_url(server.url("mysql")).await.unwrap();
    for name in ["north", "south"] {
        let create = format!("create database {name}; create table {name}.sold (item text)");
        admin.query_drop(create).await.unwrap();
    }
    let (north_url, south_url) = (server.url("north"), server.url("south"));
    let (north, south) = (
        TestCluster::start().await.unwrap(),
        TestCluster::start().await.unwrap(),
    );
    let mut north_agent = start(&mut agent(&north, &north_url)).await;
    let _south_agent = start(&mut agent(&south, &south_url)).await;

    let call = Call::join(&north, &north_url, EXPIRING).await;
    north_agent.kill().await.unwrap();
    let foreign = call.prepare().await;
    // The second void shows that a whole sweep has seen the ticket of north.
    for _ in 0..2 {
        let own = Call::join(&south, &south_url, EXPIRING).await.prepare().await;
        wait_until("a void in south", async || !is_prepared(&mut admin, &own).await).await;
    }
    assert!(is_prepared(&mut admin, &foreign).await);
    assert_ne!(claim(&south, foreign).await, Decision::Commit);

    let ticket = Call::join(&south, &south_url, TIMEOUT).await.prepare().await;
    assert_eq!(claim(&south, ticket).await, Decision::Commit);
    wait_until("the end of the claim", async || {
        count(&mut admin, "select 1 from south.unanimo_claims where not is_void").await == 0
    })
    .await;
    assert_eq!(count(&mut admin, "select 1 from south.sold").await, 1);
}
