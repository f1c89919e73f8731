//! Not part of the application: starts the processes, simulates travellers, and audits the ledgers.

mod audit;
mod deployment;
mod report;
mod run;

pub use audit::{Ledgers, Violation, audit};
pub use deployment::{CLUSTER, Deployment};
pub use report::Report;
pub use run::{RunClient, orders, run};
