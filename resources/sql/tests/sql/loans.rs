//! A lent transaction is safe from ordinary mistakes.

use std::sync::{Arc, LazyLock, Mutex};

use mysql_async::prelude::Queryable as _;
use unanimo_harness::mistakes::{EFFECT, Ending, MOVES, SECRET, endings, refused_rows, serve_tenant, set_up};
use unanimo_harness::{
    MariaDbServer, PATIENCE, PgBouncerServer, PostgresServer, fresh_folder, retry_until_ok,
};
use unanimo_sql::loan::{Isolation, Lender};
use unanimo_sql::redact::redacted_chain;
use unanimo_sql::{
    BoxError, Connection, Database, Dialect, MariaDbConnector, PostgresConnector, Row, Sql, Value,
};

/// The tests share both servers, which end with this process.
static POSTGRES: LazyLock<Mutex<PostgresServer>> = LazyLock::new(|| {
    let settings = [("max_prepared_transactions", "200")];
    Mutex::new(PostgresServer::start(&fresh_folder(), &settings).unwrap())
});
static MARIADB: LazyLock<Mutex<MariaDbServer>> =
    LazyLock::new(|| Mutex::new(MariaDbServer::start(&fresh_folder(), &[]).unwrap()));

/// The connection string of a database, which may not exist yet.
async fn url(dialect: Dialect, database: &'static str) -> String {
    let url = tokio::task::spawn_blocking(move || match dialect {
        Dialect::Postgres => POSTGRES.lock().unwrap().url(database),
        Dialect::MariaDb => MARIADB.lock().unwrap().url(database),
    });
    url.await.unwrap()
}

/// Creates a database with the tables of the mistakes, and returns its connection string.
async fn create(dialect: Dialect, name: &'static str) -> String {
    let run = async |database, statements: String| {
        let url = url(dialect, database).await;
        if dialect == Dialect::Postgres {
            let sql = postgres(&url).await.connect().await.unwrap();
            sql.batch_execute(&statements).await.unwrap();
        } else {
            let database = mariadb(&url);
            let mut sql = retry_until_ok("a login", async || database.connect().await).await;
            sql.query_drop(statements).await.unwrap();
        }
        url
    };
    let first = if dialect == Dialect::Postgres {
        "postgres"
    } else {
        "main"
    };
    run(first, format!("create database {name}")).await;
    run(name, set_up(dialect, name)).await
}

async fn postgres(url: &str) -> PostgresConnector {
    PostgresConnector::new(url, None).await.unwrap()
}

fn mariadb(url: &str) -> MariaDbConnector {
    MariaDbConnector::new(url, None, None).unwrap()
}

/// Runs every mistake on one connection of this database. Returns the session that the borrowers have found.
async fn assert_safe(database: impl Database, name: &str) -> String {
    assert_safe_from(database, name, |_| true).await
}

async fn assert_safe_from(database: impl Database, name: &str, is_prevented: fn(&Ending) -> bool) -> String {
    let database = Arc::new(database);
    let mut other = database.connect().await.unwrap();
    let dialect = other.dialect();
    let mut moves = async || other.query(MOVES, &[]).await.unwrap()[0].integer(0);
    let lender = Lender::new(database, 1, PATIENCE);
    let begin = async || lender.begin(Isolation::Default).await.unwrap();

    let mut expected = 0;
    for ending in endings(dialect).into_iter().filter(is_prevented) {
        let mut loan = begin().await;
        ending.run(loan.lend()).await;
        assert!(loan.commit().await.is_err(), "{:?}", ending.statements);
        expected += i64::from(ending.commits);
        assert_eq!(moves().await, expected, "{:?}", ending.statements);
    }

    let mut sessions = Vec::new();
    for end in ["commit", "rollback", "own rollback", "commit", "commit"] {
        let mut loan = begin().await;
        sessions.push(serve_tenant(loan.lend(), name).await);
        if end == "commit" {
            // The library's statement finds the service's table, not the tenant's.
            loan.commit_with("delete from cards", &[]).await.unwrap();
            expected += 1;
            continue;
        }
        if end == "own rollback" && dialect == Dialect::Postgres {
            for statement in ["rollback", "set search_path = tenant"] {
                loan.lend().execute(statement, &[]).await.unwrap();
            }
        }
        loan.roll_back().await;
    }
    assert!(
        sessions.iter().all(|session| *session == sessions[0]),
        "{sessions:#?}"
    );
    assert_eq!(moves().await, expected);

    for (statement, name) in refused_rows(dialect) {
        let mut loan = begin().await;
        let error = loan.lend().execute(statement, &[]).await.unwrap_err();
        let error = redacted_chain(&*error);
        assert!(error.contains(name) && !error.contains(SECRET), "{error}");
        loan.roll_back().await;
    }
    sessions.remove(0)
}

