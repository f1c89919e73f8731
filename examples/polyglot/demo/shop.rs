//! The shop: two database servers, three coordinators, two agents for each database, and five services.

use std::collections::BTreeMap;
use std::path::Path;

use tokio::net::TcpStream;
use tokio::task::block_in_place;
use unanimo::BoxError;
use unanimo::mariadb::mysql_async::prelude::Queryable as _;
use unanimo::mariadb::mysql_async::{Conn, Row};
use unanimo::postgres::tokio_postgres::{self, NoTls};
use unanimo_harness::faults::Target;
use unanimo_harness::{
    Cluster, ClusterOptions, Flavor, MariaDbServer, PostgresServer, Process, ProcessError, Program,
};

const EXAMPLE: &str = env!("CARGO_MANIFEST_DIR");

/// Each service has a database and a table of its own name, with a row for each effect of an order.
pub(crate) const SERVICES: [&str; 5] = ["orders", "stock", "shipping", "billing", "points"];
pub(crate) const SERVERS: [&str; 2] = ["postgres", "mysql"];
/// The databases on MySQL. All others are on PostgreSQL.
const ON_MYSQL: [&str; 3] = ["mysql", "billing", "points"];
/// Each agent, with its participant.
pub(crate) const AGENTS: [(&str, &str); 8] = [
    ("agent-stock-1", "stock"),
    ("agent-stock-2", "stock"),
    ("agent-shipping-1", "shipping"),
    ("agent-shipping-2", "shipping"),
    ("agent-billing-1", "billing"),
    ("agent-billing-2", "billing"),
    ("agent-points-1", "points"),
    ("agent-points-2", "points"),
];

/// All processes and servers. Dropping it kills them and waits for their exit.
pub(crate) struct Shop {
    pub(crate) cluster: Cluster<Process>,
    pub(crate) databases: Databases,
    /// The address of each agent and service.
    addresses: BTreeMap<&'static str, String>,
}

impl Shop {
    /// Starts everything, with all data and logs in this folder, and does not wait for the services.
    pub(crate) async fn start(folder: &Path) -> Result<Self, BoxError> {
        let settings = [("max_connections", "400"), ("max_prepared_transactions", "200")];
        let postgres = block_in_place(|| PostgresServer::start(&folder.join("postgres"), &settings))?;
        let mysql =
            block_in_place(|| MariaDbServer::start_as(Flavor::MySql, &folder.join("mysql"), &settings[..1]))?;
        let options = ClusterOptions {
            subcommand: vec!["serve".to_owned()],
            ..ClusterOptions::new("shop", beside_this_program("unanimo")?)
        };
        let mut shop = Self {
            cluster: Cluster::launch(folder, options, Process::Coordinator)?,
            databases: Databases {
                postgres: postgres.address(),
                mysql: mysql.address(),
            },
            addresses: BTreeMap::new(),
        };
        shop.cluster.add_server(Process::Service("postgres"), postgres);
        shop.cluster.add_server(Process::Service("mysql"), mysql);
        for name in SERVICES {
            let server = if ON_MYSQL.contains(&name) {
                "mysql"
            } else {
                "postgres"
            };
            shop.databases
                .query(server, &format!("create database {name}"))
                .await?;
            shop.databases
                .query(name, &format!("create table {name} (number bigint not null)"))
                .await?;
            shop.addresses.insert(name, shop.cluster.reserve_address()?);
        }
        shop.start_agents()?;
        shop.start_services()?;
        Ok(shop)
    }

    /// The URL of a service's route.
    pub(crate) fn route(&self, service: &str, path: &str) -> String {
        format!("http://{}/{path}", self.addresses[service])
    }

    fn start_agents(&mut self) -> Result<(), BoxError> {
        let unanimo = beside_this_program("unanimo")?;
        for (agent, name) in AGENTS {
            let (listen, database) = (self.cluster.reserve_address()?, self.databases.url(name));
            let options = [
                "--participant",
                name,
                "--database",
                &database,
                "--listen",
                &listen,
            ];
            self.run(agent, &[&[unanimo.as_str(), "agent"], &options[..]].concat())?;
            self.addresses.insert(agent, listen);
        }
        Ok(())
    }

