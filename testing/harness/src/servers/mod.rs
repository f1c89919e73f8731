//! Private servers for tests and examples: databases, brokers and Prometheus, each with a folder and a port
//! of its own.

pub(crate) mod database;
pub(crate) mod debezium;
mod java;
pub(crate) mod kafka_broker;
pub(crate) mod mariadb;
pub(crate) mod nats;
pub(crate) mod pgbouncer;
pub(crate) mod postgres;
pub(crate) mod prometheus;
pub(crate) mod pubsub;
pub(crate) mod python;
pub(crate) mod rabbitmq;
pub(crate) mod redis;
pub(crate) mod server;
pub(crate) mod sqs;
mod template;
pub(crate) mod tls;
