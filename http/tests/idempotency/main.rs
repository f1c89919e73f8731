//! Tests of the idempotency layer on real PostgreSQL and MariaDB servers.

#![allow(clippy::unwrap_used, missing_docs)]

#[path = "../../../resources/postgres/tests/postgres/absent_standby.rs"]
mod absent_standby;
mod bounds;
mod client;
mod failures;
mod guarantees;
mod interruptions;
mod kills;
mod loans;
#[path = "../../../messages/tests/brokers/log.rs"]
mod log;
mod logged_failures;
#[allow(dead_code, reason = "a handler logs its own errors")]
#[path = "../../../resources/sql/tests/sql/mistakes.rs"]
mod mistakes;
#[allow(dead_code, reason = "brokers' tests cut connections without an outage")]
#[path = "../../../messages/tests/brokers/network.rs"]
mod network;
mod outages;
mod own_driver;
mod pools;
mod repetitions;
mod retries;
#[path = "../../../messages/tests/messages/servers.rs"]
mod servers;
#[path = "../../../messages/tests/messages/inbox/session.rs"]
mod session;
mod shop;
#[allow(dead_code, reason = "the inbox tests share this module")]
#[path = "../../../messages/tests/messages/inbox/world.rs"]
mod world;