    fn start_services(&mut self) -> Result<(), BoxError> {
        let steps = [
            ("orders", "records"),
            ("stock", "take"),
            ("billing", "invoices"),
            ("points", "points"),
        ];
        let steps = format!(
            "STEPS={}",
            steps.map(|(service, path)| self.route(service, path)).join(",")
        );
        let participant = format!("PARTICIPANT_ADDRESS={}", self.cluster.reserve_address()?);
        let command = [&*steps, &participant, &beside_this_program("polyglot")?];
        self.serve("orders", &self.databases.url("orders"), &command)?;

        let shipping = format!("SHIPPING={}", self.route("shipping", "parcels"));
        let python = format!("{EXAMPLE}/../../sdk/python/.venv/bin/python");
        let command = [&*shipping, &python, &format!("{EXAMPLE}/stock/stock.py")];
        self.serve("stock", &self.databases.url("stock"), &command)?;

        let command = ["node", &format!("{EXAMPLE}/shipping/shipping.ts")];
        self.serve("shipping", &self.databases.url("shipping"), &command)?;

        let mysql = self.databases.mysql.clone();
        let classes = format!("{EXAMPLE}/build/java:{EXAMPLE}/build/java/*");
        let command = ["java", "-XX:TieredStopAtLevel=1", "-cp", &classes, "Billing"];
        let database = format!("jdbc:mysql://{mysql}/billing?user=root&sslMode=DISABLED");
        self.serve("billing", &database, &command)?;

        let database = format!("root@tcp({mysql})/points");
        Ok(self.serve("points", &database, &[&format!("{EXAMPLE}/build/points")])?)
    }

    /// Runs a service, which gets its port and its database in the environment.
    fn serve(&mut self, name: &'static str, database: &str, command: &[&str]) -> Result<(), ProcessError> {
        let (_, port) = self.addresses[name].rsplit_once(':').unwrap_or_default();
        let (port, database) = (format!("PORT={port}"), format!("DATABASE={database}"));
        self.run(name, &[&[&*port, &database], command].concat())
    }

    /// Runs a command in the cluster's environment. As in a shell, variables may precede the program.
    fn run(&mut self, name: &'static str, command: &[&str]) -> Result<(), ProcessError> {
        let coordinators = format!("UNANIMO_COORDINATORS={}", self.cluster.coordinators().join(","));
        let arguments = [&["UNANIMO_CLUSTER=shop", &coordinators], command].concat();
        let program = Program {
            executable: "env".into(),
            arguments: arguments.into_iter().map(str::to_owned).collect(),
        };
        self.cluster.set_program(Process::Service(name), program);
        self.cluster.start(Process::Service(name))
    }
}

impl Target for Shop {
    type Role = Process;

    fn cluster(&mut self) -> &mut Cluster<Process> {
        &mut self.cluster
    }

    async fn is_ready(&mut self) -> Result<(), String> {
        for (name, address) in &self.addresses {
            let connected = TcpStream::connect(address).await;
            connected.map_err(|error| format!("{name} is not listening: {error}"))?;
        }
        Ok(())
    }

    /// Restarts what has exited, as a service does if its database is away at its start.
    fn supervise(&mut self) -> Result<(), ProcessError> {
        for (process, status) in self.cluster.exited() {
            eprintln!("restarting {process}, which has exited: {status}");
            self.cluster.start(process)?;
        }
        Ok(())
    }

    fn report(&mut self, event: &str) {
        eprintln!("{event}");
    }
}

/// The addresses of the two database servers.
pub(crate) struct Databases {
    postgres: String,
    mysql: String,
}

impl Databases {
    fn url(&self, database: &str) -> String {
        match ON_MYSQL.contains(&database) {
            true => format!("mysql://root@{}/{database}", self.mysql),
            false => format!("postgres://postgres@{}/{database}", self.postgres),
        }
    }

    /// Runs a statement, and returns the first column of its rows.
    pub(crate) async fn query(&self, database: &str, sql: &str) -> Result<Vec<i64>, BoxError> {
        if ON_MYSQL.contains(&database) {
            let rows: Vec<Row> = Conn::from_url(self.url(database)).await?.query(sql).await?;
            return Ok(rows.iter().filter_map(|row| row.get(0)).collect());
        }
        let (client, connection) = tokio_postgres::connect(&self.url(database), NoTls).await?;
        tokio::spawn(connection);
        Ok(client
            .query(sql, &[])
            .await?
            .iter()
            .map(|row| row.get(0))
            .collect())
    }

    /// The number of prepared transactions on both servers.
    pub(crate) async fn count_prepared(&self) -> Result<usize, BoxError> {
        let on_postgres = self
            .query("postgres", "select 1::bigint from pg_prepared_xacts")
            .await?;
        Ok(on_postgres.len() + self.query("mysql", "xa recover").await?.len())
    }
}

fn beside_this_program(name: &str) -> Result<String, BoxError> {
    Ok(std::env::current_exe()?
        .with_file_name(name)
        .display()
        .to_string())
}
