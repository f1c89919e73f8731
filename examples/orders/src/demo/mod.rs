//! Not part of the shop: its processes, simulated customers, and the audit.

mod audit;
mod books;
mod deployment;
mod run;

pub use audit::{Answer, Answers, audit};
pub use books::{Books, ItemCount};
pub use deployment::{ORDER_SERVICE, STOCK_SERVICE, Shop};
pub use run::{Report, open, run};
