//! How agents install their procedures on MariaDB, or on MySQL if that comes first in `PATH`. Only on MySQL
//! does a prepared branch keep its lock on a procedure.

use std::process::Stdio;

use tempfile::TempDir;
use tokio::process::Child;
use unanimo::TestCluster;
use unanimo_core::Decision;
use unanimo_harness::{Flavor, MariaDbServer, wait_until};
use unanimo_mariadb::mysql_async::Conn;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;

use crate::mariadb::{Call, count};
use crate::{TIMEOUT, agent, claim, find_in_log, start};

/// The database `shop`, with a user for services and two for agents, each with the manual's privileges.
struct Shop {
    admin: Conn,
    cluster: TestCluster,
    server: MariaDbServer,
    _folder: TempDir,
}

impl Shop {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let server = MariaDbServer::start(&folder.path().join("server"), &[]).unwrap();
        let mut admin = Conn::from_url(server.url("mysql")).await.unwrap();
        let mut setup = "create database shop; use shop; create table sold (item text); create user service, one, two; \
             grant execute on shop.* to service; grant insert on sold to service; \
             grant create, alter, select, insert, update, delete, create routine, alter routine, execute on shop.* to one, two"
            .to_owned();
        if server.flavor() == Flavor::MySql {
            setup += "; grant xa_recover_admin on *.* to one, two";
        }
        admin.query_drop(setup).await.unwrap();
        Self {
            admin,
            cluster: TestCluster::start().await.unwrap(),
            server,
            _folder: folder,
        }
    }

    fn url(&self, user: &str) -> String {
        self.server.url("shop").replace("root@", &format!("{user}@"))
    }

    async fn agent(&self, user: &str) -> Child {
        start(agent(&self.cluster, &self.url(user)).stderr(Stdio::piped())).await
    }

    /// The first call of a new connection.
    async fn join(&self) -> Call {
        Call::join(&self.cluster, &self.url("service"), TIMEOUT).await
    }

    async fn commit(&mut self, call: Call) {
        assert_eq!(claim(&self.cluster, call.prepare().await).await, Decision::Commit);
    }

    async fn wait_for_rows(&mut self, query: &str, rows: usize) {
        wait_until(query, async || count(&mut self.admin, query).await == rows).await;
    }

    /// Replaces `unanimo_send` by one of another release.
    async fn replace_send(&mut self, comment: &str) {
        let replace =
            format!("drop procedure unanimo_send; create procedure unanimo_send() comment '{comment}' do 0");
        let mut other_agent = Conn::from_url(self.url("two")).await.unwrap();
        other_agent.query_drop(replace).await.unwrap();
    }
}

const SALES: &str = "select 1 from sold";

fn send_with(comment: &str) -> String {
    format!(
        "select 1 from information_schema.routines where routine_name = 'unanimo_send' and routine_comment = '{comment}'"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_starts_while_tickets_hold_its_procedures() {
    let mut shop = Shop::start().await;
    let mut first = shop.agent("one").await;
    let ticket = shop.join().await.prepare().await;
    first.kill().await.unwrap();

    let _next = shop.agent("one").await;
    assert_eq!(claim(&shop.cluster, ticket).await, Decision::Commit);
    shop.wait_for_rows(SALES, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_procedure_is_replaced_once_no_ticket_holds_it() {
    let mut shop = Shop::start().await;
    let mut first = shop.agent("one").await;
    let mut call = shop.join().await;
    first.kill().await.unwrap();
    shop.replace_send("").await;
    call.connection.query_drop("call unanimo_send()").await.unwrap();
    let ticket = call.prepare().await;

    let mut next = shop.agent("one").await;
    if shop.server.flavor() == Flavor::MySql {
        find_in_log(&mut next, "holds a lock on the procedure unanimo_send").await;
    }
    assert_eq!(claim(&shop.cluster, ticket).await, Decision::Commit);
    shop.wait_for_rows(SALES, 1).await;
    shop.wait_for_rows(&send_with("version 2"), 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_procedure_of_a_later_release_stays() {
    let mut shop = Shop::start().await;
    shop.agent("one").await.kill().await.unwrap();
    shop.replace_send("version 1000").await;
    let _agent = shop.agent("one").await;
    assert_eq!(count(&mut shop.admin, &send_with("version 1000")).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_may_not_replace_a_procedure_gets_the_grant_and_drops_nothing() {
    let mut shop = Shop::start().await;
    shop.agent("two").await.kill().await.unwrap();
    shop.replace_send("").await;
    for privilege in ["create routine", "alter routine"] {
        let revoke = format!("revoke {privilege} on shop.* from one");
        shop.admin.query_drop(revoke).await.unwrap();
        let mut agent = shop.agent("one").await;
        let line = find_in_log(&mut agent, "may not install the procedure").await;
        agent.kill().await.unwrap();
        assert_eq!(count(&mut shop.admin, &send_with("")).await, 1);
        let grant = line.split_once("administrator: ").unwrap().1.split(';').next();
        shop.admin.query_drop(grant.unwrap()).await.unwrap();
    }
    let _agent = shop.agent("one").await;
    assert_eq!(count(&mut shop.admin, &send_with("version 2")).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_may_not_create_the_procedures_is_refused() {
    let mut shop = Shop::start().await;
    let revoke = "revoke create routine on shop.* from one";
    shop.admin.query_drop(revoke).await.unwrap();
    let mut command = agent(&shop.cluster, &shop.url("one"));
    let mut refused = command.stderr(Stdio::piped()).spawn().unwrap();
    let line = find_in_log(&mut refused, "grant create routine").await;
    assert!(line.starts_with("unanimo-agent: "), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn joins_go_on_when_the_user_of_the_agents_is_replaced() {
    let mut shop = Shop::start().await;
    let mut old = shop.agent("one").await;
    let _new = shop.agent("two").await;
    old.kill().await.unwrap();
    let of_old_user = "select 1 from information_schema.routines where definer = 'one@%'";
    assert_eq!(count(&mut shop.admin, of_old_user).await, 0);
    shop.admin.query_drop("drop user one").await.unwrap();
    let call = shop.join().await;
    shop.commit(call).await;
    shop.wait_for_rows(SALES, 1).await;
    let mut service = Conn::from_url(shop.url("service")).await.unwrap();
    service.query_drop("call unanimo_leave()").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_agent_takes_over_from_a_dropped_user() {
    let mut shop = Shop::start().await;
    let _staying = shop.agent("two").await;
    shop.agent("one").await.kill().await.unwrap();
    shop.admin.query_drop("drop user one").await.unwrap();
    let taken =
        "select 1 from information_schema.routines where routine_name = 'unanimo_join' and definer = 'two@%'";
    shop.wait_for_rows(taken, 1).await;
    let call = shop.join().await;
    shop.commit(call).await;
    shop.wait_for_rows(SALES, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_waits_for_a_table_says_so() {
    let mut shop = Shop::start().await;
    shop.agent("one").await.kill().await.unwrap();
    shop.admin
        .query_drop("lock tables unanimo_claims write")
        .await
        .unwrap();
    let mut waiting = agent(&shop.cluster, &shop.url("one"))
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    find_in_log(&mut waiting, "groups=[tickets, outbox]").await;
}
