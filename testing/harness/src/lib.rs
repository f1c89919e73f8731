//! Internal to Unanimo: the harness of its tests, examples, benchmark and fault runs.
//!
//! Everything here runs on this machine, on loopback ports and in folders of its own, so that many tests can
//! run at once. Dropping a cluster or a server ends its processes. If the parent is killed instead, servers
//! end too, and so do the programs that call [`exit_with_parent`]. The parts that programs
//! use return errors; the parts that only tests use panic.
//!
//! # Coordinators
//!
//! A [`Cluster`] runs coordinator nodes as processes, and a program's own services beside them. It kills and
//! restarts them, and finds the leader with a [`StatusClient`]. Usually a program runs its own executable in
//! each role: [`run_example`] is the `main` of such a program, and [`run_coordinator`], [`open_log`] and
//! [`exit_with_parent`] are its pieces.
//!
//! ```no_run
//! use std::path::Path;
//!
//! use unanimo_harness::{Cluster, ClusterError, ClusterOptions, PATIENCE};
//!
//! async fn fail_over(program: &Path, folder: &Path) -> Result<(), ClusterError> {
//!     // There are no services here, so the id of a node can serve as its role.
//!     let mut cluster = Cluster::launch(folder, ClusterOptions::new("shop", program), |node| node)?;
//!     let first = cluster.wait_for_leader(PATIENCE).await?.node;
//!     cluster.kill(first)?;
//!     assert_ne!(cluster.wait_for_leader(PATIENCE).await?.node, first);
//!     Ok(())
//! }
//! ```
//!
//! A test that only needs a coordinator to talk to takes an [`InProcessCluster`], whose nodes are tasks of
//! the test.
//!
//! A cluster is made of parts that also work alone: [`Processes`] starts and signals programs, [`PortBlock`]
//! reserves their ports, [`NodeConfig`] is the configuration of a node, and [`Certificates`] runs
//! `unanimo cert`. An [`EventLog`] keeps what a process has recorded, even if the process is killed.
//! The module [`faults`] kills and restarts processes and servers under load.
//!
//! # Servers
//!
//! A [`Server`] is a private database server, [`PostgresServer`] or [`MariaDbServer`] (also for MySQL), or a
//! private broker: [`KafkaBroker`], [`NatsServer`], [`PubSubServer`], [`RabbitMqServer`], [`RedisServer`] or
//! [`SqsServer`]. A [`PrometheusServer`] scrapes the metrics of the processes, and a [`DebeziumServer`]
//! streams a database's changes to Kafka. [`fresh_folder`] names a folder for a server. [`python_with`]
//! installs packages from PyPI, usually in [`target_tmp`]. A program whose user chooses the database takes a
//! [`DatabaseServer`].
//!
//! # Tests
//!
//! | To | Use |
//! |---|---|
//! | wait for a condition | [`wait_until`], [`eventually`], [`retry_until_ok`] |
//! | wait without a runtime | [`wait_until_blocking`], [`eventually_blocking`] |
//! | bound a future | [`within_patience`] |
//! | cut, silence, count or redirect connections | [`Proxy`] |
//! | add TLS to a server | [`make_certificates`], [`tls_acceptor`], [`ProxyOptions`] |
//! | watch or change the bytes of a connection | [`Tap`] |
//! | see whether a server closes idle connections | [`is_closed_within`] |
//! | read the log or the metrics | [`Log`], [`TestMetrics`] |
//! | read exported spans | `Collector` |
//! | fill a disk, or fail system calls | [`SmallDisk`], [`FailingCalls`] |
//! | make PostgreSQL's commits wait | `AbsentStandby` |
//! | misuse a lent SQL connection | `mistakes` |
//! | issue expired or odd certificates | [`Authority`] |
//! | try a web page | [`Chromium`] |
//! | run a test with other environment variables | [`rerun_test`] |
//!
//! # Features
//!
//! `coordinator`, the default, adds the clusters and [`faults`]. Crates below the coordinator turn it off, so
//! that their tests do not compile one. `authority` adds only [`Authority`], and `browser` only [`Chromium`];
//! the default includes both. `collector` adds `Collector`, and `sql` adds `AbsentStandby` and `mistakes`.
//!
//! Left out: a network that understands the protocol, and checkers of histories. Both are in
//! `jepsen-style-tests`.

#[cfg(feature = "coordinator")]
mod coordinators;
mod error;
#[cfg(feature = "coordinator")]
pub mod faults;
mod ports;
mod processes;
mod servers;
mod testing;

#[cfg(feature = "coordinator")]
pub use coordinators::{
    certificates::{Certificates, CertificatesError},
    cluster::{Cluster, ClusterError, ClusterOptions, NodeSetup},
    in_process::InProcessCluster,
    node_config::NodeConfig,
    own_program::{
        coordinator_arguments, exit_with_parent, open_log, participant_arguments, run_coordinator,
        run_example,
    },
    status::StatusClient,
};
pub use error::{ProcessError, ServerError};
pub use ports::{NoFreePorts, PortBlock};
pub use processes::child::{Program, StartOptions};
pub use processes::event_log::EventLog;
pub use processes::shared_server::SharedServer;
pub use processes::tree::children_of;
pub use processes::{Process, Processes};
pub use servers::database::{DatabaseProduct, DatabaseServer};
pub use servers::debezium::DebeziumServer;
pub use servers::kafka_broker::{KafkaBroker, KafkaListener};
pub use servers::mariadb::{Flavor, MariaDbServer};
pub use servers::nats::NatsServer;
pub use servers::pgbouncer::PgBouncerServer;
pub use servers::postgres::PostgresServer;
pub use servers::prometheus::PrometheusServer;
pub use servers::pubsub::PubSubServer;
pub use servers::python::python_with;
pub use servers::rabbitmq::RabbitMqServer;
pub use servers::redis::RedisServer;
pub use servers::server::Server;
pub use servers::sqs::SqsServer;
pub use servers::tls::{make_certificates, tls_acceptor};
#[cfg(feature = "authority")]
pub use testing::authority::{Authority, Validity};
#[cfg(feature = "browser")]
pub use testing::chromium::Chromium;
#[cfg(feature = "collector")]
pub use testing::collector::Collector;
pub use testing::disks::{FailingCalls, SmallDisk};
pub use testing::idle_client::{HTTP2_PREFACE, is_closed_within};
pub use testing::log::Log;
pub use testing::metrics::{TestMetrics, once};
pub use testing::program::{fresh_folder, rerun_test, target_tmp};
pub use testing::proxy::{Proxy, ProxyOptions, Tap};
pub use testing::waiting::{
    PATIENCE, eventually, eventually_blocking, retry_until_ok, wait_until, wait_until_blocking,
    within_patience,
};
#[cfg(feature = "sql")]
pub use testing::{absent_standby::AbsentStandby, mistakes};
#[cfg(feature = "coordinator")]
pub use unanimo_program::duration;
