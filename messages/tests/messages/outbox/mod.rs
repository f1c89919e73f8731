//! Outboxes and their relays.

mod branches;
mod broker;
mod copies;
mod drivers;
mod headers;
mod locks;
mod mariadb;
mod order;
mod postgres_connection;
mod postgres_log;
mod relay;
mod support;
mod switchover;
mod tables;
