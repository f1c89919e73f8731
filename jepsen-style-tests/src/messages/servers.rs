//! The servers of a run, which are killed while the services use them.

use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use unanimo_harness::{
    Flavor, KafkaBroker, MariaDbServer, NatsServer, PostgresServer, RabbitMqServer, RedisServer, ServerError,
    SqsServer,
};

use super::database::DatabaseKind;

#[derive(Debug)]
pub(super) enum Server {
    Postgres(PostgresServer),
    MariaDb(MariaDbServer),
    RabbitMq(RabbitMqServer),
    Nats(NatsServer),
    Redis(RedisServer),
    Kafka(KafkaBroker),
    Sqs(SqsServer),
}

impl Server {
    fn kill(&mut self) -> Result<(), ServerError> {
        match self {
            Self::Postgres(server) => server.kill(),
            Self::MariaDb(server) => server.kill(),
            Self::RabbitMq(server) => server.kill(),
            Self::Nats(server) => server.kill(),
            Self::Redis(server) => server.kill(),
            Self::Kafka(server) => server.kill(),
            Self::Sqs(server) => server.kill(),
        }
    }

    fn restart(&mut self) -> Result<(), ServerError> {
        match self {
            Self::Postgres(server) => server.restart(),
            Self::MariaDb(server) => server.restart(),
            Self::RabbitMq(server) => server.restart(),
            Self::Nats(server) => server.restart(),
            Self::Redis(server) => server.restart(),
            Self::Kafka(server) => server.restart(),
            Self::Sqs(server) => server.restart(),
        }
    }

    /// Writes the definitions of queues to disk, because the first kill may follow within seconds. Blocks.
    pub(super) fn sync_definitions(&self) -> Result<(), ServerError> {
        match self {
            Self::RabbitMq(server) => server.sync_definitions(),
            Self::Postgres(_)
            | Self::MariaDb(_)
            | Self::Nats(_)
            | Self::Redis(_)
            | Self::Kafka(_)
            | Self::Sqs(_) => Ok(()),
        }
    }

    /// Keeps the data and the log after the server exits. The owner of the run's folder removes them.
    fn keep_folder(&mut self) {
        match self {
            Self::Postgres(server) => server.keep_folder(),
            Self::MariaDb(server) => server.keep_folder(),
            Self::RabbitMq(server) => server.keep_folder(),
            Self::Nats(server) => server.keep_folder(),
            Self::Redis(server) => server.keep_folder(),
            Self::Kafka(server) => server.keep_folder(),
            Self::Sqs(server) => server.keep_folder(),
        }
    }
}

/// Starts a database server for all services, in a folder that must not exist. Returns it with the URL of a
/// database that exists. Blocks.
pub(super) fn start_database(kind: DatabaseKind, folder: &Path) -> Result<(Server, String), ServerError> {
    // Enough for the participants and consumers, plus connections of killed processes that the server has not
    // closed yet.
    let connections = "300";
    let flavor = match kind {
        DatabaseKind::Mariadb => Flavor::MariaDb,
        DatabaseKind::Mysql => Flavor::MySql,
        DatabaseKind::Postgres => {
            let settings = [
                ("max_connections", connections),
                ("max_prepared_transactions", "200"),
                ("shared_buffers", "32MB"),
            ];
            let server = PostgresServer::start(folder, &settings)?;
            let url = server.url("postgres");
            return Ok((Server::Postgres(server), url));
        }
    };
    let server = MariaDbServer::start_as(flavor, folder, &[("max-connections", connections)])?;
    let url = server.url("main");
    Ok((Server::MariaDb(server), url))
}

/// A server that is restarted on a thread of its own. Dropping the last clone stops the server.
#[derive(Clone, Debug)]
pub(super) struct SharedServer(Arc<Mutex<Server>>);

impl SharedServer {
    pub(super) fn new(mut server: Server) -> Self {
        server.keep_folder();
        Self(Arc::new(Mutex::new(server)))
    }

    /// Kills the server, and restarts it after this downtime. Blocks until it accepts connections.
    pub(super) fn restart(&self, downtime: Duration) -> Result<(), ServerError> {
        let mut server = self.lock();
        server.kill()?;
        sleep(downtime);
        server.restart()
    }

    fn lock(&self) -> MutexGuard<'_, Server> {
        self.0.lock()
    }
}
