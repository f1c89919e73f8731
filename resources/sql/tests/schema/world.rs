//! A database for each test, on servers that the tests share.

use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use tokio_postgres::{Client, NoTls};
use unanimo_harness::{MariaDbServer, PostgresServer, fresh_folder};
use unanimo_sql::schema::{CONSUMER, Catalog, HTTP, OUTBOX, PARTICIPANT, SAGAS};
use unanimo_sql::{BoxError, Dialect, Schema, Sql, Value};

/// Long enough for a disk that stalls.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// Both servers end with this process.
static POSTGRES: LazyLock<Mutex<PostgresServer>> = LazyLock::new(|| {
    let settings = [("max_prepared_transactions", "4"), ("fsync", "off")];
    Mutex::new(PostgresServer::start(&fresh_folder(), &settings).unwrap())
});
static MARIADB: LazyLock<Mutex<MariaDbServer>> =
    LazyLock::new(|| Mutex::new(MariaDbServer::start(&fresh_folder(), &[]).unwrap()));

/// Runs each of these functions as a test on each database.
macro_rules! on_both_databases {
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            use unanimo_sql::Dialect;

            #[tokio::test]
            async fn postgres() {
                super::$test(Dialect::Postgres).await;
            }

            #[tokio::test]
            async fn mariadb() {
                super::$test(Dialect::MariaDb).await;
            }
        }
    )+};
}
pub(crate) use on_both_databases;

pub(crate) fn all_groups() -> Vec<&'static Schema> {
    [&PARTICIPANT[..], &[&OUTBOX, &CONSUMER, &SAGAS, &HTTP]].concat()
}

/// An empty database, and a user of the same name without privileges.
pub(crate) struct World {
    pub(crate) name: &'static str,
    pub(crate) admin: Session,
    dialect: Dialect,
    url: String,
}

impl World {
    pub(crate) async fn new(dialect: Dialect, name: &'static str) -> Self {
        let server = tokio::task::spawn_blocking(move || match dialect {
            Dialect::Postgres => POSTGRES.lock().unwrap().url("postgres"),
            Dialect::MariaDb => MARIADB.lock().unwrap().url("main"),
        });
        Self::at(&server.await.unwrap(), dialect, name).await
    }

    pub(crate) async fn at(server: &str, dialect: Dialect, name: &'static str) -> Self {
        let mut first = Session::connect(dialect, server).await;
        first.run(&format!("create database {name}")).await;
        first.run(&format!("create user {name}")).await;
        let url = format!("{}/{name}", server.rsplit_once('/').unwrap().0);
        let mut admin = Session::connect(dialect, &url).await;
        let restrict = match dialect {
            Dialect::Postgres => "revoke create on schema public from public".to_owned(),
            // Any privilege lets the user select the database.
            Dialect::MariaDb => format!("grant execute on {name}.* to {name}"),
        };
        admin.run(&restrict).await;
        Self {
            name,
            admin,
            dialect,
            url,
        }
    }

    pub(crate) async fn connect(&self) -> Session {
        Session::connect(self.dialect, &self.url).await
    }

    pub(crate) async fn connect_as_user(&self) -> Session {
        let (scheme, _) = self.url.split_once("://").unwrap();
        let (_, address) = self.url.split_once('@').unwrap();
        Session::connect(self.dialect, &format!("{scheme}://{}@{address}", self.name)).await
    }

    /// Creates the tables as the release f678d421 does.
    pub(crate) async fn create_released_tables(&mut self) {
        let mut script = match self.dialect {
            Dialect::Postgres => include_str!("f678d421.postgres.sql"),
            Dialect::MariaDb => include_str!("f678d421.mariadb.sql"),
        }
        .to_owned();
        if self.admin.is_mysql().await {
            let numbers = "(with recursive half (n) as (select 0 union all select n + 1 from half where n < 63) \
                           select a.n * 64 + b.n as seq from half a, half b) numbers";
            script = script.replace("seq_0_to_4095", numbers);
            script = script.replace("utf8mb4_nopad_bin", "utf8mb4_0900_bin");
        }
        self.admin.run(&script).await;
    }

