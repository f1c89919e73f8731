//! A cluster, a database, a broker, and the processes of two services.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tokio::task::spawn_blocking;
use unanimo_harness::{Cluster, ClusterOptions, Process, Proxy};
use unanimo_messages::{BoxError, Outbox, create_consumer_tables};

use super::broker::Broker;
use super::database::{AnyConnection, DatabaseKind, in_dialect, start_database};
use super::load::KEYS;
use super::setup::{Role, SHOP, STOCK, Service, Setup};
use crate::cluster::{CLUSTER, node_settings};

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

pub(super) const DATABASE: Process = Process::Service("database");
pub(super) const BROKER: Process = Process::Service("broker");

/// The processes of a run. Dropping the value kills them, and waits for their exit.
pub(super) struct World {
    pub(super) setup: Setup,
    pub(super) cluster: Cluster<Process>,
    /// The proxy in front of a broker that cannot be killed.
    pub(super) network: Option<Proxy>,
}

impl World {
    /// Starts the servers and the coordinators in this folder.
    pub(super) async fn start(
        kind: Broker,
        database_kind: DatabaseKind,
        with_inbox: bool,
        folder: &Path,
    ) -> Result<Self, BoxError> {
        let (database, broker) = (folder.join("database"), folder.join("broker"));
        let (database, broker) = tokio::try_join!(
            spawn_blocking(move || start_database(database_kind, &database)),
            spawn_blocking(move || kind.start(&broker)),
        )?;
        let ((database_url, database), (broker_url, broker)) = (database?, broker?);
        create_databases(&database_url).await?;
        // A kill would lose the messages of an in-memory broker, so a run cuts its connections instead.
        let network = match kind {
            Broker::Sqs => Some(Proxy::start(&broker_url).await),
            _ => None,
        };

        let options = ClusterOptions {
            tls: true,
            settings: node_settings(RETENTION),
            ..ClusterOptions::new(CLUSTER, std::env::current_exe()?)
        };
        let mut cluster = Cluster::launch(folder, options, Process::Coordinator)?;
        cluster.add_server(DATABASE, database);
        cluster.add_server(BROKER, broker);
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
            with_inbox,
            folder: folder.to_owned(),
        };
        Ok(Self {
            cluster,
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
                .start_service(role.process(), arguments.map(str::to_owned).to_vec())?;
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
