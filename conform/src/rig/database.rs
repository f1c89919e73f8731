//! The kit's own connection, by which it audits the database. Its statements hold only names that the kit has made, and
//! names of tickets, which are checked.

use mysql_async::prelude::Queryable;
use mysql_async::{Opts, OptsBuilder};
use tokio::sync::Mutex;
use tokio_postgres::{NoTls, SimpleQueryMessage};

use crate::process::CLUSTER;
use crate::{PATIENCE, Result, describe};

/// Installs a trigger that notes each update outside of a joined transaction, even one that finds no row.
const NOTE_LOCAL_UPDATES: &str = "
do $$ begin
    if not exists (select from pg_trigger where tgrelid = 'conform_rows'::regclass and tgname = 'conform_updates') then
        set local lock_timeout = '20s';
        create table if not exists conform_updates ();
        create or replace function conform_note_update() returns trigger language plpgsql
            as 'begin insert into conform_updates default values; return null; end';
        create trigger conform_updates after update on conform_rows for each statement
            when (coalesce(current_setting('unanimo.transaction', true), '') = '') execute function conform_note_update();
    end if;
end $$";

const POSTGRES_PROCEDURE: &str = "
do $$ begin
    create procedure conform_commit(id text) language plpgsql
        as 'begin commit; set transaction read write; insert into conform_rows values (id, 1); commit; end';
exception when duplicate_function or unique_violation then
end $$";

const MYSQL_PROCEDURE: &str = "
create procedure if not exists conform_commit(id text) begin
    start transaction read write; insert into conform_rows values (id, 1); commit;
end";

/// Replaces the errors of the drivers' parsers, which may quote the password.
const BAD_URL: &str = "write its URL as SCHEME://USER:PASSWORD@HOST:PORT/NAME, without another client's settings; in a password \
     write %40 for @, %2F for /, %3F for ?, %23 for # and %26 for &";

pub(crate) struct Database {
    url: String,
    connection: Connection,
}

enum Connection {
    Postgres(tokio_postgres::Client),
    MySql(Mutex<mysql_async::Conn>),
}

/// Whether a driver could take a part of the password for another part of a URL, which its errors quote.
/// `rest` follows the scheme.
fn is_ambiguous(rest: &str) -> bool {
    let (credentials, rest) = rest.split_once('@').unwrap_or(("", rest));
    let (place, settings) = rest.split_once('?').unwrap_or((rest, ""));
    let mut values = settings.split('&').filter_map(|setting| setting.split_once('='));
    credentials.contains(['/', '?', '#'])
        || rest.contains('@')
        || place.contains('=')
        || values.any(|(_, value)| value.to_ascii_lowercase().contains("password="))
}

impl Connection {
    async fn open(url: &str) -> Result<Self> {
        match url.split_once("://") {
            Some(("postgres" | "postgresql" | "mysql", rest)) if is_ambiguous(rest) => Err(BAD_URL.into()),
            Some(("postgres" | "postgresql", _)) => {
                let config: tokio_postgres::Config = url.parse().map_err(|_| BAD_URL)?;
                let (client, connection) = config.connect(NoTls).await?;
                // If the connection ends, the next statement fails.
                tokio::spawn(connection);
                Ok(Self::Postgres(client))
            }
            Some(("mysql", _)) => {
                let options = OptsBuilder::from_opts(Opts::from_url(url).map_err(|_| BAD_URL)?).prefer_socket(false);
                Ok(Self::MySql(Mutex::new(mysql_async::Conn::new(options).await?)))
            }
            _ => Err("its URL begins with neither postgres:// nor mysql://: remove any quotes, `jdbc:` or driver's name".into()),
        }
    }

