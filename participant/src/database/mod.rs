//! Code that the database adapters share, in addition to the [shared journal](crate::shared_journal).

mod call_batcher;
mod decision_queue;
mod earlier_runs;
mod expired_holds;
mod fencing;
mod handlers;
mod hold_expiry;
mod lockout;
mod promise_checks;
pub mod reservations;
mod sql_faults;
mod sweep;

pub use call_batcher::CallBatcher;
pub use decision_queue::DecisionQueue;
pub use earlier_runs::EarlierRuns;
pub use expired_holds::HoldSearch;
pub use fencing::{LocalHealth, log_fencing};
pub use handlers::{Handlers, Ticket, is_ticket};
pub use hold_expiry::HoldExpiry;
pub use lockout::admit_heartbeat;
pub use promise_checks::{count_lost, count_reappeared};
pub use sql_faults::log_sql_fault;
pub use sweep::{abort_interrupted, sweep};
pub use unanimo_transport::exchange::yield_to_ready_tasks;

pub use crate::resource_manager::queue_deadline;
