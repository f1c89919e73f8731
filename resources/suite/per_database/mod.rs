//! Scenarios and helpers that the tests of PostgreSQL and of MariaDB share. They do not depend on the driver,
//! so the adapters for sqlx leave them out.

pub(crate) mod binding_rules;
pub(crate) mod promise_rules;
pub(crate) mod reader;
