//! One server of each kind, which most tests share.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use unanimo_harness::{MariaDbServer, PostgresServer};
use unanimo_messages::Dialect;

/// Long enough for a disk that stalls.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Both servers end with this process.
static POSTGRES: LazyLock<Mutex<PostgresServer>> = LazyLock::new(|| {
    let settings = [
        ("max_prepared_transactions", "200"),
        ("max_connections", "600"),
        ("track_commit_timestamp", "on"),
    ];
    let server = PostgresServer::start(&folder("postgres"), &settings).unwrap();
    server.make_certificates().unwrap();
    Mutex::new(server)
});
static MARIADB: LazyLock<Mutex<MariaDbServer>> = LazyLock::new(|| {
    let file = |name| postgres_folder().join(name).display().to_string();
    let (certificate, key) = (file("server.crt"), file("server.key"));
    let settings = [
        ("max-connections", "600"),
        // The server's default, for measurements. `MariaDbServer` would set a smaller size.
        ("innodb-log-file-size", "96M"),
        ("ssl-cert", certificate.as_str()),
        ("ssl-key", key.as_str()),
    ];
    Mutex::new(MariaDbServer::start(&folder("mariadb"), &settings).unwrap())
});

/// A table of MariaDB or MySQL whose column `seq` counts from 1 to `last`.
pub fn numbers(last: usize) -> String {
    format!(
        "json_table(concat('[', repeat('0,', {last} - 1), '0]'), '$[*]' columns (seq for ordinality)) numbers"
    )
}

/// A path that does not exist yet, below a folder that the server's user can reach.
pub fn folder(server: &str) -> PathBuf {
    std::env::temp_dir().join(format!("unanimo-messages-{server}-{}", std::process::id()))
}

/// The folder of the PostgreSQL server, with the certificates of both servers.
pub fn postgres_folder() -> PathBuf {
    POSTGRES.lock().unwrap().folder().to_owned()
}

/// The connection string of a database, which may not exist yet.
pub async fn url(dialect: Dialect, database: &'static str) -> String {
    let url = tokio::task::spawn_blocking(move || match dialect {
        Dialect::Postgres => POSTGRES.lock().unwrap().url(database),
        Dialect::MariaDb => MARIADB.lock().unwrap().url(database),
    });
    url.await.unwrap()
}

/// Connects. Retries if MariaDB has not replied within five seconds, for example during a stall of the
/// machine.
pub async fn connect_with_retry<T, E: Display, F>(connect: impl Fn() -> F) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match connect().await {
            Err(error) if error.to_string().contains("did not answer") && Instant::now() < deadline => {}
            connected => return connected,
        }
    }
}