    /// Lets the user read and write each existing table.
    pub(crate) async fn grant_tables(&mut self) {
        for table in self.tables().await {
            let grant = format!("grant select, insert, update, delete on {table} to {}", self.name);
            self.admin.run(&grant).await;
        }
    }

    pub(crate) async fn tables(&mut self) -> Vec<String> {
        let query = match self.dialect {
            Dialect::Postgres => {
                "select relname::text from pg_class where relkind in ('r', 'p') and relname like 'unanimo%'"
            }
            Dialect::MariaDb => {
                "select table_name from information_schema.tables where table_schema = database()"
            }
        };
        self.admin.lines(query).await
    }

    /// Describes all tables, columns and indexes.
    pub(crate) async fn layout(&mut self) -> Vec<String> {
        let queries = match self.dialect {
            Dialect::Postgres => [
                "select relname::text, relkind::text, reloptions::text from pg_class where relname like 'unanimo%'",
                "select concat_ws(' ', table_name, ordinal_position, column_name, udt_name, character_maximum_length, collation_name, \
                 is_nullable, column_default, identity_generation) from information_schema.columns where table_schema = 'public'",
                "select indexdef from pg_indexes where schemaname = 'public'",
            ],
            Dialect::MariaDb => [
                "select table_name, engine, row_format, table_collation from information_schema.tables where table_schema = database()",
                "select table_name, concat(ordinal_position), column_name, column_type, collation_name, is_nullable, column_default, extra \
                 from information_schema.columns where table_schema = database()",
                "select table_name, index_name, concat(non_unique, '/', seq_in_index), column_name from information_schema.statistics \
                 where table_schema = database()",
            ],
        };
        let mut layout = Vec::new();
        for query in queries {
            layout.extend(self.admin.lines(query).await);
        }
        layout
    }

    pub(crate) async fn versions(&mut self) -> Vec<String> {
        let query = "select distinct concat(table_group, ' ', version) from unanimo_migrations limit 100";
        self.admin.lines(query).await
    }
}

pub(crate) enum Session {
    Postgres(Client),
    MariaDb(Conn),
}

impl Session {
    async fn connect(dialect: Dialect, url: &str) -> Self {
        match dialect {
            Dialect::Postgres => {
                let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
                tokio::spawn(connection);
                Self::Postgres(client)
            }
            Dialect::MariaDb => {
                let options = mysql_async::OptsBuilder::from_opts(mysql_async::Opts::from_url(url).unwrap());
                Self::MariaDb(Conn::new(options.prefer_socket(false)).await.unwrap())
            }
        }
    }

    pub(crate) async fn run(&mut self, statements: &str) {
        match self {
            Self::Postgres(client) => client.batch_execute(statements).await.expect(statements),
            Self::MariaDb(connection) => connection.query_drop(statements).await.expect(statements),
        }
    }

    /// The rows of a query, sorted.
    pub(crate) async fn lines(&mut self, query: &'static str) -> Vec<String> {
        let rows = self.texts(query).await.unwrap();
        let mut lines: Vec<String> = rows.iter().map(|row| row.join(" ")).collect();
        lines.sort();
        lines
    }

    pub(crate) async fn is_mysql(&mut self) -> bool {
        self.dialect() == Dialect::MariaDb && !self.lines("select version()").await[0].contains("MariaDB")
    }

    pub(crate) async fn create_all(&mut self) {
        for group in all_groups() {
            group.create(self).await.unwrap();
        }
    }
}

impl Sql for Session {
    fn dialect(&self) -> Dialect {
        match self {
            Self::Postgres(_) => Dialect::Postgres,
            Self::MariaDb(_) => Dialect::MariaDb,
        }
    }

    async fn execute(&mut self, statement: &'static str, values: &[Value<'_>]) -> Result<u64, BoxError> {
        match self {
            Self::Postgres(client) => Sql::execute(client, statement, values).await,
            Self::MariaDb(connection) => Sql::execute(connection, statement, values).await,
        }
    }
}

impl Catalog for Session {
    async fn texts(&mut self, query: &'static str) -> Result<Vec<Vec<String>>, BoxError> {
        match self {
            Self::Postgres(client) => (&*client).texts(query).await,
            Self::MariaDb(connection) => connection.texts(query).await,
        }
    }
}
