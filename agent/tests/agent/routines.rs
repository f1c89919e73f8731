//! What the routines and the sweep do with unusual input, which is the same on every database.

use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use tokio::process::Child;
use unanimo::TestCluster;
use unanimo_core::error_chain;
use unanimo_harness::{MariaDbServer, PostgresServer, wait_until};
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{Conn, Row};
use unanimo_postgres::tokio_postgres::{Client, SimpleQueryMessage};
use uuid::Uuid;

use crate::postgres::connect;
use crate::{agent, find_in_log, start};

const VERSION_7: &str = "019aa5e2-3c00-7000-8000-00000000000a";
const VERSION_4: &str = "019aa5e2-3c00-4000-8000-00000000000a";

enum Database {
    Postgres(Client, PostgresServer),
    MariaDb(Conn, MariaDbServer),
}

/// A database with its agent.
struct Shop {
    agent: Child,
    database: Database,
    cluster: TestCluster,
    _folder: TempDir,
}

impl Shop {
    async fn on_postgres() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let settings = [("max_prepared_transactions", "8"), ("max_connections", "200")];
        let server = PostgresServer::start(&folder.path().join("server"), &settings).unwrap();
        let url = server.url("postgres");
        Self::serve(Database::Postgres(connect(&url).await, server), &url, folder).await
    }

    async fn on_mariadb() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let server = MariaDbServer::start(&folder.path().join("server"), &[]).unwrap();
        let mut connection = Conn::from_url(server.url("mysql")).await.unwrap();
        connection
            .query_drop("create database shop; use shop")
            .await
            .unwrap();
        let url = server.url("shop");
        Self::serve(Database::MariaDb(connection, server), &url, folder).await
    }

    async fn serve(database: Database, url: &str, folder: TempDir) -> Self {
        let cluster = TestCluster::start().await.unwrap();
        Self {
            agent: start(agent(&cluster, url).stderr(Stdio::piped())).await,
            database,
            cluster,
            _folder: folder,
        }
    }

    /// The last column of each row, or the error.
    async fn run(&mut self, statements: &str) -> Result<Vec<String>, String> {
        match &mut self.database {
            Database::Postgres(client, _) => {
                let messages = client.simple_query(statements).await;
                let last = |message: &SimpleQueryMessage| match message {
                    SimpleQueryMessage::Row(row) => Some(row.get(row.len() - 1)?.to_owned()),
                    _ => None,
                };
                Ok(messages
                    .map_err(|error| error_chain(&error))?
                    .iter()
                    .filter_map(last)
                    .collect())
            }
            Database::MariaDb(connection, _) => {
                let rows = connection.query::<Row, _>(statements).await;
                let last = |row: &Row| row.get(row.len() - 1).unwrap();
                Ok(rows
                    .map_err(|error| error.to_string())?
                    .iter()
                    .map(last)
                    .collect())
            }
        }
    }

    fn choose<T>(&self, postgres: T, mariadb: T) -> T {
        match self.database {
            Database::Postgres(..) => postgres,
            Database::MariaDb(..) => mariadb,
        }
    }

    async fn join(&mut self, id: &str, ticket: &str) -> Result<Vec<String>, String> {
        let fields = format!("1;{};{id};0;9000", self.cluster.name());
        let tag = hex::encode(&Sha256::digest(format!("unanimo-context\n{fields}"))[..8]);
        let join = self.choose(
            format!("begin; select unanimo_join('{fields};{tag}', 'stock')"),
            format!("call unanimo_join('{fields};{tag}', 'stock', '{ticket}')"),
        );
        let joined = self.run(&join).await;
        self.run("rollback").await.unwrap();
        joined
    }

    /// Prepares a mark under this name, as a join without its checks does.
    async fn prepare(&mut self, name: &str) {
        let owner = format!("{}/stock", self.cluster.name());
        let mark = format!("insert into unanimo_ticket_marks values ('{owner}', '{name}')");
        match &self.database {
            Database::Postgres(_, server) => {
                let prepare = format!("begin; {mark}; prepare transaction 'ticket/{owner}/{name}'");
                connect(&server.url("postgres"))
                    .await
                    .batch_execute(&prepare)
                    .await
                    .unwrap();
            }
            Database::MariaDb(_, server) => {
                let branch = format!("'{name}', '{owner}', 30062");
                let mut connection = Conn::from_url(server.url("shop")).await.unwrap();
                let prepare = format!("xa start {branch}; {mark}; xa end {branch}; xa prepare {branch}");
                connection.query_drop(prepare).await.unwrap();
                connection.disconnect().await.unwrap();
            }
        }
    }

    async fn prepared(&mut self) -> Vec<String> {
        let list = self.choose("select gid from pg_prepared_xacts", "xa recover");
        self.run(list).await.unwrap()
    }

    /// Takes SQL expressions for topic, key and type, and the size of the payload.
    async fn send(&mut self, [topic, key, kind]: [&str; 3], bytes: usize) -> Result<Vec<String>, String> {
        let send = self.choose(
            format!("select unanimo_send({topic}, {key}, {kind}, repeat('x', {bytes})::bytea)"),
            format!("call unanimo_send({topic}, {key}, {kind}, repeat('x', {bytes}))"),
        );
        self.run(&send).await
    }
}

macro_rules! on_both_databases {
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            #[tokio::test(flavor = "multi_thread")]
            async fn postgres() {
                super::$test(super::Shop::on_postgres().await).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn mariadb() {
                super::$test(super::Shop::on_mariadb().await).await;
            }
        }
    )+};
}