#[tokio::test]
async fn on_tokio_postgres() {
    let url = create(Dialect::Postgres, "tokio_postgres").await;
    assert_safe(postgres(&url).await, "tokio_postgres").await;
}

/// A pooler's session is shared, so it must not be left read-only, and changes after a stray end are not
/// prevented.
#[tokio::test]
async fn behind_a_pooler() {
    let url = create(Dialect::Postgres, "pooled").await;
    let port = url.parse::<tokio_postgres::Config>().unwrap().get_ports()[0];
    let settings = [("pool_mode", "transaction"), ("default_pool_size", "1")];
    let pooler =
        PgBouncerServer::start(&fresh_folder(), &format!("port={port} user=postgres"), &settings).unwrap();
    let url = format!("postgres://postgres@{}/pooled", pooler.address());
    let is_prevented = |ending: &Ending| ["commit", "select 1 / 0"].contains(&ending.statements[0]);
    assert_safe_from(postgres(&url).await, "pooled", is_prevented).await;
    let other_client = postgres(&url).await.connect().await.unwrap();
    other_client.batch_execute(EFFECT).await.unwrap();
    assert!(
        !sqlx::PgPool::connect_lazy(&url)
            .unwrap()
            .owns_sessions()
            .await
            .unwrap()
    );
}

#[tokio::test]
async fn on_sqlx_whose_hook_sets_up_the_session() {
    let url = create(Dialect::Postgres, "sqlx09").await;
    let pool = sqlx::postgres::PgPoolOptions::new().after_connect(|sql, _| {
        Box::pin(async {
            sqlx::Executor::execute(sql, "set timezone = 'Europe/Lisbon'")
                .await
                .map(drop)
        })
    });
    let session = assert_safe(pool.connect(&url).await.unwrap(), "sqlx09").await;
    assert!(session.contains("Europe/Lisbon"), "{session}");
}

#[tokio::test]
async fn the_last_user_of_a_pools_connection_leaves_nothing_for_borrowers() {
    let url = create(Dialect::Postgres, "used_pool").await;
    let pool = sqlx::postgres::PgPoolOptions::new().max_connections(1);
    let pool = pool.connect(&url).await.unwrap();
    sqlx::Executor::execute(&pool, "set timezone = 'Europe/Lisbon'")
        .await
        .unwrap();
    let session = assert_safe(pool, "used_pool").await;
    assert!(!session.contains("Europe/Lisbon"), "{session}");
}

#[tokio::test]
async fn the_session_user_of_a_pools_hook_is_restored() {
    let url = create(Dialect::Postgres, "hook_user").await;
    let pool = sqlx::postgres::PgPoolOptions::new().after_connect(|sql, _| {
        let switching = sqlx::Executor::execute(sql, "set session authorization hook_user");
        Box::pin(async { switching.await.map(drop) })
    });
    let lender = Lender::new(pool.connect(&url).await.unwrap(), 1, PATIENCE);
    for _ in 0..2 {
        let mut loan = lender.begin(Isolation::Default).await.unwrap();
        let rows = loan.lend().query("select current_user::text", &[]).await.unwrap();
        assert_eq!(rows[0].text(0).unwrap(), "hook_user");
        loan.commit().await.unwrap();
    }
}

