//! The agent on PostgreSQL.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Child;
use tower::{Layer as _, ServiceExt as _, service_fn};
use unanimo::{Cluster, Enlistment, JoinLayer, Participant, TestCluster};
use unanimo_core::ticket::Ticket;
use unanimo_core::{AbortReason, Cause, Decision};
use unanimo_harness::{Certificates, InProcessCluster, PortBlock, PostgresServer, wait_until};
use unanimo_postgres::tokio_postgres::{self, Client, NoTls};
use unanimo_postgres::{Postgres, Sql};

use crate::{EXPIRING, TIMEOUT, agent, begin, claim, start};

const SELL: &str = "insert into sold values ('lamp')";

/// A server with the table `sold`.
struct Database {
    admin: Client,
    /// A connection of a role of which the agent's role is a member.
    service: Client,
    server: PostgresServer,
    folder: TempDir,
}

pub(crate) async fn connect(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

impl Database {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let settings = [
            ("max_prepared_transactions", "64"),
            ("max_connections", "200"),
            ("log_statement", "mod"),
        ];
        let server = PostgresServer::start(&folder.path().join("server"), &settings).unwrap();
        let url = server.url("postgres");
        let admin = connect(&url).await;
        let roles = "create role service login; create role stranger login; create role agent login in role service; \
                     grant create on schema public to agent; create table sold (item text); grant all on sold to service";
        admin.batch_execute(roles).await.unwrap();
        let service = connect(&url.replace("postgres@", "service@")).await;
        Self {
            admin,
            service,
            server,
            folder,
        }
    }

    async fn with_agent() -> (Self, TestCluster, Child) {
        let (database, cluster) = (Self::start().await, TestCluster::start().await.unwrap());
        let agent = start(&mut agent(&cluster, &database.url("agent"))).await;
        (database, cluster, agent)
    }

    fn url(&self, role: &str) -> String {
        self.server
            .url("postgres")
            .replace("postgres@", &format!("{role}@"))
    }

    /// Returns the name under which to prepare.
    async fn join(&self, context: &str) -> String {
        self.service.batch_execute("begin").await.unwrap();
        let joined = self
            .service
            .query_one("select unanimo_join($1, 'stock')", &[&context])
            .await;
        joined.unwrap().get(0)
    }

    /// Runs these statements after a join, and prepares.
    async fn finish(&self, name: &str, statements: &str) -> Ticket {
        let prepare = format!("{statements}; close all; prepare transaction '{name}'");
        self.service.batch_execute(&prepare).await.unwrap();
        name.rsplit('/').next().unwrap().parse().unwrap()
    }

    async fn prepare(&self, context: &str, statements: &str) -> Ticket {
        self.finish(&self.join(context).await, statements).await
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

#[track_caller]
fn assert_work_lost(decision: &Decision) {
    let Decision::Abort(AbortReason::VotedNo { reason, .. }) = decision else {
        panic!("{decision}")
    };
    assert_eq!(reason.cause(), Cause::WorkLost, "{reason}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joined_branch_commits_with_the_ticket_that_the_initiator_has_seen_and_no_other() {
    let (database, cluster, _agent) = Database::with_agent().await;
    let database = Arc::new(database);
    let service = |database: Arc<Database>, request: Request<()>| async move {
        let context = request.headers()["unanimo-context"].to_str().unwrap();
        // A proxy has repeated the call.
        database.prepare(context, SELL).await;
        let ticket = database.prepare(context, SELL).await;
        let report = format!("4;dev;{};stock;{ticket};joined;1", ticket.transaction());
        let tag = hex::encode(&Sha256::digest(format!("unanimo-branch\n{report}"))[..8]);
        let reply = Response::builder().header("unanimo-branch", format!("{report};{tag}"));
        Ok::<_, Infallible>(reply.body(String::new()).unwrap())
    };
    let shared = Arc::clone(&database);
    let service = service_fn(move |request| service(Arc::clone(&shared), request));
    let transaction = cluster.client().unwrap().begin(5 * TIMEOUT).await.unwrap();
    transaction
        .layer()
        .layer(service)
        .oneshot(Request::new(()))
        .await
        .unwrap();
    let options = cluster.participant("ledger", "127.0.0.1:0").unwrap();
    let postgres = Postgres::connect(database.server.url("postgres"), &options)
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
    assert_eq!(database.sales().await, 2);
    let leftovers =
        "(select 1 from unanimo_claims where not is_void union all select 1 from unanimo_ticket_marks) rows";
    wait_until("the end of claims and marks", async || {
        database.count(leftovers).await == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_void_or_partial_ticket_is_not_claimed() {
    let (database, cluster, _agent) = Database::with_agent().await;
    let ticket = database.prepare(&begin(&cluster, TIMEOUT).await.1, SELL).await;
    // Another agent has voided it, and died before the rollback.
    let void = format!(
        "insert into unanimo_claims values ('{}/stock', '{ticket}', true)",
        cluster.name()
    );
    database.admin.batch_execute(&void).await.unwrap();
    assert_work_lost(&claim(&cluster, ticket).await);
    let partial = format!("{SELL}; rollback; begin; {SELL}");
    let ticket = database
        .prepare(&begin(&cluster, TIMEOUT).await.1, &partial)
        .await;
    assert_work_lost(&claim(&cluster, ticket).await);
    assert_eq!(database.sales().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_names_the_remedy() {
    let (database, cluster, _agent) = Database::with_agent().await;
    let stranger = connect(&database.url("stranger")).await;
    let (context, expired) = (
        begin(&cluster, TIMEOUT).await.1,
        begin(&cluster, Duration::ZERO).await.1,
    );
    for (sql, context, name, remedy) in [
        (&stranger, &context, "stock", "grant stranger to agent"),
        (&database.service, &context, "stok", "unanimo agent"),
        (&database.service, &expired, "stock", "has passed"),
        (
            &database.service,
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

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_voided_until_the_cluster_has_confirmed_the_data() {
    let (mut database, cluster, mut first) = Database::with_agent().await;
    let name = database.join(&begin(&cluster, EXPIRING).await.1).await;
    first.kill().await.unwrap();
    database.finish(&name, SELL).await;
    // An agent cannot tell a restart from a restore.
    database.server.restart().unwrap();
    database.admin = connect(&database.url("postgres")).await;

    let ports = PortBlock::claim().unwrap();
    let unreachable = Cluster::new("dev", [ports.address(0)]).unwrap();
    let mut cut_off = agent(&unreachable, &database.url("agent")).spawn().unwrap();
    wait_until("two attempts to void", async || {
        let log = std::fs::read_to_string(database.server.log()).unwrap();
        log.matches("insert into unanimo_claims").count() >= 2 || database.count("unanimo_claims").await > 0
    })
    .await;
    assert_eq!(database.count("unanimo_claims").await, 0);
    assert_eq!(database.count("pg_prepared_xacts").await, 1);
    cut_off.kill().await.unwrap();

    let _agent = start(&mut agent(&cluster, &database.url("agent"))).await;
    assert_eq!(database.sales().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ticket_that_is_prepared_again_before_the_end_of_its_claim_is_committed() {
    let (database, cluster, _agent) = Database::with_agent().await;
    let hold_back = "create function wait() returns trigger language plpgsql set lock_timeout = 0 as \
                     'begin perform pg_advisory_xact_lock_shared(1); return null; end'; \
                     create trigger wait before delete on unanimo_ticket_marks execute function wait(); \
                     grant insert on unanimo_ticket_marks to service; select pg_advisory_lock(1)";
    database.admin.batch_execute(hold_back).await.unwrap();
    let name = database.join(&begin(&cluster, TIMEOUT).await.1).await;
    let ticket = database.finish(&name, SELL).await;
    let mark = format!("insert into unanimo_ticket_marks values ('dev/stock', '{ticket}')");
    assert_eq!(claim(&cluster, ticket).await, Decision::Commit);
    assert_eq!(database.sales().await, 1);

    // The state of a backup from just before the commit.
    let undo = "delete from sold; delete from unanimo_ticket_marks";
    database.admin.batch_execute(undo).await.unwrap();
    database.finish(&name, &format!("begin; {mark}; {SELL}")).await;
    database
        .admin
        .batch_execute("select pg_advisory_unlock(1)")
        .await
        .unwrap();
    assert_eq!(database.sales().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_commits_over_tls_and_counts_it() {
    let database = Database::start().await;
    let certificates = Certificates::make(database.folder.path().join("certificates"), "shop", 1).unwrap();
    certificates.add_participant("stock").unwrap();
    certificates.add_client("checkout").unwrap();
    let nodes = InProcessCluster::start("shop", 1, &certificates.settings(1).to_string());
    let cluster = Cluster::new("shop", nodes.addresses()).unwrap();
    let cluster = cluster.with_certificates(certificates.of("checkout")).unwrap();
    let metrics = nodes.spare_address(0);
    let mut command = agent(&cluster, &database.url("agent"));
    command.env("UNANIMO_CERTIFICATES", certificates.of("stock"));
    let _agent = start(command.args(["--metrics", &metrics])).await;

    let ticket = database.prepare(&begin(&cluster, TIMEOUT).await.1, SELL).await;
    assert_eq!(claim(&cluster, ticket).await, Decision::Commit);
    assert_eq!(database.sales().await, 1);
    wait_until("the commit in the metrics", async || {
        count_commits(&metrics).await == 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_that_cannot_end_is_not_acknowledged_and_delays_no_other() {
    let (database, cluster) = (Database::start().await, TestCluster::start().await.unwrap());
    let ports = PortBlock::claim().unwrap();
    let metrics = ports.address(0);
    let _agent = start(agent(&cluster, &database.url("agent")).args(["--metrics", &metrics])).await;
    let stuck = database.prepare(&begin(&cluster, TIMEOUT).await.1, SELL).await;
    let pin = format!(
        "create table pins (ticket text); insert into pins values ('{stuck}'); grant select on pins to agent; \
         create function pin() returns trigger language plpgsql as \
         $$ begin if old.ticket in (select ticket from pins) then raise 'pinned'; end if; return old; end $$; \
         create trigger pin before delete on unanimo_claims for each row execute function pin()"
    );
    database.admin.batch_execute(&pin).await.unwrap();
    assert_eq!(claim(&cluster, stuck).await, Decision::Commit);
    let other = database.prepare(&begin(&cluster, TIMEOUT).await.1, SELL).await;
    assert_eq!(claim(&cluster, other).await, Decision::Commit);
    assert_eq!(database.sales().await, 2);
    wait_until("the end of the other commit", async || {
        database.count("unanimo_claims").await == 1 && count_commits(&metrics).await > 0
    })
    .await;
    assert_eq!(count_commits(&metrics).await, 1);

    // An operator's `settle` has deleted these rows, and was interrupted.
    let settle = "delete from pins; delete from unanimo_claims; delete from unanimo_ticket_marks";
    database.admin.batch_execute(settle).await.unwrap();
    wait_until("the end of both commits", async || {
        count_commits(&metrics).await == 2
    })
    .await;
}

/// The number of finished commits, from an agent's metrics at this address.
async fn count_commits(address: &str) -> u32 {
    let (mut stream, mut page) = (TcpStream::connect(address).await.unwrap(), String::new());
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await.unwrap();
    stream.read_to_string(&mut page).await.unwrap();
    let line = page.lines().find(|line| line.contains(r#"outcome="committed""#));
    line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}