on_both_databases![
    a_join_refuses_what_no_agent_could_claim,
    an_unclaimable_ticket_is_rolled_back_and_another_name_is_reported,
    a_message_has_the_id_and_the_limits_of_one_from_rust,
];

async fn a_join_refuses_what_no_agent_could_claim(mut shop: Shop) {
    shop.join(VERSION_7, &format!("{VERSION_7}.a1.9000"))
        .await
        .unwrap();
    for (id, cause) in [
        (VERSION_4, "no UUID of version 7"),
        (&VERSION_7.replace("-8000-", "-c000-"), "no UUID of version 7"),
        (&VERSION_7.replacen('-', "0", 1), "no UUID of version 7"),
        (&VERSION_7.to_uppercase(), "damaged"),
    ] {
        let error = shop.join(id, &format!("{id}.a1.9000")).await.unwrap_err();
        assert!(error.contains(cause), "{id}: {error}");
    }
    // On PostgreSQL the routine makes the ticket.
    let too_long = format!(".{}.9000", "a".repeat(23));
    for rest in shop.choose(
        &[][..],
        &["", ".a1", ".A1.9000", ".a1.soon", ".a1.9000\n", &too_long],
    ) {
        let error = shop
            .join(VERSION_7, &format!("{VERSION_7}{rest}"))
            .await
            .unwrap_err();
        assert!(error.contains("the ticket is not"), "{rest}: {error}");
    }
}

async fn an_unclaimable_ticket_is_rolled_back_and_another_name_is_reported(mut shop: Shop) {
    shop.prepare("by-hand").await;
    let line = find_in_log(&mut shop.agent, "are no tickets").await;
    assert!(line.contains("by-hand"), "{line}");
    shop.prepare(&format!("{VERSION_4}.a1.9000")).await;
    wait_until("the rollback", async || shop.prepared().await.len() == 1).await;
    assert!(shop.prepared().await[0].contains("by-hand"));
    let marks = shop.run("select ticket from unanimo_ticket_marks").await;
    assert_eq!(marks, Ok(Vec::new()));
}

async fn a_message_has_the_id_and_the_limits_of_one_from_rust(mut shop: Shop) {
    const MAX_PAYLOAD: usize = 8 << 20;
    for (place, name) in ["topic", "key", "type"].into_iter().enumerate() {
        for (value, problem) in [
            ("''", "is empty"),
            ("null", "is empty"),
            ("repeat('ü', 256)", "has 256 characters, and the limit is 255"),
            ("concat('a', repeat(' ', 255))", "has 256 characters"),
            ("'a\nb'", "has a control character"),
            ("'a\u{85}b'", "has a control character"),
        ] {
            let mut parts = ["'a'"; 3];
            parts[place] = value;
            let error = shop.send(parts, 1).await.unwrap_err();
            assert!(
                error.contains(&format!("the message's {name} {problem}")),
                "{value}: {error}"
            );
        }
    }
    let error = shop.send(["'a'"; 3], MAX_PAYLOAD + 1).await.unwrap_err();
    assert!(
        error.contains("has 8388609 bytes, and the limit is 8388608"),
        "{error}"
    );

    let before = SystemTime::now() - Duration::from_millis(1);
    let zone = shop.choose("set timezone = -5", "set time_zone = '+05:00'");
    shop.run(zone).await.unwrap();
    shop.send(["repeat('😀', 255)"; 3], MAX_PAYLOAD).await.unwrap();
    for _ in 0..20 {
        shop.send(["' '", "'a\u{ad}\u{200b}b'", "'a'"], 0).await.unwrap();
    }
    let ids = shop.run("select distinct id from unanimo_outbox").await.unwrap();
    assert_eq!(ids.len(), 21);
    for text in ids {
        let id: Uuid = text.parse().unwrap();
        assert_eq!(
            (id.get_version_num(), id.get_variant()),
            (7, uuid::Variant::RFC4122)
        );
        assert_eq!(id.to_string(), text);
        let (seconds, nanoseconds) = id.get_timestamp().unwrap().to_unix();
        let time = UNIX_EPOCH + Duration::new(seconds, nanoseconds);
        assert!((before..=SystemTime::now()).contains(&time), "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_keeps_the_id_of_the_last_insert() {
    let mut shop = Shop::on_mariadb().await;
    let order = "create table orders (id int primary key auto_increment) auto_increment = 77; insert into orders values ()";
    shop.run(order).await.unwrap();
    shop.send(["'a'"; 3], 1).await.unwrap();
    assert_eq!(shop.run("select last_insert_id()").await.unwrap(), ["77"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_functions_of_an_earlier_release_are_replaced_and_those_of_a_later_one_stay() {
    let mut shop = Shop::on_postgres().await;
    let Database::Postgres(_, server) = &shop.database else {
        unreachable!()
    };
    let url = server.url("postgres");
    for (comment, is_replaced) in [("null", true), ("'version 1000'", false)] {
        let replace = format!(
            "create or replace function unanimo_send(topic text, key text, kind text, payload bytea) returns void \
             language sql as ''; comment on function unanimo_join is {comment}"
        );
        shop.run(&replace).await.unwrap();
        let _agent = start(&mut agent(&shop.cluster, &url)).await;
        assert_eq!(shop.send(["''"; 3], 1).await.is_err(), is_replaced, "{comment}");
    }
}
