//! Tests on real PostgreSQL and MariaDB servers.

#![allow(clippy::unwrap_used, missing_docs)]

#[path = "../../../resources/postgres/tests/postgres/absent_standby.rs"]
mod absent_standby;
#[allow(dead_code)]
#[path = "../../../coordinator/tests/coordinator/collector.rs"]
mod collector;
mod inbox;
#[path = "../brokers/log.rs"]
mod log;
mod outbox;
mod servers;
#[path = "../../../coordinator/tests/coordinator/cluster/test_metrics.rs"]
mod test_metrics;
