//! Private database servers of participants.

mod administrator;
mod foreign_connections;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use unanimo_harness::{Flavor, MariaDbServer, PostgresServer};

use super::{Cluster, ClusterError, DatabaseError, Disk, Member, Topology};
use crate::store::database::{IN_FLIGHT, MARIADB, OWNER, POSTGRES};

pub use administrator::Row;
pub use foreign_connections::ForeignConnections;

/// A server's connection limit. A participant may have two processes, each with up to 25 connections plus one
/// for each status query, and a service with 16.
const CONNECTIONS: &str = "76";
/// The database user of a service.
const SERVICE: &str = "service";

/// A database product.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Product {
    /// PostgreSQL.
    Postgres,
    /// MariaDB.
    Mariadb,
    /// MySQL, whose `mysqld` has to be in PATH.
    Mysql,
}

/// The private database server of a participant. Dropping it kills the server and removes its data; a copy of
/// its log stays.
// Field order is drop order: the server has to exit before its disk is unmounted.
#[derive(Debug)]
pub struct Database {
    server: DatabaseServer,
    /// The number in the name of the participant's current database user, `store_N`.
    user: u32,
    log: PathBuf,
    disk: Option<Disk>,
}

#[derive(Debug)]
enum DatabaseServer {
    Postgres(PostgresServer),
    MariaDb(MariaDbServer),
}

impl Database {
    /// Starts a server with the tables of a store: on this disk, or in a folder beside the data of the
    /// processes.
    fn start(product: Product, parent: &Path, name: &str, disk: Option<Disk>) -> Result<Self, DatabaseError> {
        let folder = match &disk {
            Some(disk) => disk.folder().join("server"),
            None => parent.join(name),
        };
        // A participant may have two processes.
        let slots = (2 * IN_FLIGHT).to_string();
        let server = match product {
            Product::Postgres => {
                let settings = [
                    ("max_connections", CONNECTIONS),
                    ("max_prepared_transactions", slots.as_str()),
                    ("shared_buffers", "16MB"),
                    // The disk is small.
                    ("max_wal_size", "64MB"),
                    ("min_wal_size", "32MB"),
                ];
                DatabaseServer::Postgres(PostgresServer::start(&folder, &settings)?)
            }
            Product::Mariadb | Product::Mysql => {
                let flavor = match product {
                    Product::Mysql => Flavor::MySql,
                    Product::Mariadb | Product::Postgres => Flavor::MariaDb,
                };
                let settings = [
                    ("max-connections", CONNECTIONS),
                    ("innodb-buffer-pool-size", "32M"),
                    // Row locks only: with gap locks, transactions without a common cell would conflict.
                    ("transaction-isolation", "READ-COMMITTED"),
                ];
                DatabaseServer::MariaDb(MariaDbServer::start_as(flavor, &folder, &settings)?)
            }
        };
        let mut database = Self {
            server,
            user: 0,
            log: parent.join(format!("{name}.log")),
            disk,
        };
        database.query(match product {
            Product::Postgres => POSTGRES,
            Product::Mariadb | Product::Mysql => MARIADB,
        })?;
        database.add_user()?;
        Ok(database)
    }

    /// Whether the server is PostgreSQL, MariaDB or MySQL.
    pub fn product(&self) -> Product {
        match &self.server {
            DatabaseServer::Postgres(_) => Product::Postgres,
            DatabaseServer::MariaDb(server) if server.flavor() == Flavor::MySql => Product::Mysql,
            DatabaseServer::MariaDb(_) => Product::Mariadb,
        }
    }

    /// The server's process id, unless it was stopped or killed.
    pub fn process(&self) -> Option<u32> {
        match &self.server {
            DatabaseServer::Postgres(server) => server.process(),
            DatabaseServer::MariaDb(server) => server.process(),
        }
    }

    /// The server's log, which is on its disk.
    pub fn server_log(&self) -> PathBuf {
        match &self.server {
            DatabaseServer::Postgres(server) => server.log(),
            DatabaseServer::MariaDb(server) => server.log(),
        }
    }

    /// The server's own disk; `None` if the run has no test disks.
    pub fn disk(&self) -> Option<&Disk> {
        self.disk.as_ref()
    }

    /// Kills the server and waits for its exit.
    pub fn kill(&mut self) -> Result<(), DatabaseError> {
        match &mut self.server {
            DatabaseServer::Postgres(server) => server.kill()?,
            DatabaseServer::MariaDb(server) => server.kill()?,
        }
        Ok(())
    }

    /// Shuts the server down gracefully and waits for its exit.
    pub fn stop(&mut self) -> Result<(), DatabaseError> {
        match &mut self.server {
            DatabaseServer::Postgres(server) => server.stop()?,
            DatabaseServer::MariaDb(server) => server.stop()?,
        }
        Ok(())
    }

