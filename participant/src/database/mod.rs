//! Internal to Unanimo: what the database adapters share, in addition to the [shared
//! journal](crate::shared_journal). Any release may change it.
//!
//! PostgreSQL and MariaDB need different SQL, but the same steps in the same order. This module has the
//! order, and an adapter supplies the statements:
//!
//! - [`reservations`], [`HoldExpiry`] and [`DecisionQueue`] run reservations, and the holds that customers
//!   take before there is a transaction.
//! - [`tickets`] claims and ends the transactions that services in other languages have prepared.
//! - [`Operations`] finds the service's function for an operation, and [`queries`] erases its type.
//! - [`Handlers`] passes the queries of a request handler to the SQL transaction of its branch.
//! - [`EarlierRuns`], [`sweep()`] and [`LocalHealth`] clean up after processes and calls that have died,
//!   whose sessions and locks would otherwise stay at the server.

mod call_batcher;
mod decision_queue;
mod earlier_runs;
mod expired_holds;
mod fencing;
mod handlers;
mod hold_expiry;
mod lock_snapshot;
mod operations;
mod promise_checks;
pub mod queries;
pub mod reservations;
mod sweep;
pub mod tickets;

use std::error::Error;

use unanimo_core::{Reason, causes};
use unanimo_trace::LogLimiter;

use crate::TransactionId;

pub use call_batcher::CallBatcher;
pub use decision_queue::DecisionQueue;
pub use earlier_runs::EarlierRuns;
pub use expired_holds::{HoldSearch, stray_commit};
pub use fencing::{LocalHealth, admit_heartbeat, log_fencing};
pub use handlers::{Handlers, Ticket, is_ticket};
pub use hold_expiry::HoldExpiry;
pub use lock_snapshot::{LockSnapshot, WaitsByTransaction};
pub use operations::Operations;
pub use promise_checks::{count_lost, count_reappeared};
pub use sweep::{abort_interrupted, sweep};
pub use unanimo_transport::exchange::yield_to_ready_tasks;

pub use crate::resource_manager::{interactive_transaction, queue_deadline};

type BoxError = Box<dyn Error + Send + Sync>;

static SQL_FAULTS: LogLimiter = LogLimiter::new();

/// Logs an error such as a missing column, a revoked privilege or a full disk, with a rate limit for the
/// process. In an operation such an error causes a No, whose reason reaches only the initiator, but an
/// operator has to fix it.
pub fn log_sql_fault(transaction: TransactionId, error: &str, code: &str) {
    if let Some(omitted) = SQL_FAULTS.admit() {
        tracing::warn!(%transaction, error, code, omitted, "statement failed; check the service's SQL and privileges, and the server");
    }
}

/// The reason that a service's function has returned as its error. That is how the queries of an interactive
/// transaction refuse, which return no vote.
pub fn find_reason(error: &(dyn Error + 'static)) -> Option<Reason> {
    causes(error).find_map(|cause| cause.downcast_ref().cloned())
}
