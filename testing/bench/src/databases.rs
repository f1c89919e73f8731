//! The banks' database servers.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
pub(crate) use unanimo_harness::ServerError as DatabaseError;
use unanimo_harness::{Flavor, MariaDbServer, PostgresServer};

/// Maximum branches in flight at a bank that uses PostgreSQL. The server needs one prepared-transaction slot
/// for each.
pub(crate) const IN_FLIGHT: usize = 1024;

/// Where the banks keep their accounts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Storage {
    /// In each bank's own journal and table.
    #[default]
    Journal,
    /// In PostgreSQL, a server for each bank.
    Postgres,
    /// In MariaDB, a server for each bank.
    #[value(name = "mariadb")]
    MariaDb,
}

/// The settings of a bank's database adapter. `None` selects the default.
#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdapterSettings {
    /// With a database: maximum connections of each bank for operations.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    pub connections: Option<u16>,
    /// With a database: maximum connections of each bank for commits and aborts.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    pub finishing_connections: Option<u16>,
    /// With MariaDB: how long a confirm waits for a group commit; 0 disables it. Default 10.
    #[arg(long, value_name = "MILLISECONDS")]
    pub confirm_linger_ms: Option<u16>,
}

/// The connection string of a bank's server.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "each variant names its database product")]
pub enum DatabaseUrl {
    Postgres(String),
    MariaDb(String),
}

/// The database server of a bank. It runs with its default durability settings, so its commits are forced
/// writes.
#[derive(Debug)]
pub(crate) enum DatabaseServer {
    Postgres(PostgresServer),
    MariaDb(MariaDbServer),
}

impl Storage {
    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Journal => "journal",
            Self::Postgres => "postgres",
            Self::MariaDb => "mariadb",
        }
    }

    /// Starts the server of each bank, with its data inside `parent`. Empty if the banks need no server.
    pub(crate) async fn start_servers(
        self,
        parent: &Path,
        banks: u16,
    ) -> Result<Vec<DatabaseServer>, DatabaseError> {
        let mut servers = Vec::new();
        for bank in 0..banks {
            let folder = parent.join(format!("{}-{bank:02}", self.name()));
            let started = tokio::task::spawn_blocking(move || self.start_server(folder));
            match started.await {
                Ok(server) => servers.extend(server?),
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            }
        }
        Ok(servers)
    }

    fn start_server(self, folder: PathBuf) -> Result<Option<DatabaseServer>, DatabaseError> {
        Ok(match self {
            Self::Journal => None,
            Self::Postgres => {
                let slots = IN_FLIGHT.to_string();
                let settings = [
                    ("max_prepared_transactions", slots.as_str()),
                    // Enough for large pools: plain transactions use a pool of their own.
                    ("max_connections", "300"),
                ];
                let server = PostgresServer::start(&folder, &settings)?;
                Some(DatabaseServer::Postgres(server))
            }
            Self::MariaDb => {
                // The server's default. `MariaDbServer` would set a smaller size, for tests.
                let server =
                    MariaDbServer::start_as(Flavor::MariaDb, &folder, &[("innodb-log-file-size", "96M")])?;
                Some(DatabaseServer::MariaDb(server))
            }
        })
    }
}

impl AdapterSettings {
    /// The command-line arguments for these settings.
    pub(crate) fn arguments(self) -> impl Iterator<Item = String> {
        let values = [
            ("--connections", self.connections),
            ("--finishing-connections", self.finishing_connections),
            ("--confirm-linger-ms", self.confirm_linger_ms),
        ];
        let set = values
            .into_iter()
            .filter_map(|(name, value)| Some([name.to_owned(), value?.to_string()]));
        set.flatten()
    }

    /// Overrides a resource manager's pool sizes with those that are set here.
    pub(crate) fn set_pool_sizes(self, connections: &mut usize, finishing_connections: &mut usize) {
        if let Some(size) = self.connections {
            *connections = size.into();
        }
        if let Some(size) = self.finishing_connections {
            *finishing_connections = size.into();
        }
    }
}

impl DatabaseServer {
    /// The id of the server's main process; `None` if the server is not running.
    pub(crate) fn process(&self) -> Option<u32> {
        match self {
            Self::Postgres(server) => server.process(),
            Self::MariaDb(server) => server.process(),
        }
    }

    /// The command-line arguments that connect a bank to this server.
    pub(crate) fn arguments(&self) -> [String; 2] {
        match self {
            Self::Postgres(server) => ["--postgres".to_owned(), server.url("postgres")],
            Self::MariaDb(server) => ["--mariadb".to_owned(), server.url("main")],
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    #[test]
    fn a_bank_gets_the_settings_of_the_command_line() {
        for settings in [
            AdapterSettings::default(),
            AdapterSettings {
                connections: Some(32),
                finishing_connections: Some(16),
                confirm_linger_ms: Some(0),
            },
        ] {
            let command = AdapterSettings::augment_args(Command::new("bank").no_binary_name(true));
            let matches = command.try_get_matches_from(settings.arguments()).unwrap();
            assert_eq!(AdapterSettings::from_arg_matches(&matches).unwrap(), settings);
            let (mut operations, mut finishing) = (1, 2);
            settings.set_pool_sizes(&mut operations, &mut finishing);
            assert_eq!(operations, usize::from(settings.connections.unwrap_or(1)));
            assert_eq!(
                finishing,
                usize::from(settings.finishing_connections.unwrap_or(2))
            );
        }
    }
}
