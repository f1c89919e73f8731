//! Not part of the shop: starts its processes and servers, simulates customers who click twice, and audits
//! the result.

mod audit;
mod customers;
mod deployment;
mod report;
mod run;

pub use audit::{Books, Effects, Findings, audit};
pub use customers::{Answer, Answers};
pub use deployment::{Deployment, PROCESSES, Process};
pub use report::{Report, RunResult};
pub use run::{Plan, run};
