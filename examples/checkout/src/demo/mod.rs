//! Not part of the shop: starts its processes and servers, simulates customers who click twice, and audits
//! the result.

mod audit;
mod books;
mod customers;
mod deployment;
mod process;
mod report;
mod run;

pub use audit::{Findings, audit};
pub use books::{Books, Effects};
pub use customers::{Answer, Answers};
pub use deployment::Deployment;
pub use process::Process;
pub use report::{Report, RunResult};
pub use run::{Plan, run};
