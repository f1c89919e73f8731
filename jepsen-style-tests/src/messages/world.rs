//! A cluster, a database, a broker, and the processes of two services.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::time::Duration;

use tokio::task::spawn_blocking;
use unanimo_harness::{Cluster, ClusterOptions, Proxy};
use unanimo_messages::{BoxError, Outbox, create_consumer_tables};

use super::Arguments;
use super::database::{AnyConnection, in_dialect};
use super::load::KEYS;
use super::servers::{Server, SharedServer, start_database};
use super::setup::{Role, SHOP, STOCK, Service, Setup};
use crate::cluster::{CLUSTER, Member, node_settings};

/// Timeout for all processes to start serving.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The retention of transactions. Short, so that the inbox has to recognise messages whose transactions the
/// cluster has forgotten.
const RETENTION: Duration = Duration::from_secs(60);

/// The name in the certificate of the consumers.
const CLIENT: &str = "consumers";

/// The last message of each key.
const SENT: &str = "create table sent (order_key varchar(20) primary key, number bigint not null)";

/// The columns of a table of effects, in the order of their arrival.
const EFFECTS: &str = "(arrival serial primary key, order_key varchar(20) not null, number bigint not null)";

/// Records the errors that have blocked a key, even temporarily.
const SET_ASIDE: [&str; 2] = [
    "create table set_aside (error text not null);
     create function record_error() returns trigger language plpgsql as
         'begin insert into set_aside values (new.error); return null; end';
     create trigger record_error after insert on unanimo_blocked_keys for each row execute function record_error()",
    "create table set_aside (error text character set utf8mb4 not null);
     create trigger record_error after insert on unanimo_blocked_keys for each row insert into set_aside values (new.error)",
];

/// A process of a run, other than a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Process {
    Coordinator(u64),
    Service(Role),
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(node) => Member::Coordinator(*node).fmt(f),
            Self::Service(role) => role.fmt(f),
        }
    }
}

/// The processes of a run. Dropping the value kills them, and waits for their exit.
// Field order is drop order: the services exit before the servers that they use.
pub(super) struct World {
    pub(super) setup: Setup,
    pub(super) cluster: Cluster<Process>,
    pub(super) database: SharedServer,
    pub(super) broker: SharedServer,
    /// The proxy in front of a broker that cannot be killed.
    pub(super) network: Option<Proxy>,
}

impl World {
    /// Starts the servers and the coordinators in this folder.
    pub(super) async fn start(arguments: &Arguments, folder: &Path) -> Result<Self, BoxError> {
        let executable = std::env::current_exe()?;
        // Cargo's folder for temporary files of tests, where the brokers' tests install the same programs.
        let programs = executable.ancestors().nth(2).unwrap_or(folder).join("tmp");
        let (kind, database_kind) = (arguments.broker, arguments.database);
        let (database, broker) = (folder.join("database"), folder.join("broker"));
        let (database, broker) = tokio::try_join!(
            spawn_blocking(move || start_database(database_kind, &database)),
            spawn_blocking(move || kind.start(&broker, &programs)),
        )?;
        let ((database, database_url), (broker, broker_url)) = (database?, broker?);
        create_databases(&database_url).await?;
        kind.create_queues(&broker_url).await?;
        let broker = spawn_blocking(move || broker.sync_definitions().map(|()| broker)).await??;
        // A kill would lose the messages of an in-memory broker, so a run cuts its connections instead.
        let network = match &broker {
            Server::Sqs(server) => Some(Proxy::start(&server.address()).await),
            _ => None,
        };

        let options = ClusterOptions {
            tls: true,
            settings: node_settings(RETENTION),
            ..ClusterOptions::new(CLUSTER, &executable)
        };
        let mut cluster = Cluster::launch(folder, options, Process::Coordinator)?;
        let mut addresses = BTreeMap::new();
        for role in Role::ALL {
            addresses.insert(role, cluster.reserve_address()?);
        }
        let certificates = cluster.certificates().ok_or("the cluster has no certificates")?;
        certificates.add_client(CLIENT)?;
        let service = |name: &str| -> Result<Service, BoxError> {
            certificates.add_participant(name)?;
            Ok(Service {
                name: name.to_owned(),
                database: with_database(&database_url, name),
                certificate: certificates.of(name),
            })
        };
        let setup = Setup {
            broker: kind,
            broker_url: match &network {
                Some(network) => network.address().to_owned(),
                None => broker_url,
            },
            database: database_kind,
            shop: service(SHOP)?,
            stock: service(STOCK)?,
            coordinators: cluster.coordinators(),
            client_certificate: certificates.of(CLIENT),
            addresses,
            with_inbox: !arguments.without_inbox,
            folder: folder.to_owned(),
        };
        Ok(Self {
            cluster,
            database: SharedServer::new(database),
            broker: SharedServer::new(broker),
            network,
            setup,
        })
    }

    /// Starts the processes of the services. Returns when the services accept transactions.
    pub(super) async fn start_services(&mut self) -> Result<(), BoxError> {
        let setup = self.setup.write()?.display().to_string();
        for role in Role::ALL {
            let role_name = role.to_string();
            let arguments = ["message-process", "--role", &role_name, "--setup", &setup];
            self.cluster
                .start_service(Process::Service(role), arguments.map(str::to_owned).to_vec())?;
        }
        self.cluster
            .wait_for_participants(&[SHOP, STOCK], START_TIMEOUT)
            .await?;
        Ok(())
    }
}

/// The URL of another database of the same server.
fn with_database(url: &str, name: &str) -> String {
    let (server, _) = url.rsplit_once('/').unwrap_or_default();
    format!("{server}/{name}")
}

/// Creates the databases of both services, on the server of this database.
async fn create_databases(url: &str) -> Result<(), BoxError> {
    let mut first = AnyConnection::open(url).await?;
    for name in [SHOP, STOCK] {
        first.run_script(&format!("create database {name}")).await?;
    }
    let mut shop = AnyConnection::open(&with_database(url, SHOP)).await?;
    create_consumer_tables(&mut shop).await?;
    Outbox::create_tables(&mut shop).await?;
    let keys: Vec<String> = (0..KEYS).map(|key| format!("('{key}', 0)")).collect();
    let (keys, set_aside) = (keys.join(", "), in_dialect(&shop, SET_ASIDE));
    let tables = format!(
        "{SENT}; insert into sent values {keys}; create table shipped {EFFECTS}; create table billed {EFFECTS}; {set_aside}"
    );
    shop.run_script(&tables).await?;
    let mut stock = AnyConnection::open(&with_database(url, STOCK)).await?;
    stock.run_script(&format!("create table taken {EFFECTS}")).await
}
