//! Code that the database adapters share, in addition to the [shared journal](crate::shared_journal).

mod call_batcher;
mod connections;
mod decision_queue;
mod earlier_runs;
mod expired_holds;
mod fencing;
mod handlers;
mod hold_expiry;
mod promise_checks;
mod sql_faults;
mod sweep;
mod table_report;
mod wrong_setting;

pub use call_batcher::CallBatcher;
pub use connections::host_addresses::HostAddresses;
pub use connections::idle_connections::{IdleConnections, pool_size};
pub use connections::lockout::{LoginWatch, admit_heartbeat};
pub use connections::tls_errors::explain_certificate_error;
pub use connections::trust_cache::TrustCache;
pub use decision_queue::DecisionQueue;
pub use earlier_runs::EarlierRuns;
pub use expired_holds::HoldSearch;
pub use fencing::{LocalHealth, log_fencing};
pub use handlers::{Handlers, Ticket, is_ticket};
pub use hold_expiry::HoldExpiry;
pub use promise_checks::{count_lost, count_reappeared};
pub use sql_faults::log_sql_fault;
pub use sweep::{abort_interrupted, sweep};
pub use table_report::TableReport;
pub use unanimo_proto::exchange::yield_to_ready_tasks;
pub use unanimo_proto::transport::{ClientCertificate, ClientCertificateError, KeyPair};
pub use wrong_setting::{WrongSetting, join_settings};

pub use crate::resource_manager::{BINDINGS, panic_text, queue_deadline};
