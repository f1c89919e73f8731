//! The agent on PostgreSQL, with the test as the service: what the conformance kit cannot see from outside.

#![allow(clippy::unwrap_used)]

use std::convert::Infallible;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tower::{Layer as _, ServiceExt as _, service_fn};
use unanimo::{Enlistment, JoinLayer, Participant, TestCluster};
use unanimo_core::ticket::{Claim, Ticket};
use unanimo_core::{AbortReason, Cause, Decision, Timestamp, TransactionId};
use unanimo_harness::{PostgresServer, wait_until, within_patience};
use unanimo_postgres::tokio_postgres::{self, Client, NoTls};
use unanimo_postgres::{Postgres, Sql};
use unanimo_proto::Context;

const TIMEOUT: Duration = Duration::from_secs(120);

struct World {
    _agent: Child,
    cluster: TestCluster,
    admin: Client,
    /// A connection of a role of which the agent's role is a member.
    service: Client,
    server: PostgresServer,
    _folder: TempDir,
}

async fn connect(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

impl World {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let settings = [("max_prepared_transactions", "64"), ("max_connections", "200")];
        let server = PostgresServer::start(&folder.path().join("server"), &settings).unwrap();
        let (url, cluster) = (server.url("postgres"), TestCluster::start().await.unwrap());
        let admin = connect(&url).await;
        let roles = "create role service login; create role stranger login; create role agent login in role service; \
                     grant create on schema public to agent; create table sold (item text); grant all on sold to service";
        admin.batch_execute(roles).await.unwrap();
        let mut agent = Command::new(env!("CARGO_BIN_EXE_unanimo-agent"))
            .args([
                "--participant",
                "stock",
                "--database",
                &url.replace("postgres@", "agent@"),
            ])
            .env("UNANIMO_CLUSTER", cluster.name().as_str())
            .env("UNANIMO_COORDINATORS", cluster.coordinators().join(","))
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(agent.stdout.take().unwrap()).lines();
        let line = within_patience("the agent's start", lines.next_line()).await;
        assert_eq!(line.unwrap().as_deref(), Some("The agent for stock is ready."));
        Self {
            _agent: agent,
            service: connect(&url.replace("postgres@", "service@")).await,
            cluster,
            admin,
            server,
            _folder: folder,
        }
    }

    async fn begin(&self, remaining: Duration) -> (TransactionId, String) {
        let transaction = self
            .cluster
            .client()
            .unwrap()
            .begin(TIMEOUT)
            .await
            .unwrap()
            .transaction();
        let context = Context {
            cluster: self.cluster.name().clone(),
            transaction,
            deadline: Timestamp::default(),
            remaining,
        };
        (transaction, context.to_wire())
    }

    /// Joins, runs these statements, and prepares.
    async fn prepare(&self, context: &str, statements: &str) -> Ticket {
        self.service.batch_execute("begin").await.unwrap();
        let joined = self
            .service
            .query_one("select unanimo_join($1, 'stock')", &[&context])
            .await;
        let name: String = joined.unwrap().get(0);
        let prepare = format!("{statements}; close all; prepare transaction '{name}'");
        self.service.batch_execute(&prepare).await.unwrap();
        name.rsplit('/').next().unwrap().parse().unwrap()
    }

    async fn claim(&self, ticket: Ticket) -> Decision {
        let (transaction, tickets) = (ticket.transaction(), [ticket].into());
        let branches = vec![("stock".parse().unwrap(), Claim { tickets }.to_operation())];
        self.cluster
            .client()
            .unwrap()
            .submit(transaction, branches, TIMEOUT)
            .await
            .unwrap()
    }

    async fn count(&self, rows: &str) -> i64 {
        self.admin
            .query_one(&format!("select count(*) from {rows}"), &[])
            .await
            .unwrap()
            .get(0)
    }

    /// The number of sales, once nothing is prepared.
    async fn sales(&self) -> i64 {
        wait_until("the end of all tickets", async || {
            self.count("pg_prepared_xacts").await == 0
        })
        .await;
        self.count("sold").await
    }
}

const SELL: &str = "insert into sold values ('lamp')";

