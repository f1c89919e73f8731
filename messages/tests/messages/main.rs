//! Tests on real PostgreSQL and MariaDB servers. MySQL takes the place of MariaDB if its `mysqld` comes first
//! in `PATH`.

#![allow(clippy::unwrap_used, missing_docs)]

#[path = "../../../resources/postgres/tests/postgres/absent_standby.rs"]
mod absent_standby;
#[allow(dead_code)]
#[path = "../../../coordinator/tests/coordinator/collector.rs"]
mod collector;
mod formats;
#[allow(dead_code, reason = "the brokers' tests share this module")]
#[path = "../brokers/guarantees.rs"]
mod guarantees;
mod inbox;
#[path = "../brokers/log.rs"]
mod log;
mod outbox;
#[allow(dead_code, reason = "the brokers' tests share this module")]
#[path = "../brokers/outcomes.rs"]
mod outcomes;
mod servers;
#[path = "../brokers/standby.rs"]
mod standby;
#[allow(dead_code, reason = "the brokers' tests share this module")]
#[path = "../brokers/support.rs"]
mod support;
#[path = "../../../coordinator/tests/coordinator/cluster/test_metrics.rs"]
mod test_metrics;
