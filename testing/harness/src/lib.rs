//! Coordinators and participants as processes of this machine, for the examples, the benchmark and the fault
//! tests.
//!
//! [`Processes`] starts programs by role, each with a log and a data folder, signals them, waits for them,
//! and kills those still running when it is dropped. [`PortBlock`] reserves their ports, and [`NodeConfig`]
//! is the configuration of a coordinator node. [`Certificates`] runs `unanimo cert` for a cluster. Usually a
//! program runs its own executable as child processes: [`open_log`] and [`exit_with_parent`] are for its
//! `main`, and [`run_example`] is the `main` of an example. An [`EventLog`] keeps the events that a process
//! has recorded, even if the process is killed.
//!
//! A [`Server`] is a private database server, [`PostgresServer`] or [`MariaDbServer`] (also for MySQL), or a
//! private broker: [`KafkaBroker`], [`NatsServer`], [`PubSubServer`], [`RabbitMqServer`], [`RedisServer`] or
//! [`SqsServer`]. A [`PrometheusServer`] scrapes the metrics of the processes, and a [`DebeziumServer`]
//! streams a database's changes to Kafka.
//!
//! Left out: status queries and fault injection.

mod arguments;
mod certificates;
mod child;
mod child_test;
mod error;
mod event_log;
mod node_config;
mod own_program;
mod ports;
mod process_tree;
mod processes;
mod servers;

pub use arguments::{coordinator_arguments, participant_arguments};
pub use certificates::{Certificates, CertificatesError};
pub use child::{Program, StartOptions};
pub use child_test::rerun_test;
pub use error::{ProcessError, ServerError};
pub use event_log::EventLog;
pub use node_config::NodeConfig;
pub use own_program::{exit_with_parent, open_log, run_example};
pub use ports::{NoFreePorts, PortBlock};
pub use process_tree::children_of;
pub use processes::Processes;
pub use servers::debezium::DebeziumServer;
pub use servers::kafka_broker::{KafkaBroker, KafkaListener};
pub use servers::mariadb::{Flavor, MariaDbServer};
pub use servers::nats::NatsServer;
pub use servers::pgbouncer::PgBouncerServer;
pub use servers::postgres::PostgresServer;
pub use servers::prometheus::PrometheusServer;
pub use servers::pubsub::PubSubServer;
pub use servers::rabbitmq::RabbitMqServer;
pub use servers::redis::RedisServer;
pub use servers::server::Server;
pub use servers::server_certificates::make_certificates;
pub use servers::sqs::SqsServer;
pub use unanimo_coordinator::duration;
