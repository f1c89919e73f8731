//! The connections for dead letters and clean-ups.

use crate::database::Database;
use crate::pool::{Pool, READ_COMMITTED};

/// Each call uses a connection for a few statements only, so a few connections are enough.
const CONNECTIONS: usize = 4;

pub(crate) fn connections<D: Database>(database: D) -> Pool<D> {
    Pool::new(database, CONNECTIONS, READ_COMMITTED)
}
