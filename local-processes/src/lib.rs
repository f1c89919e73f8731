//! Coordinators and participants as processes of this machine, for the examples, the benchmark and the fault tests.
//!
//! [`Processes`] starts programs by role, each with a log and a data folder, signals them, waits for them, and kills the remaining ones
//! when it is dropped. [`PortBlock`] reserves their ports, and [`NodeConfig`] is the configuration of a coordinator node. [`Certificates`]
//! runs `unanimo cert` for a cluster. Usually a program runs its own executable as child processes: [`open_log`] and [`end_with_parent`]
//! are for its `main`, and [`run_example`] is the `main` of an example.
//!
//! A [`Server`] is a private database server, [`PostgresServer`] or [`MariaDbServer`], or a private broker: [`KafkaServer`],
//! [`NatsServer`], [`RabbitMqServer`], [`RedisServer`] or [`SqsServer`]. A [`PrometheusServer`] scrapes the metrics of the processes.
//!
//! Left out: status queries and fault injection.

mod arguments;
mod certificates;
mod child;
mod error;
mod kafka;
mod mariadb;
mod nats;
mod node_config;
mod own_program;
mod ports;
mod postgres;
mod process_tree;
mod processes;
mod prometheus;
mod python;
mod rabbitmq;
mod redis;
mod server;
mod server_certificates;
mod sqs;

pub use arguments::{coordinator_arguments, participant_arguments};
pub use certificates::{Certificates, CertificatesError};
pub use child::{Program, StartOptions};
pub use error::{ProcessError, ServerError};
pub use kafka::KafkaServer;
pub use mariadb::MariaDbServer;
pub use nats::NatsServer;
pub use node_config::NodeConfig;
pub use own_program::{end_with_parent, open_log, run_example};
pub use ports::{NoFreePorts, PortBlock};
pub use postgres::PostgresServer;
pub use process_tree::children_of;
pub use processes::Processes;
pub use prometheus::PrometheusServer;
pub use rabbitmq::RabbitMqServer;
pub use redis::RedisServer;
pub use server::Server;
pub use server_certificates::make_certificates;
pub use sqs::SqsServer;
pub use unanimo_coordinator::duration;
