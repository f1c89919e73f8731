//! The banks on PostgreSQL and MariaDB, with their schemas.

pub(crate) mod mariadb_bank;
pub(crate) mod postgres_bank;