    /// Starts the server with its data, and waits until it accepts connections. If the server is still
    /// running, kills it first.
    pub fn restart(&mut self) -> Result<(), DatabaseError> {
        match &mut self.server {
            DatabaseServer::Postgres(server) => server.restart()?,
            DatabaseServer::MariaDb(server) => server.restart()?,
        }
        Ok(())
    }

    /// The participant's database user for its next start.
    pub fn user(&self) -> String {
        format!("store_{}", self.user)
    }

    /// The participant's connection string.
    pub fn url(&self) -> String {
        self.url_of(&self.user())
    }

    /// The connection string of the participant's service.
    pub(super) fn service_url(&self) -> String {
        self.url_of(SERVICE)
    }

    fn url_of(&self, user: &str) -> String {
        match &self.server {
            DatabaseServer::Postgres(server) => {
                server
                    .url("postgres")
                    .replacen("postgres@", &format!("{user}@"), 1)
            }
            DatabaseServer::MariaDb(server) => {
                server
                    .url("main")
                    .replacen("root@", &format!("{user}:{user}@"), 1)
            }
        }
    }

    /// Creates the participant's next user. On PostgreSQL every user is a member of the role that owns the
    /// cells, and of the service's, whose tickets an agent ends.
    pub(super) fn add_user(&mut self) -> Result<(), DatabaseError> {
        self.user += 1;
        let user = self.user();
        let with_password =
            format!("create user {user} identified by '{user}'; grant all on main.* to {user}");
        let create = match self.product() {
            Product::Postgres => format!("create role {user} login in role {OWNER}, {SERVICE}"),
            Product::Mariadb => with_password,
            Product::Mysql => format!("{with_password}; grant xa_recover_admin on *.* to {user}"),
        };
        self.query(&create).map(drop)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        if let Err(error) = fs::copy(self.server_log(), &self.log) {
            tracing::warn!(log = %self.log.display(), %error, "cannot copy the log of the database server");
        }
    }
}

/// Starts one server for each of `products`, for p1, p2 and so on, each in the network of its participant.
pub(super) fn start_databases(
    products: &[Product],
    topology: &Topology,
    folder: &Path,
    has_disks: bool,
) -> Result<BTreeMap<Member, Database>, ClusterError> {
    let mut databases = BTreeMap::new();
    for (number, product) in (1..).zip(products) {
        let member = Member::Participant(number);
        let name = format!("{member}-database");
        let disk = has_disks.then(|| Disk::create(folder, &name)).transpose();
        let disk = disk.map_err(|source| unusable(member, source))?;
        let started = topology.at(member, || Ok(Database::start(*product, folder, &name, disk)));
        let started = started.map_err(|source| unusable(member, source))?;
        let database = started.map_err(|source| ClusterError::Database { member, source })?;
        databases.insert(member, database);
    }
    Ok(databases)
}

/// Wraps an IO error of a database server's network or disk.
fn unusable(member: Member, source: io::Error) -> ClusterError {
    ClusterError::Unusable {
        what: format!("the database server of {member}"),
        source,
    }
}

impl Cluster {
    /// The participants with a database server.
    pub fn with_databases(&self) -> Vec<Member> {
        self.databases.keys().copied().collect()
    }

    /// The database server of a participant, if it has one.
    pub fn database(&self, member: Member) -> Option<&Database> {
        self.databases.get(&member)
    }

    /// Runs `act` on a participant's database server, inside that participant's network. Blocks, and needs a
    /// multi-threaded runtime.
    pub fn at_database<T: Send>(
        &mut self,
        member: Member,
        act: impl FnOnce(&mut Database) -> Result<T, DatabaseError> + Send,
    ) -> Result<T, ClusterError> {
        let Self {
            topology, databases, ..
        } = self;
        let Some(database) = databases.get_mut(&member) else {
            let source = io::Error::other("the participant has no database");
            return Err(unusable(member, source));
        };
        let acted = tokio::task::block_in_place(|| topology.at(member, || Ok(act(database))));
        let acted = acted.map_err(|source| unusable(member, source))?;
        acted.map_err(|source| ClusterError::Database { member, source })
    }

    /// Creates a new database user for the next start of a participant. Returns the name of the previous
    /// user, which still exists.
    pub fn rotate_user(&mut self, member: Member) -> Result<String, ClusterError> {
        let has_agents = self.has_agents();
        let earlier = self.at_database(member, |database| {
            let earlier = database.user();
            database.add_user()?;
            if has_agents && database.product() == Product::Postgres {
                // An agent's user owns its tables. docs/operations/agent.md has these steps.
                database.query(&format!(
                    "grant {earlier}, pg_signal_backend to {}",
                    database.user()
                ))?;
            }
            Ok(earlier)
        })?;
        for replica in self.replicas(member) {
            self.set_program(replica, false)?;
        }
        Ok(earlier)
    }
}