#[track_caller]
fn assert_work_lost(decision: &Decision) {
    let Decision::Abort(AbortReason::VotedNo { reason, .. }) = decision else {
        panic!("{decision}")
    };
    assert_eq!(reason.cause(), Cause::WorkLost, "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joined_branch_commits_with_the_ticket_that_the_initiator_has_seen_and_no_other() {
    let world = Arc::new(World::start().await);
    let service = |world: Arc<World>, request: Request<()>| async move {
        let context = request.headers()["unanimo-context"].to_str().unwrap();
        // A proxy has repeated the call.
        world.prepare(context, SELL).await;
        let ticket = world.prepare(context, SELL).await;
        let report = format!(
            "4;{};{};stock;{ticket};joined;1",
            world.cluster.name(),
            ticket.transaction()
        );
        let tag = hex::encode(&Sha256::digest(format!("unanimo-branch\n{report}"))[..8]);
        let reply = Response::builder().header("unanimo-branch", format!("{report};{tag}"));
        Ok::<_, Infallible>(reply.body(String::new()).unwrap())
    };
    let shared = Arc::clone(&world);
    let service = service_fn(move |request| service(Arc::clone(&shared), request));
    let transaction = world.cluster.client().unwrap().begin(5 * TIMEOUT).await.unwrap();
    transaction
        .layer()
        .layer(service)
        .oneshot(Request::new(()))
        .await
        .unwrap();
    let options = world.cluster.participant("ledger", "127.0.0.1:0").unwrap();
    let postgres = Postgres::connect(world.server.url("postgres"), &options)
        .await
        .unwrap();
    let ledger = Participant::spawn(options, postgres.clone()).await.unwrap();
    let join = move |request: Request<()>| {
        let postgres = postgres.clone();
        async move {
            let call = request.extensions().get::<Enlistment>().unwrap();
            let sell = async |sql: &mut Sql| Ok(sql.execute(SELL, &[]).await?);
            postgres.join(call, sell).await.unwrap();
            Ok::<_, Infallible>(Response::new(String::new()))
        }
    };
    let join = JoinLayer::new(ledger.participant()).layer(service_fn(join));
    transaction
        .layer()
        .layer(join)
        .oneshot(Request::new(()))
        .await
        .unwrap();
    assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    assert_eq!(world.sales().await, 2);
    let leftovers =
        "(select 1 from unanimo_claims where not is_void union all select 1 from unanimo_ticket_marks) rows";
    wait_until("the end of claims and marks", async || {
        world.count(leftovers).await == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_void_or_partial_ticket_is_not_claimed() {
    let world = World::start().await;
    let ticket = world.prepare(&world.begin(TIMEOUT).await.1, SELL).await;
    // Another agent has voided it, and died before the rollback.
    let void = format!(
        "insert into unanimo_claims values ('{}/stock', '{ticket}', true)",
        world.cluster.name()
    );
    world.admin.batch_execute(&void).await.unwrap();
    assert_work_lost(&world.claim(ticket).await);
    let partial = format!("{SELL}; rollback; begin; {SELL}");
    let ticket = world.prepare(&world.begin(TIMEOUT).await.1, &partial).await;
    assert_work_lost(&world.claim(ticket).await);
    assert_eq!(world.sales().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_names_the_remedy() {
    let world = World::start().await;
    let stranger = connect(&world.server.url("postgres").replace("postgres@", "stranger@")).await;
    let (context, expired) = (world.begin(TIMEOUT).await.1, world.begin(Duration::ZERO).await.1);
    for (sql, context, name, remedy) in [
        (&stranger, &context, "stock", "grant stranger to agent"),
        (&world.service, &context, "stok", "unanimo agent"),
        (&world.service, &expired, "stock", "has passed"),
        (
            &world.service,
            &context.replace(";120000;", ";990000;"),
            "stock",
            "damaged",
        ),
    ] {
        let error = sql
            .execute("select unanimo_join($1, $2)", &[context, &name])
            .await
            .unwrap_err();
        assert!(
            error.as_db_error().unwrap().message().contains(remedy),
            "{error:?}"
        );
    }
}
