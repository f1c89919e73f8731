//! A cluster, a database, a broker, and the processes of two services.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tokio::task::spawn_blocking;
use unanimo_harness::{PortBlock, Processes, Program};
use unanimo_messages::{BoxError, Outbox, create_consumer_tables};

use super::Arguments;
use super::database::{AnyConnection, in_dialect};
use super::load::KEYS;
use super::network::BrokerProxy;
use super::servers::{SharedServer, start_database};
use super::setup::{Role, SHOP, STOCK, Service, Setup};
use crate::cluster::{Cluster, ClusterError, Layout, Settings, Topology};
use crate::random::Seed;

/// Timeout for all processes to start serving.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The retention of transactions. Short, so that the inbox has to recognise messages whose transactions the
/// cluster has forgotten.
const RETENTION: Duration = Duration::from_secs(60);

/// The name in the certificate of the consumers.
const CLIENT: &str = "consumers";

const LAYOUT: Layout = Layout {
    coordinators: 3,
    // `World` starts the participants of the services itself.
    participants: 0,
    replaced: 0,
};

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

/// The processes of a run. Dropping the value kills them, and waits for their exit.
// Field order is drop order: the services exit before the servers that they use, and their ports are released
// last.
pub(super) struct World {
    pub(super) setup: Setup,
    pub(super) processes: Processes<Role>,
    pub(super) cluster: Cluster,
    pub(super) database: SharedServer,
    pub(super) broker: SharedServer,
    /// The proxy in front of a broker that cannot be killed.
    pub(super) network: Option<BrokerProxy>,
    /// Reserves the ports of processes that are being restarted.
    _ports: PortBlock,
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
        let network = BrokerProxy::to(&broker).await;

        let (topology, addresses) = Topology::loopback(LAYOUT, Seed(arguments.seed))?;
        let settings = Settings {
            retention: Some(RETENTION),
            ..Settings::default()
        };
        let cluster = Cluster::start_with(topology, addresses, &executable, folder, LAYOUT, settings)?;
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
        let ports = PortBlock::claim()?;
        let addresses = Role::ALL.into_iter().zip(0..);
        let setup = Setup {
            broker: kind,
            broker_url: match &network {
                Some(network) => network.address.clone(),
                None => broker_url,
            },
            database: database_kind,
            shop: service(SHOP)?,
            stock: service(STOCK)?,
            coordinators: cluster.listen_addresses(),
            client_certificate: certificates.of(CLIENT),
            addresses: addresses
                .map(|(role, index)| (role, ports.address(index)))
                .collect::<BTreeMap<_, _>>(),
            with_inbox: !arguments.without_inbox,
            folder: folder.to_owned(),
        };
        Ok(Self {
            processes: Processes::new(folder),
            cluster,
            database: SharedServer::new(database),
            broker: SharedServer::new(broker),
            network,
            _ports: ports,
            setup,
        })
    }

    /// Starts the processes of the services. Returns when the services accept transactions.
    pub(super) async fn start_services(&mut self) -> Result<(), BoxError> {
        let executable = std::env::current_exe()?;
        let setup = self.setup.write()?.display().to_string();
        for role in Role::ALL {
            let role_name = role.to_string();
            let arguments = ["message-process", "--role", &role_name, "--setup", &setup];
            let program = Program {
                executable: executable.clone(),
                arguments: arguments.map(str::to_owned).to_vec(),
            };
            self.processes.set_program(role, program);
            self.processes.start(role)?;
        }
        let Self {
            processes, cluster, ..
        } = self;
        let registered = async || check_registrations(cluster).await;
        Ok(processes.wait_until_ready(START_TIMEOUT, registered).await?)
    }

    /// Fails if a process has exited without being killed.
    pub(super) fn check(&mut self) -> Result<(), BoxError> {
        self.processes.check()?;
        match self.cluster.ended().into_iter().next() {
            Some((member, status)) => Err(ClusterError::Ended { member, status }.into()),
            None => Ok(()),
        }
    }
}

/// Checks that both participants are registered. The error names the first one that is missing.
async fn check_registrations(cluster: &Cluster) -> Result<(), String> {
    let leader = cluster.leader().await.ok_or("there is no leader")?;
    let status = cluster.status(leader).await.ok_or("the leader does not answer")?;
    for name in [SHOP, STOCK] {
        let mut known = status.participants.iter();
        if !known.any(|participant| participant.participant == name) {
            return Err(format!("{name} is not registered"));
        }
    }
    Ok(())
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
