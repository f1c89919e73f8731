//! What the suite for all databases needs of PostgreSQL.

use unanimo_participant::Bytes;

use crate::driver::Driver;
use crate::support::{Plan, Plans, World};

pub(crate) type Holds = unanimo_postgres::Holds<Plans, Driver>;

pub(crate) const NOW: &str = "now()";
pub(crate) const RESERVATIONS: &str = "unanimo_reservations";
pub(crate) const SHORT_SLEEP: &str = "select pg_sleep(0.05)";

/// An operation with these statements for `reserve`, `confirm` and `cancel`.
pub(crate) fn plan(methods: [&[&str]; 3]) -> Bytes {
    Plan::new(methods).bytes()
}

/// A table whose column `seq` counts from 1 to `last`.
pub(crate) fn numbers(last: usize) -> String {
    format!("generate_series(1, {last}) seq")
}

pub(crate) fn is_check_violation(reason: &str) -> bool {
    reason.contains("23514")
}

impl World {
    pub(crate) async fn run(&self, statements: &str) {
        self.client.batch_execute(statements).await.unwrap();
    }
}