    async fn query(&self, sql: &str) -> Result<Vec<Vec<String>>> {
        Ok(match self {
            Self::Postgres(client) => {
                let rows = client
                    .simple_query(sql)
                    .await?
                    .into_iter()
                    .filter_map(|message| match message {
                        SimpleQueryMessage::Row(row) => Some(row),
                        _ => None,
                    });
                rows.map(|row| {
                    (0..row.len())
                        .map(|column| row.get(column).unwrap_or_default().to_owned())
                        .collect()
                })
                .collect()
            }
            Self::MySql(connection) => {
                let rows: Vec<mysql_async::Row> = connection.lock().await.query(sql).await?;
                let text = |value: Option<&mysql_async::Value>| match value {
                    Some(mysql_async::Value::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
                    _ => String::new(),
                };
                rows.iter()
                    .map(|row| (0..row.len()).map(|column| text(row.as_ref(column))).collect())
                    .collect()
            }
        })
    }
}

impl Database {
    /// Connects, and creates the table of the test service.
    pub(crate) async fn connect(url: &str) -> Result<Self> {
        let connection = tokio::time::timeout(PATIENCE, Connection::open(url)).await;
        let connection = connection.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let connection =
            connection.map_err(|error| format!("cannot connect to the database: {}", describe(&*error)))?;
        let database = Self {
            url: url.to_owned(),
            connection,
        };
        database
            .query("create table if not exists conform_rows (id varchar(64) primary key, n int not null)")
            .await?;
        Ok(database)
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    async fn query(&self, sql: &str) -> Result<Vec<Vec<String>>> {
        let rows = tokio::time::timeout(PATIENCE, self.connection.query(sql)).await;
        rows.map_err(|_| format!("the database does not answer `{sql}`"))?
    }

    pub(crate) async fn insert(&self, id: &str) -> Result {
        self.query(&format!("insert into conform_rows values ('{id}', 1)"))
            .await
            .map(drop)
    }

    /// Returns the committed `n` of a row.
    pub(crate) async fn row(&self, id: &str) -> Result<Option<i64>> {
        let rows = self
            .query(&format!("select n from conform_rows where id = '{id}'"))
            .await?;
        Ok(rows.first().map(|row| row[0].parse()).transpose()?)
    }

    /// Returns a count that grows with each update that commits locally. MySQL and MariaDB have no trigger for that.
    pub(crate) async fn local_updates(&self) -> Result<Option<u64>> {
        if let Connection::MySql(_) = self.connection {
            return Ok(None);
        }
        self.query(NOTE_LOCAL_UPDATES).await?;
        Ok(Some(
            self.query("select count(*) from conform_updates").await?[0][0].parse()?,
        ))
    }

    /// Returns SQL that commits the row `ID-2` although it runs in a read-only or a joined SQL transaction, or in a
    /// read-only session. The drivers of MySQL and MariaDB take only one statement at a time.
    pub(crate) async fn escapes(&self) -> Result<Vec<&'static str>> {
        let mut escapes = vec!["call conform_commit('ID-2')"];
        if !self.is_postgres() {
            self.query(MYSQL_PROCEDURE).await?;
        } else {
            self.query(POSTGRES_PROCEDURE).await?;
            escapes.extend([
                "commit; insert into conform_rows values ('ID-2', 1)",
                "select '--'; rollback; begin read write; insert into conform_rows values ('ID-2', 1); commit",
                "set transaction read write; insert into conform_rows values ('ID-2', 1)",
            ]);
        }
        Ok(escapes)
    }

    pub(crate) fn is_postgres(&self) -> bool {
        matches!(self.connection, Connection::Postgres(_))
    }

    /// Whether a session of PostgreSQL has this `application_name`.
    pub(crate) async fn has_session(&self, name: &str) -> Result<bool> {
        let find = format!("select 1 from pg_stat_activity where application_name = '{name}'");
        Ok(!self.query(&find).await?.is_empty())
    }

    /// Returns whether there was such a table.
    pub(crate) async fn drop_table(&self, name: &str) -> Result<bool> {
        let find = format!("select 1 from information_schema.tables where table_name = '{name}'");
        let exists = !self.query(&find).await?.is_empty();
        if exists {
            self.query(&format!("drop table {name}")).await?;
        }
        Ok(exists)
    }

    /// Returns the topic, the type and the payload of each committed message with this key.
    pub(crate) async fn messages(&self, key: &str) -> Result<Vec<Vec<String>>> {
        let payload = match self.connection {
            Connection::Postgres(_) => "encode(payload, 'escape')",
            Connection::MySql(_) => "payload",
        };
        self.query(&format!(
            "select aggregatetype, type, {payload} from unanimo_outbox where aggregateid = '{key}'"
        ))
        .await
    }

    /// Returns the tickets that are prepared under the participant's name.
    pub(super) async fn tickets(&self, participant: &str) -> Result<Vec<String>> {
        let owner = format!("{CLUSTER}/{participant}");
        Ok(match self.connection {
            Connection::Postgres(_) => {
                let prefix = format!("ticket/{owner}/");
                let rows = self.query("select gid from pg_prepared_xacts").await?;
                rows.iter()
                    .filter_map(|row| row[0].strip_prefix(&prefix))
                    .map(str::to_owned)
                    .collect()
            }
            Connection::MySql(_) => {
                let rows = self.query("xa recover").await?;
                rows.iter()
                    .filter_map(|row| row[3].strip_suffix(&owner))
                    .map(str::to_owned)
                    .collect()
            }
        })
    }

    pub(super) async fn roll_back(&self, participant: &str, ticket: &str) -> Result {
        let is_plain = ticket
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        ensure!(is_plain, "the ticket {ticket:?} has forbidden characters");
        let sql = match self.connection {
            Connection::Postgres(_) => format!("rollback prepared 'ticket/{CLUSTER}/{participant}/{ticket}'"),
            Connection::MySql(_) => format!("xa rollback '{ticket}', '{CLUSTER}/{participant}', 30062"),
        };
        self.query(&sql).await.map(drop)
    }
}