#[tokio::test]
async fn a_raised_level_of_durability_holds_for_its_commit_alone() {
    let url = create(Dialect::Postgres, "raised_level").await;
    let lender = Lender::new(postgres(&url).await, 1, PATIENCE);
    for (statement, expected) in [
        ("set synchronous_commit = remote_apply", "remote_apply"),
        ("select 1", "on"),
        ("set synchronous_commit = off", "on"),
    ] {
        let mut loan = lender.begin(Isolation::Default).await.unwrap();
        loan.lend().batch_execute(statement).await.unwrap();
        loan.take_back().await.unwrap();
        let level = "select current_setting('synchronous_commit')";
        let rows = Connection::query(loan.connection(), level, &[]).await.unwrap();
        assert_eq!(rows[0].text(0).unwrap(), expected, "{statement}");
        loan.commit().await.unwrap();
    }
}

#[tokio::test]
async fn on_sqlx08() {
    let url = create(Dialect::Postgres, "sqlx08").await;
    assert_safe(sqlx08::PgPool::connect(&url).await.unwrap(), "sqlx08").await;
}

#[tokio::test]
async fn on_mysql_async() {
    let url = create(Dialect::MariaDb, "mysql_async").await;
    assert_safe(mariadb(&url), "mysql_async").await;
}

#[tokio::test]
async fn on_a_driver_that_implements_only_what_it_must() {
    let url = create(Dialect::Postgres, "own_driver").await;
    assert_safe(OwnDriver(postgres(&url).await), "own_driver").await;
    let url = create(Dialect::MariaDb, "own_driver").await;
    assert_safe(OwnDriver(mariadb(&url)), "own_driver").await;
}

#[tokio::test]
async fn a_deferred_trigger_sees_the_settings_of_its_own_borrower() {
    let url = create(Dialect::Postgres, "deferred").await;
    let database = postgres(&url).await;
    let other = database.connect().await.unwrap();
    let trigger = "create function note() returns trigger language plpgsql as \
                   $$ begin insert into public.cards values (1, current_setting('app.tenant')); return null; end $$; \
                   create constraint trigger note after insert on moves deferrable initially deferred for each row execute function note()";
    other.batch_execute(trigger).await.unwrap();
    let mut loan = Lender::new(database, 1, PATIENCE)
        .begin(Isolation::Default)
        .await
        .unwrap();
    let work = "set app.tenant = 'ann'; insert into moves values (1)";
    loan.lend().batch_execute(work).await.unwrap();
    loan.commit().await.unwrap();
    let noted = other.query_one("select mail from cards", &[]).await.unwrap();
    assert_eq!(noted.get::<_, &str>(0), "ann");
}

#[tokio::test]
async fn a_database_that_an_administrator_has_made_read_only_lends_nothing() {
    let url = create(Dialect::Postgres, "read_only").await;
    let database = postgres(&url).await;
    let demote = "alter database read_only set default_transaction_read_only = on";
    database
        .connect()
        .await
        .unwrap()
        .batch_execute(demote)
        .await
        .unwrap();
    assert!(
        Lender::new(database, 1, PATIENCE)
            .begin(Isolation::Default)
            .await
            .is_err()
    );
}

struct OwnDriver<D>(D);

impl<D: Database> Database for OwnDriver<D> {
    type Connection = OwnDriver<D::Connection>;

    async fn connect(&self) -> Result<Self::Connection, BoxError> {
        Ok(OwnDriver(self.0.connect().await?))
    }

    async fn owns_sessions(&self) -> Result<bool, BoxError> {
        Ok(true)
    }
}

impl<C: Sql> Sql for OwnDriver<C> {
    fn dialect(&self) -> Dialect {
        self.0.dialect()
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        self.0.execute(statement, values).await
    }
}

impl<C: Connection> Connection for OwnDriver<C> {
    async fn query(&mut self, query: &'static str, values: &[Value<'_>]) -> Result<Vec<Row>, BoxError> {
        self.0.query(query, values).await
    }

    async fn begin(&mut self) -> Result<(), BoxError> {
        self.0.begin().await
    }

    async fn commit(&mut self) -> Result<(), BoxError> {
        self.0.commit().await
    }
}
